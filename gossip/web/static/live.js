// The page of running nodes: what they send goes into the state, and the state is drawn. A replay is the same page
// with a log in it, which a `Reel` plays.
import { drawGrid, pairAt } from "./grid.js";
import { News, textOf } from "./news.js";
import { Player } from "./player.js";
import { Reel } from "./reel.js";
import { draw, member, nodeAt, nodesOf, roomIn } from "./ring.js";
import { visible } from "./state.js";
import { theme } from "./theme.js";
import { utc } from "./time.js";

const AGAIN_MS = 2000; // as browsers wait before they try again
const WRITE_MS = 80; // between two changes of the text
const TEXT_WIDTH = 240; // pixels that the text in the middle needs
const PACES = [0.2, 0.5, 1, 3, 10];
const STATUS = {
  ok: "well",
  suspect: "doesn’t answer at the moment",
  liar: "lies",
  misbehaving: "was caught lying, and is out",
  dead: "dead",
  left: "has left",
  unreachable: "out of reach from here, but others reach it",
  blocked: "blocked",
  invented: "made up by a liar",
  unknown: "not yet known",
};

const $ = (id) => document.getElementById(id);
const token = location.hash.slice(1);
const calm = matchMedia("(prefers-reduced-motion: reduce)");

let news = new News();
let choice = null; // the address of the chosen member, which may be gone for a while
let chosen = null;
let told = ""; // whose story was asked for, and what was the last to happen to it
let pointed = null;
let last = performance.now();
const report = (line, seen) => news.take(line, seen);
const log = $("log");
const player = log ? await Reel.of(log, { take: report, restart: () => (news = new News()) }) : new Player(report);
let { state } = player;
const now = () => Date.now() / 1000;

$("machines").hidden = Boolean(log);
$("machines").hash = token;

// What arrives.

if (!log) connect();

function connect() {
  const source = new EventSource("page/events");
  source.onmessage = (message) => player.put(JSON.parse(message.data), now());
  source.onopen = () => {
    // Pictures follow. What was known before may be long past.
    news = new News();
    player.restart();
    tell("");
  };
  source.onerror = () => {
    tell("The node doesn’t answer. This page will go on when it does.");
    // The browser tries again by itself, but not after an answer such as a proxy’s 502.
    if (source.readyState === EventSource.CLOSED) setTimeout(connect, AGAIN_MS);
  };
}

function tell(problem) {
  $("problem").textContent = problem;
  $("problem").hidden = !problem;
}

// What is drawn: all that moves with each frame, and text when something has changed.

let written = "";
let writtenAt = 0;

function frame(time) {
  player.step(now(), (time - last) / 1000);
  last = time;
  state = player.state;
  chosen = state.nodes.get(choice) ?? null;
  const { clock, speed, flight } = player;
  draw(state, $("ring"), clock, { chosen, pointed, speed, flight, isCalm: calm.matches });
  const key = `${state.version} ${news.version} ${chosen?.address} ${state.change?.known} ${theme().name}`;
  if (key !== written && time - writtenAt > WRITE_MS) {
    [written, writtenAt] = [key, time];
    write();
  }
  requestAnimationFrame(frame);
}

const figure = (number) => number.toLocaleString("en");
const count = (number, one, many) => `${figure(number)} ${number === 1 ? one : many}`;
const time = (seconds) => (seconds < 1 ? `${Math.max(1, Math.round(seconds * 1000))} ms` : `${seconds.toFixed(1)} s`);

