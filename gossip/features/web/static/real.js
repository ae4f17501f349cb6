// The lesson with real nodes: two recordings of twenty nodes with the same liar. The left cluster trusts hearsay.
import { drawChart } from "./chart.js";
import { draw } from "./ring.js";
import { parseLog, Recording, unpack } from "./recording.js";

// Each step plays the recording between the seconds `from` and `until`, at `speed`.
const STEPS = [
  {
    title: "This is gossip",
    sentence: "Each circle is a computer with a number. Ann’s number has just changed. She tells a few peers, they tell their peers, and soon all twenty know.",
    from: 1.6, until: 4.8, speed: 0.4, shows: "known", who: "Ann",
  },
  {
    title: "News starts slowly, then speeds up",
    sentence: "Every computer that has the news passes it on. The line shows this run, and the dots show what theory predicts.",
    from: 9.8, until: 12.6, speed: 0.3, shows: "known", who: "Ida",
  },
  {
    title: "Now Leo lies",
    sentence: "Leo spreads false numbers for everyone else. On the left, the newest number wins regardless of its source, so the left turns red.",
    from: 23, until: 28, speed: 0.5, shows: "wrong", who: "Leo",
  },
  {
    title: "On the right, nodes verify",
    sentence: "When Leo claims that Ann has a new number, the listener checks with Ann. She denies it, and the lie goes no further.",
    from: 23.2, until: 26.5, speed: 0.3, shows: "wrong", rests: "hearsay", who: "Ann",
    onlyAboutChosen: true,
  },
  {
    title: "A signature makes checking unnecessary",
    sentence: "Ann signs her next number, so anyone can pass it on and no one can change it. On the left, lies still overwrite it.",
    from: 29.7, until: 33, speed: 0.3, shows: "known", who: "Ann",
  },
];
const FLIGHT_S = 0.7; // minimum duration of a flight's animation

const $ = (id) => document.getElementById(id);
const reducedMotion = matchMedia("(prefers-reduced-motion: reduce)");

class Side {
  constructor(id, lines) {
    this.element = $(id);
    this.find = (what) => this.element.querySelector(what);
    this.recording = new Recording(lines);
  }

  begin(step) {
    this.curve = [];
    this.element.classList.toggle("rests", step.rests === this.element.id);
  }

  show(step, at) {
    const { recording } = this;
    const now = recording.start + at;
    recording.move(now, 4 * FLIGHT_S * step.speed);
    const { state } = recording;
    const chosen = [...state.nodes.values()].find(({ name }) => name === step.who);
    if (step.onlyAboutChosen) state.flights = state.flights.filter(({ about }) => about === chosen.address);
    draw(state, this.find(".ring"), now, { chosen, speed: step.speed, flight: FLIGHT_S, reduceMotion: reducedMotion.matches });
    const { share, text } = step.shows === "known" ? known(state, recording.start + step.from) : wrong(state);
    if (share !== null) this.curve.push([at, share]);
    const isWrong = step.shows === "wrong" && share > 0;
    this.find(".share").classList.toggle("isWrong", isWrong);
    this.find(".share b").textContent = text;
    this.find(".share span").textContent = step.shows === "known" ? `know ${step.who}’s number` : "of their beliefs are false";
    drawChart(this.find(".chart"), [step.from, step.until], this.curve, isWrong, step.shows === "known" ? theory(state, recording, step.from) : []);
  }
}

/** Return the share of nodes that have this step's change. Before the change, `share` is null. */
function known({ change, nodes }, since) {
  const isNew = change?.at > since;
  const number = isNew ? change.knows.size : nodes.size;
  return { share: isNew ? number / nodes.size : null, text: `${number} of ${nodes.size}` };
}

/** Return the share of beliefs that are wrong. */
function wrong(state) {
  const { right, late, wrong } = state.tally();
  const share = wrong / (right + late + wrong);
  return { share, text: `${Math.round(100 * share)} %` };
}

/** Return the theoretical curve, shifted to start at this step's change. */
const theory = ({ change }, { start }, from) =>
  change?.at > start + from ? expected.map(([after, share]) => [change.at - start + after, share]) : [];

const expected = JSON.parse(await unpack($("theory")));
const sides = await Promise.all(["hearsay", "verify"].map(async (id) => new Side(id, parseLog(await unpack($(`${id}-log`))))));
let step;
let at;
let last;

function begin(number) {
  step = STEPS[number];
  at = step.from;
  $("title").textContent = step.title;
  $("sentence").textContent = step.sentence;
  $("next").textContent = number < STEPS.length - 1 ? "Next" : "Start over";
  dots.forEach((dot, i) => (i === number ? dot.setAttribute("aria-current", "step") : dot.removeAttribute("aria-current")));
  for (const side of sides) side.begin(step);
}

const dots = STEPS.map(({ title }, number) => {
  const dot = document.createElement("button");
  Object.assign(dot, { type: "button", textContent: number + 1, title, onclick: () => begin(number) });
  const item = document.createElement("li");
  item.append(dot);
  $("dots").append(item);
  return dot;
});
const go = (by) => begin((STEPS.indexOf(step) + by + STEPS.length) % STEPS.length);
$("again").onclick = () => go(0);
$("next").onclick = () => go(1);
document.onkeydown = ({ key }) => {
  if (key === "ArrowRight") go(1);
  if (key === "ArrowLeft") go(-1);
};

function frame(time) {
  const passed = Math.min(0.1, (time - (last ?? time)) / 1000);
  last = time;
  at = Math.min(step.until, at + passed * step.speed);
  for (const side of sides) side.show(step, at);
  requestAnimationFrame(frame);
}

begin(0);
requestAnimationFrame(frame);
