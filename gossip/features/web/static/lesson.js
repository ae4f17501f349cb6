// The lesson's entry point: navigates between the steps, and forwards user input to the current step.
import { clamp, NAMES } from "./circle.js";
import { LETTER } from "./signature_step.js";
import { SANDBOX } from "./sandbox.js";
import { Stage } from "./lesson_state.js";
import { FRIENDS, GUESS, LIAR } from "./steps.js";

const STEPS = [FRIENDS, GUESS, LIAR, LETTER, SANDBOX];
const $ = (id) => document.getElementById(id);
const all = (what) => [...document.querySelectorAll(what)];
const sides = all(".side");
const charts = all(".side .chart");
const tabs = [...$("tabs").children];
const stage = new Stage(all(".ring"), (person) => {
  step.choose(stage, person);
  show();
});
let step;

/** Start the step that the URL fragment names. */
function begin() {
  const index = clamp(1, parseInt(location.hash.slice(1)) || 1, STEPS.length) - 1;
  step = STEPS[index];
  document.body.dataset.step = index + 1;
  stage.begin();
  step.begin(stage);
  $("title").textContent = step.title;
  all("nav a").forEach((link, i) => link.setAttribute("aria-current", i === index ? "step" : "false"));
  $("back").disabled = index === 0;
  $("next").disabled = index === STEPS.length - 1;
  show();
}

/** Draw everything, and request another frame while the stage is playing. */
function show() {
  const caption = step.caption(stage);
  if ($("words").textContent !== caption) $("words").textContent = caption; // screen readers announce every assignment
  document.body.classList.toggle("hasTwo", Boolean(step.hasTwo?.(stage)));
  if (step.middle) showCircles();
  step.draw?.(stage, charts);
  $("player").classList.toggle("rests", !step.middle || !stage.hasRun);
  $("pause").textContent = stage.isPlaying ? "Pause" : stage.isOver ? "Again" : "Play";
  $("next").classList.toggle("main", step.middle ? stage.isOver : step.isDone(stage));
  if (stage.isPlaying) due ??= requestAnimationFrame(frame);
}

function showCircles() {
  const owner = NAMES[stage.world.owner];
  const rules = {
    newest: "Here the newest claim wins",
    owner: `Here they check with ${owner}`,
    seal: `Here they check ${owner}’s seal`,
  };
  stage.circles.forEach((circle, i) => {
    const rule = rules[stage.trusts[i]];
    const middle = step.middle(stage, i);
    sides[i].querySelector("h2").textContent = tabs[i].textContent = rule;
    tabs[i].classList.toggle("beckons", stage.isOver && !sides[i].matches(".isChosen"));
    const [many, what] = middle;
    circle.element.setAttribute("aria-label", `${step.hasTwo?.(stage) ? rule : "The circle"}${what && ": "}${many} ${what}`);
    const canChoose = (person) => step.canChoose?.(stage, person) ?? false;
    circle.draw(stage.at, stage.world, { canChoose, invitesClick: !stage.hasRun, middle });
  });
}

let due = null; // the pending animation frame, if any
let last = 0;
function frame(time) {
  const passed_s = Math.min(0.1, (time - last) / 1000);
  [last, due] = [time, null];
  if (!stage.isPlaying) return;
  const pace = (stage.at < 2 ? 1 : 2) * $("speed").value; // the first rounds are slow enough to follow in detail
  stage.pass((passed_s * pace) / step.round_s);
  show();
}

const go = (by) => (location.hash = clamp(1, STEPS.indexOf(step) + 1 + by, STEPS.length));

/** Skip to the end of the running animation, or perform the step's action, or go to the next step. */
function advance() {
  if (stage.isPlaying && step !== SANDBOX) stage.at = stage.ends, (stage.isPlaying = false);
  else if (step.isDone(stage)) return go(1);
  else step.act(stage);
  show();
}

/** Choose which of the two circles a phone shows, and replay the run. */
function selectSide(chosen) {
  sides.forEach((side, i) => side.classList.toggle("isChosen", i === chosen));
  tabs.forEach((tab, i) => tab.setAttribute("aria-pressed", i === chosen));
  if (stage.hasRun) stage.replay();
}

STEPS.forEach(({ title }, i) => {
  const link = document.createElement("a");
  Object.assign(link, { href: `#${i + 1}`, title, textContent: i + 1 });
  link.setAttribute("aria-label", `${i + 1}: ${title}`);
  document.querySelector("nav").append(link);
});

const on = (element, event, act) =>
  element.addEventListener(event, (what) => {
    act(what);
    show();
  });
tabs.forEach((tab, i) => on(tab, "click", () => selectSide(i)));
on($("pause"), "click", () => {
  if (stage.isOver) stage.replay();
  else [stage.isPlaying, stage.stopsAt] = [!stage.isPlaying, Infinity];
});
on($("one"), "click", () => stage.playOneRound());
on($("back"), "click", () => go(-1));
on($("next"), "click", () => go(1));
on($("rounds"), "input", () => GUESS.set(stage, $("rounds").value));
on($("guessed"), "click", () => GUESS.act(stage));
on($("number"), "click", () => LETTER.changeNumber());
on($("seal"), "click", () => LETTER.changeSeal());
on($("deliver"), "click", () => LETTER.deliver());
on($("sandbox"), "input", () => SANDBOX.set(stage));
on($("luck"), "click", () => SANDBOX.reseed(stage));
for (const event of ["pointerdown", "pointermove"]) {
  on($("drawn"), event, (pointer) => pointer.buttons && GUESS.set(stage, GUESS.timeAt(pointer)));
  charts.forEach((chart, i) => on(chart, event, (pointer) => pointer.buttons && SANDBOX.seek(stage, i, pointer)));
}

addEventListener("hashchange", begin);
addEventListener("resize", show);
addEventListener("keydown", (event) => {
  const { key, target } = event;
  const isField = target.matches("input, select");
  if (event.ctrlKey || event.altKey || event.metaKey) return;
  if (key === "PageDown" || (key === "ArrowRight" && !isField)) advance();
  else if (key === "PageUp" || (key === "ArrowLeft" && !isField)) go(-1);
  else if (key === " " && target === document.body && stage.hasRun) $("pause").click();
  else return;
  event.preventDefault();
});
selectSide(0);
begin();