function write() {
  const statuses = {};
  for (const node of state.nodes.values()) {
    const { status } = state.look(node);
    statuses[status] = (statuses[status] ?? 0) + 1;
  }
  const here = (statuses.ok ?? 0) + (statuses.suspect ?? 0) + (statuses.liar ?? 0);
  const parts = [count(here, "member", "members")];
  if (statuses.suspect) parts.push(`${statuses.suspect} suspected`);
  if (statuses.dead) parts.push(`${statuses.dead} dead`);
  if (statuses.left) parts.push(`${statuses.left} left`);
  if (statuses.unreachable) parts.push(`${statuses.unreachable} out of reach`);
  const liars = (statuses.liar ?? 0) + (statuses.misbehaving ?? 0);
  if (liars) parts.push(count(liars, "liar", "liars"));
  if (statuses.invented) parts.push(`${figure(statuses.invented)} made up`);
  if (state.trust === "hearsay") parts.push("trusting hearsay");
  $("summary").textContent = parts.join(" · ");
  if (state.eye) $("title").textContent = state.told > 1 ? `gossipd ${log ? "replay" : "demo"}` : visible(state.eye.name) || state.eye.address;
  document.title = `${$("title").textContent}: ${parts[0]}`;
  writeChange(here);
  writeNews();
  writeMember();
  const seesAll = state.told > 1;
  $("beliefs").hidden = !seesAll;
  if (seesAll) writeBeliefs();
  if (state.stage) writeControls();
}

function writeChange(here) {
  $("cluster").classList.toggle("full", roomIn($("ring")) < TEXT_WIDTH);
  const { change } = state;
  if (!change?.of || !change.subject.runs) {
    $("change").textContent = "";
    $("known").textContent = count(here, "member", "members");
    $("took").textContent = "";
    return;
  }
  const isDone = change.known === change.of && change.took !== null;
  $("change").textContent = `${state.label(change.subject)} is in state ${change.state}`;
  $("known").textContent = isDone ? `all ${figure(change.of)} know` : `${figure(change.known)} of ${figure(change.of)} know`;
  $("took").textContent = isDone ? `after ${time(change.took)}` : "";
}

function writeNews() {
  $("news").replaceChildren(
    ...news.items.map((item) => {
      const line = element("li", "", element("time", utc(item.at)), element("span", textOf(item, state)));
      if (!item.isWrong && item.nodes.size > 1) line.append(element("small", `${item.nodes.size} nodes say so`));
      return line;
    }),
  );
}

function writeBeliefs() {
  const { right, late, wrong } = state.tally();
  const all = right + late + wrong;
  const parts = [`${figure(right)} of ${figure(all)} beliefs are true`];
  if (wrong) parts.push(`${figure(wrong)} wrong`);
  if (late) parts.push(`${figure(late)} out of date`);
  $("tally").textContent = parts.join(", ");
  drawGrid(state, $("grid"), chosen);
}

/** Make an element. All text comes in as text, so nothing that a peer says is ever HTML. */
function element(name, text, ...children) {
  const made = document.createElement(name);
  made.textContent = text;
  made.append(...children);
  return made;
}

// The chosen member.

function choose(node) {
  if (node?.address === choice) return;
  chosen = node;
  choice = node?.address ?? null;
  told = written = "";
  $("table").hidden = true;
  $("story").replaceChildren();
}

function eyeFor(node) {
  const others = [...state.nodes.values()].filter((one) => one.isTold && one.runs && !one.strategy);
  return others.find((one) => one !== node) ?? state.eye;
}

function writeMember() {
  $("member").hidden = !chosen;
  if (!chosen) {
    $("chosen-text").textContent = "";
    return;
  }
  const { state: digit, status } = state.look(chosen);
  const isHere = ["ok", "suspect", "liar"].includes(status);
  const sentence = isHere && digit !== null ? `In state ${digit}, ${STATUS[status]}` : STATUS[status];
  $("member-name").textContent = chosen.name ? `${visible(chosen.name)} ${chosen.address}` : chosen.address;
  $("member-status").textContent = sentence[0].toUpperCase() + sentence.slice(1);
  $("chosen-text").textContent = `${visible(chosen.name) || chosen.address}: ${sentence}`;
  $("member-tags").replaceChildren(...Object.entries(chosen.tags).map(([tag, value]) => element("span", `${tag}=${value}`)));
  $("read").hidden = Boolean(log);
  if (log) {
    $("story-title").textContent = "What happened to it";
    const items = news.items.filter(({ about }) => about === chosen.address);
    $("story").replaceChildren(...items.map((item) => element("li", textOf(item, state))));
  } else {
    tellStory();
  }
  $("acts").hidden = !state.stage || !token || !chosen.isTold;
  if (!$("acts").hidden) writeActs(digit);
}

/** Send a request, and return whether it was done, and the text that came or why none did. */
async function request(path, options) {
  try {
    const answer = await fetch(path, options);
    return { isDone: answer.ok, text: (await answer.text()).trim() };
  } catch {
    return { isDone: false, text: "The node that serves this page doesn’t answer." };
  }
}

async function ask(eye, what) {
  const { isDone, text } = await request(`page/${what}?${new URLSearchParams({ node: eye.address, of: choice })}`);
  return isDone ? JSON.parse(text) : { lines: [], refusal: text };
}

/** Show what is known of the chosen member, if that isn't there already. */
async function tellStory() {
  const [asked, eye] = [chosen, eyeFor(chosen)];
  const key = `${choice} ${eye.address} ${eye.beliefs.get(choice)?.at ?? eye.said.at(-1)}`;
  if (key === told) return;
  told = key;
  const { lines, refusal } = await ask(eye, "story");
  if (choice !== asked.address) return;
  $("story-title").textContent = eye === asked ? "What it knows of itself" : `What ${state.label(eye)} knows of it`;
  $("story").replaceChildren(...(refusal ? [refusal] : lines).map((line) => element("li", line.trim().replace(/\s{2,}/g, " · "))));
}

/** Show a member's raw table, and beside each line what the node that read it believes. */
async function readTable() {
  const [asked, eye] = [choice, eyeFor(chosen)];
  const { lines, failure, gone, refusal } = await ask(eye, "table");
  if (choice !== asked) return;
  const problem = refusal ?? (gone ? `It isn’t asked any more: ${STATUS[gone]}` : failure && `It doesn’t answer: ${failure}`);
  const rows = lines.filter(([line]) => !line.startsWith("#")).map(([line, verdict]) => {
    const [address, , digit] = line.split(",");
    const node = state.nodes.get(address);
    const known = node === eye ? eye.state : eye.beliefs.get(address)?.state;
    const says = element("td", digit ?? "");
    if (String(known) !== digit) says.className = "differs";
    const here = known ?? (digit === undefined ? verdict : "–");
    return element("tr", "", element("td", digit === undefined ? line : address), says, element("td", here));
  });
  const head = element("tr", "", ...["Member", "It says", `${state.label(eye)} knows`].map((title) => element("th", title)));
  $("table").replaceChildren(...(problem ? [element("caption", problem)] : [head, ...rows]));
  $("table").hidden = false;
}

// What a demo can do.

async function act(name, given) {
  const { isDone, text } = await request(`page/do/${name}?${new URLSearchParams(given)}`, {
    method: "POST",
    headers: { Authorization: `Bearer ${token}` },
  });
  tell(isDone ? "" : text);
  if (!isDone) setTimeout(() => tell(""), 5000);
}

function writeControls() {
  $("controls").hidden = false;
  $("cut").hidden = $("pace").parentElement.hidden = !token;
  const isCut = state.far.size > 0;
  $("cut").setAttribute("aria-pressed", isCut);
  $("cut").textContent = isCut ? "Heal the network" : "Cut the network in two";
  const pace = state.stage.interval_s;
  if ($("pace").dataset.pace !== String(pace)) {
    $("pace").dataset.pace = pace;
    const paces = [...new Set([...PACES, pace])].sort((a, b) => a - b);
    $("pace").replaceChildren(...paces.map((each) => new Option(`every ${each} s`, each, false, each === pace)));
  }
}

function writeActs(digit) {
  $("digits").querySelectorAll("button").forEach((button, each) => {
    button.setAttribute("aria-pressed", each === digit);
    button.disabled = !chosen.runs;
  });
  $("life").textContent = chosen.runs ? "Kill it" : "Revive it";
  $("life").hidden = chosen.address === state.stage.first;
  $("attack").parentElement.hidden = !chosen.runs;
  const { strategies } = state.stage;
  if (!$("attack").options.length) {
    $("attack").append(new Option("honest", ""), ...Object.keys(strategies).map((each) => new Option(`lying: ${each}`, each)));
  }
  if (document.activeElement !== $("attack")) $("attack").value = chosen.strategy ?? "";
  $("attack-text").textContent = chosen.runs ? strategies[chosen.strategy] ?? "" : "";
}

for (let digit = 0; digit < 10; digit++) {
  const button = element("button", digit);
  button.type = "button";
  button.onclick = () => act("state", { node: chosen.address, state: digit });
  $("digits").append(button);
}
$("life").onclick = () => act(chosen.runs ? "kill" : "revive", { node: chosen.address });
$("attack").onchange = () => act("lie", { node: chosen.address, strategy: $("attack").value });
$("cut").onclick = () => act("cut", { on: state.far.size ? "no" : "yes" });
$("pace").onchange = () => act("pace", { interval_s: $("pace").value });
$("slow").onchange = () => (player.isSlow = $("slow").checked);
$("read").onclick = readTable;
$("close").onclick = () => choose(null);

// Choosing with the mouse, a finger or the keyboard.

$("ring").onclick = (event) => choose(nodeAt($("ring"), event.offsetX, event.offsetY));
$("ring").onpointermove = (event) => (pointed = nodeAt($("ring"), event.offsetX, event.offsetY));
$("ring").onpointerleave = () => (pointed = null);
$("ring").onkeydown = (event) => {
  const step = { ArrowRight: 1, ArrowDown: 1, ArrowLeft: -1, ArrowUp: -1 }[event.key];
  if (!step) return;
  event.preventDefault();
  const nodes = nodesOf($("ring"));
  const at = chosen ? nodes.indexOf(chosen) + step : 0;
  choose(nodes.at(at % nodes.length));
};
document.onkeydown = (event) => {
  if (event.key === "Escape") choose(null);
};
$("grid").onclick = (event) => choose(pairAt($("grid"), event.offsetX, event.offsetY)?.subject ?? null);
$("grid").onpointermove = (event) => {
  const pair = pairAt($("grid"), event.offsetX, event.offsetY);
  $("pair").textContent = pair ? sentenceOf(pair) : "";
};

function sentenceOf({ believer, subject }) {
  const belief = believer.beliefs.get(subject.address);
  const verdict = { right: "true", late: "out of date", wrong: "wrong" }[state.verdict(believer, subject)];
  if (believer === subject) return `${state.label(believer)} itself is in state ${believer.state}`;
  if (!belief) return `${state.label(believer)} has never heard of ${state.label(subject)}`;
  const what = ["ok", "suspect"].includes(belief.status) ? `is in state ${belief.state}` : `is ${belief.status}`;
  return `${state.label(believer)} believes that ${state.label(subject)} ${what}: ${verdict}`;
}

// The legend is drawn as the ring is.

function drawLegend() {
  const colours = theme();
  const signs = [["ok", "well; the digit is its state"], ["suspect", "doesn’t answer at the moment"], ["dead", "dead"], ["left", "left"],
    ["unreachable", "out of reach, but others reach it"], ["liar", "lies"], ["misbehaving", "was caught lying"],
    ["invented", "doesn’t exist: a liar made it up"]];
  $("legend").replaceChildren(
    ...signs.map(([status, meaning]) => {
      const canvas = element("canvas", "");
      canvas.width = canvas.height = 28 * devicePixelRatio;
      const pen = canvas.getContext("2d");
      pen.scale(devicePixelRatio, devicePixelRatio);
      Object.assign(pen, { font: `600 10px ${colours.font}`, textAlign: "center", textBaseline: "middle" });
      member(pen, 14, 14, 10, 3, status, colours);
      return element("li", "", canvas, element("span", meaning));
    }),
  );
}
document.querySelector("details").ontoggle = drawLegend;
matchMedia("(prefers-color-scheme: dark)").onchange = drawLegend;

requestAnimationFrame(frame);
