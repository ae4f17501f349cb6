// The ring page. It feeds the event stream of running nodes into a State and draws that State. A replay is the same
// page with an embedded log, which a ReplayPlayer plays instead.
import { sendAction } from "./demo_action.js";
import { Feed } from "./feed.js";
import { formatClock, joinWithAnd, linkToPage, token } from "./format.js";
import { drawGrid, pairAt } from "./grid.js";
import { Timeline, describeEntry } from "./timeline.js";
import { LivePlayer } from "./live_player.js";
import { ReplayPlayer } from "./replay_player.js";
import { draw, drawMember, nodeAt, nodesInOrder, innerDiameter } from "./ring.js";
import { LIVE_STATUSES, MEMBER_STATUSES, visible } from "./state.js";
import { theme } from "./theme.js";
import { utc } from "./time.js";

const TICK_MS = 1000;
const RENDER_MS = 80; // minimum interval between text updates
const REPORT_MS = 2000; // the selected member's report also changes without a log line, as when a strike expires
const TEXT_WIDTH = 240; // pixels needed by the text in the centre of the ring
const GRID_HINT = "Each row is one node’s view. A red name marks a member whose state has been forged.";
const PACES = [0.2, 0.5, 1, 3, 10];
const STATUS = {
  ok: "healthy",
  unhealthy: "unhealthy",
  starting: "starting",
  drained: "drained",
  flapping: "flapping",
  suspect: "suspected (not responding)",
  liar: "lying",
  distrusted: "misbehaving (sent false information)",
  accused: "misbehaving (sent false information), but not lying now",
  misbehaving: "blacklisted for misbehaving",
  dead: "dead",
  missing: "missing (known only from a snapshot)",
  left: "has left",
  absent: "absent (has left, and is overdue)",
  unreachable: "unreachable from this node, but reachable by peers",
  blocked: "blocked",
  invented: "invented by a liar",
  unknown: "not listed",
};
/** The statuses of a belief, as the end of the sentence "web-1 considers it …". */
const BELIEF = { ok: "alive", suspect: "suspect", dead: "dead", left: "to have left", unreachable: "unreachable", misbehaving: "a liar", blocked: "blocked" };
const BELIEVERS_MAX = 3; // with more, the sentence counts them

const $ = (id) => document.getElementById(id);
const reducedMotion = matchMedia("(prefers-reduced-motion: reduce)");

let timeline = new Timeline();
let chosenAddress = null; // kept even while the member is absent from the state
let chosen = null;
let reportKey = ""; // identifies the member report that was requested last
let pointed = null;
let isStale = false; // the node is not responding, so the page shows only the last known state
let last = performance.now();
const report = (line, seen) => timeline.handleLine(line, seen);
const log = $("log");
const player = log ? await ReplayPlayer.of(log, { handleLine: report, restart: () => (timeline = new Timeline()) }) : new LivePlayer(report);
let { state } = player;
const now = () => Date.now() / 1000;

$("machines").hidden = Boolean(log);
$("machines").search = linkToPage("machines");
$("machines").hash = token;

// Receiving events.

const feed = log ? null : new Feed("page/events", handleLines);

function handleLines(lines, isFirst) {
  if (isFirst) { // the node sends new snapshots
    timeline = new Timeline();
    player.restart();
  }
  player.put(lines, now());
}

function checkFeed() {
  feed.keepConnected();
  if (feed.isStale === isStale) return;
  isStale = feed.isStale;
  renderedKey = "";
  document.body.classList.toggle("lost", isStale);
  $("stale").hidden = !isStale;
  $("stale").textContent = `Out of date: the node has not responded since ${formatClock(now() - feed.silence)} UTC. This page will reconnect automatically.`;
}

function tick() {
  checkFeed();
  if (!document.hidden) return;
  advance(performance.now()); // a background tab gets no animation frames, but its title is visible
  renderSummary();
}

if (feed) setInterval(tick, TICK_MS);

const markIfStale = (text) => (isStale ? `Last known: ${text}` : text);

function showProblem(problem) {
  $("problem").textContent = problem;
  $("problem").hidden = !problem;
}

// Rendering. Animations are drawn on every frame, text only after a change.

let renderedKey = "";
let renderedAt = 0;

function advance(time) {
  player.step(now(), (time - last) / 1000);
  last = time;
  state = player.state;
  chosen = state.nodes.get(chosenAddress) ?? null;
}

function frame(time) {
  advance(time);
  const { clock, speed, flight } = player;
  draw(state, $("ring"), clock, { chosen, pointed, speed, flight, reduceMotion: reducedMotion.matches });
  const key = `${state.version} ${timeline.version} ${chosen?.address} ${state.change?.known} ${theme().name}`;
  if (key !== renderedKey && time - renderedAt > RENDER_MS) {
    [renderedKey, renderedAt] = [key, time];
    renderText();
  }
  requestAnimationFrame(frame);
}

const formatNumber = (number) => number.toLocaleString("en");
const count = (number, one, many) => `${formatNumber(number)} ${number === 1 ? one : many}`;
const time = (seconds) => (seconds < 1 ? `${Math.max(1, Math.round(seconds * 1000))} ms` : `${seconds.toFixed(1)} s`);

/** Return whether no node has caught a liar. The viewpoint never catches itself, so its own lie proves nothing. */
const isUndetected = (liar) => liar !== state.viewpoint && !liar.bannedBy.size;

/** Render the heading, the summary and the tab's title. Return the number of members. */
function renderSummary() {
  const byStatus = Object.groupBy(state.nodes.values(), (node) => state.appearance(node).status);
  const statuses = Object.fromEntries(Object.entries(byStatus).map(([status, nodes]) => [status, nodes.length]));
  const here = MEMBER_STATUSES.reduce((sum, status) => sum + (statuses[status] ?? 0), 0);
  const parts = [count(here, "member", "members")];
  for (const health of ["unhealthy", "flapping", "starting", "drained"]) if (statuses[health]) parts.push(`${statuses[health]} ${health}`);
  if (statuses.suspect) parts.push(`${statuses.suspect} suspected`);
  for (const loss of ["dead", "missing", "left", "absent", "unreachable", "blocked"]) if (statuses[loss]) parts.push(`${statuses[loss]} ${loss}`);
  const undetected = state.conditions && byStatus.liar?.every(isUndetected) ? "undetected " : "";
  if (statuses.liar) parts.push(count(statuses.liar, `${undetected}liar`, `${undetected}liars`));
  const misbehaving = (statuses.distrusted ?? 0) + (statuses.accused ?? 0);
  if (misbehaving) parts.push(`${misbehaving} misbehaving`);
  if (statuses.misbehaving) parts.push(`${statuses.misbehaving} blacklisted`);
  if (statuses.invented) parts.push(`${formatNumber(statuses.invented)} invented`);
  if (state.trust === "hearsay") parts.push("trusting hearsay");
  $("summary").textContent = markIfStale(parts.join(" · "));
  $("viewpoint").textContent = state.logCount > 1 ? `as seen from ${state.label(state.viewpoint)}` : "";
  if (state.observer) $("title").textContent = state.logCount > 1 ? `gossipd ${log ? "replay" : "demo"}` : visible(state.observer.name) || state.observer.address;
  document.title = `${$("title").textContent}: ${isStale ? "No updates" : parts[0]}`;
  return here;
}

function renderText() {
  renderChange(renderSummary());
  renderTimeline();
  renderMember();
  const seesAll = state.logCount > 1;
  $("beliefs").hidden = !seesAll;
  if (seesAll) renderBeliefs();
  if (state.stage) renderControls();
}

function renderChange(here) {
  $("cluster").classList.toggle("full", innerDiameter($("ring")) < TEXT_WIDTH);
  const { change } = state;
  if (isStale || !change?.of || !change.subject.runs) {
    $("change").textContent = "";
    $("known").textContent = isStale ? "No updates" : count(here, "member", "members");
    $("took").textContent = "";
    return;
  }
  const isComplete = change.known === change.of && change.took !== null;
  $("change").textContent = `${state.label(change.subject)} is in state ${change.state}`;
  $("known").textContent = isComplete ? `all ${formatNumber(change.of)} know` : `${formatNumber(change.known)} of ${formatNumber(change.of)} know`;
  $("took").textContent = isComplete ? `after ${time(change.took)}` : "";
}

function renderTimeline() {
  $("news").replaceChildren(
    ...timeline.items.map((item) => {
      const line = element("li", "", element("time", utc(item.at)), element("span", describeEntry(item, state)));
      if (!item.isWrong && item.nodes.size > 1) line.append(element("small", `reported by ${item.nodes.size} nodes`));
      return line;
    }),
  );
}

function renderBeliefs() {
  const { right, late, wrong } = state.tally();
  const all = right + late + wrong;
  const parts = [`${formatNumber(right)} of ${formatNumber(all)} entries are correct`];
  if (wrong) parts.push(`${formatNumber(wrong)} wrong`);
  if (late) parts.push(`${formatNumber(late)} out of date`);
  $("tally").textContent = markIfStale(parts.join(", "));
  drawGrid(state, $("grid"), chosen);
}

/** Create an element. Strings become text nodes, so data from a peer is never parsed as HTML. */
function element(name, text, ...children) {
  const created = document.createElement(name);
  created.textContent = text;
  created.append(...children);
  return created;
}

// The selected member.

function choose(node) {
  if (node?.address === chosenAddress) return;
  chosen = node;
  chosenAddress = node?.address ?? null;
  reportKey = renderedKey = "";
  $("table").hidden = true;
  $("story").replaceChildren();
}

/** Return the node to ask about `node`: another honest, running node if there is one. */
function observerFor(node) {
  const others = [...state.nodes.values()].filter((one) => one.hasLog && one.runs && !one.strategy);
  return others.find((one) => one !== node) ?? state.observer;
}

/** Return what only the member's own log shows, as the end of the sentence about its `status`. */
function describeTruth(node, status) {
  if (!node.runs) return MEMBER_STATUSES.includes(status) || status === "misbehaving" ? ", but not running" : "";
  if (status === "liar") return node === state.viewpoint ? "" : `, but not detected by ${state.label(state.viewpoint)}`;
  if (node.strategy) return ", and still lying";
  if (status === "misbehaving" && node.hasLog) return ", but honest now";
  return status === "dead" && node.hasLog && !log ? ", but still running" : "";
}

/** Return a sentence for each belief about a member's status that differs from the viewpoint's, naming who holds it. */
function describeDissent(node) {
  const statusAt = (believer) => believer.beliefs.get(node.address)?.status;
  const shown = statusAt(state.viewpoint) ?? "ok";
  const dissenters = state.nodes.values().filter((one) => one.runs && statusAt(one) in BELIEF && statusAt(one) !== shown);
  return [...Map.groupBy(dissenters, statusAt)].map(([status, believers]) => {
    const who = believers.length > BELIEVERS_MAX ? `${believers.length} other nodes` : joinWithAnd(believers.map((one) => state.label(one)));
    return `${who} ${believers.length > 1 ? "consider" : "considers"} it ${BELIEF[status]}.`;
  });
}

function renderMember() {
  $("member").hidden = !chosen;
  if (!chosen) {
    $("chosen-text").textContent = "";
    return;
  }
  const { state: digit, status } = state.appearance(chosen);
  const isHere = MEMBER_STATUSES.includes(status);
  const sentence = (isHere && digit !== null ? `In state ${digit}, ` : "") + STATUS[status] + describeTruth(chosen, status);
  $("member-name").textContent = chosen.name ? `${visible(chosen.name)} ${chosen.address}` : chosen.address;
  $("member-status").textContent = markIfStale(sentence[0].toUpperCase() + sentence.slice(1));
  $("member-others").textContent = describeDissent(chosen).join(" ");
  $("chosen-text").textContent = `${visible(chosen.name) || chosen.address}: ${sentence}`;
  $("member-tags").replaceChildren(...Object.entries(chosen.tags).map(([tag, value]) => element("span", `${tag}=${value}`)));
  $("read").hidden = Boolean(log);
  if (log) {
    $("story-title").textContent = "Member history";
    const items = timeline.items.filter(({ about }) => about === chosen.address);
    $("story").replaceChildren(...items.map((item) => element("li", "", element("time", utc(item.at)), ` ${describeEntry(item, state)}`)));
  } else {
    showMemberReport();
  }
  $("acts").hidden = !state.stage || !token || !chosen.hasLog;
  if (!$("acts").hidden) renderActions(digit);
}

/** Fetch the observer's "story" or "table" for the selected member. On failure, `refusal` is the reason. */
async function fetchMemberData(observer, what) {
  try {
    const answer = await fetch(`page/${what}?${new URLSearchParams({ node: observer.address, of: chosenAddress })}`);
    return answer.ok ? await answer.json() : { lines: [], refusal: (await answer.text()).trim() };
  } catch {
    return { lines: [], refusal: "The node that serves this page is not responding." };
  }
}

/** Fetch and show the report on the selected member, unless the current one is up to date. */
async function showMemberReport() {
  const [requested, observer] = [chosen, observerFor(chosen)];
  const key = `${chosenAddress} ${observer.address} ${observer.beliefs.get(chosenAddress)?.at ?? observer.announcements.at(-1)}`;
  if (key === reportKey) return;
  reportKey = key;
  const { lines, refusal } = await fetchMemberData(observer, "story");
  if (chosenAddress !== requested.address) return;
  $("story-title").textContent = observer === requested ? "As seen by the node itself" : `As seen from ${state.label(observer)}`;
  const texts = (refusal ? [refusal] : lines).map((line) => line.trim().replace(/\s{2,}/g, " · "));
  if (texts.join("") === $("story").textContent) return; // keeps a text selection
  $("story").replaceChildren(...texts.map((text) => element("li", text)));
}

if (!log) setInterval(() => isStale || (reportKey = renderedKey = ""), REPORT_MS); // a frozen node would collect requests

/** Show the selected member's raw table, with the observer's own belief beside each row. */
async function readTable() {
  const [requested, observer] = [chosenAddress, observerFor(chosen)];
  const { lines, failure, gone, refusal } = await fetchMemberData(observer, "table");
  if (chosenAddress !== requested) return;
  const problem = refusal ?? (gone ? `No longer contacted: ${STATUS[gone]}` : failure && `Request failed: ${failure}`);
  const rows = lines.filter(([line]) => !line.startsWith("#")).map(([line, verdict]) => {
    const [address, , digit] = line.split(",");
    const node = state.nodes.get(address);
    const known = node === observer ? observer.state : observer.beliefs.get(address)?.state;
    const stateCell = element("td", digit ?? "");
    if (String(known) !== digit) stateCell.className = "differs";
    const here = known ?? (digit === undefined ? verdict : "–");
    return element("tr", "", element("td", digit === undefined ? line : address), stateCell, element("td", here));
  });
  const head = element("tr", "", ...["Member", "Reported state", `State at ${state.label(observer)}`].map((title) => element("th", title)));
  $("table").replaceChildren(...(problem ? [element("caption", problem)] : [head, ...rows]));
  $("table").hidden = false;
}

// Demo controls.

/** Send an action, and return whether it was accepted. */
async function act(name, parameters) {
  const refusal = await sendAction(name, parameters, showProblem);
  if (refusal) setTimeout(() => showProblem(""), 5000);
  return !refusal;
}

function renderControls() {
  $("controls").hidden = false;
  $("cut").hidden = $("pace").parentElement.hidden = !token;
  const isCut = state.partitioned.size > 0;
  $("cut").setAttribute("aria-pressed", isCut);
  $("cut").textContent = isCut ? "Heal the partition" : "Partition the network";
  const pace = state.stage.interval_s;
  if ($("pace").dataset.pace !== String(pace)) {
    $("pace").dataset.pace = pace;
    const paces = [...new Set([...PACES, pace])].sort((a, b) => a - b);
    $("pace").replaceChildren(...paces.map((each) => new Option(`every ${each} s`, each, false, each === pace)));
  }
}

function renderActions(digit) {
  $("digits").querySelectorAll("button").forEach((button, each) => {
    button.setAttribute("aria-pressed", each === digit);
    button.disabled = !chosen.runs;
  });
  $("life").textContent = chosen.runs ? "Kill host" : "Revive host";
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
const ignoreDoubleClick = (toggle) => ({ detail: clicks }) => void (clicks < 2 && toggle());
$("life").onclick = ignoreDoubleClick(() => act(chosen.runs ? "kill" : "revive", { node: chosen.address }));
$("attack").onchange = async ({ target }) => {
  if (!(await act("lie", { node: chosen.address, strategy: target.value }))) target.value = chosen?.strategy ?? "";
};
$("cut").onclick = ignoreDoubleClick(() => act("cut", { on: state.partitioned.size ? "no" : "yes" }));
$("pace").onchange = async ({ target }) => {
  if (!(await act("pace", { interval_s: target.value }))) target.value = state.stage.interval_s;
};
$("slow").onchange = () => (player.isSlow = $("slow").checked);
$("read").onclick = readTable;
$("close").onclick = () => choose(null);

// Selection by mouse, touch or keyboard.

$("ring").onclick = (event) => choose(nodeAt($("ring"), event.offsetX, event.offsetY));
$("ring").onpointermove = (event) => (pointed = nodeAt($("ring"), event.offsetX, event.offsetY));
$("ring").onpointerleave = () => (pointed = null);
$("ring").onkeydown = (event) => {
  const step = { ArrowRight: 1, ArrowDown: 1, ArrowLeft: -1, ArrowUp: -1 }[event.key];
  if (!step) return;
  event.preventDefault();
  const nodes = nodesInOrder($("ring"));
  const at = chosen ? nodes.indexOf(chosen) + step : 0;
  choose(nodes.at(at % nodes.length));
};
document.onkeydown = (event) => {
  if (event.key === "Escape") choose(null);
};
$("grid").onclick = (event) => choose(pairAt($("grid"), event.offsetX, event.offsetY)?.subject ?? null);
$("grid").onpointermove = (event) => {
  const pair = pairAt($("grid"), event.offsetX, event.offsetY);
  $("pair").textContent = pair ? describeBelief(pair) : GRID_HINT;
};
$("pair").textContent = GRID_HINT;

function describeBelief({ believer, subject }) {
  const belief = believer.beliefs.get(subject.address);
  const verdict = { right: "correct", late: "out of date", wrong: "wrong" }[state.verdict(believer, subject)];
  if (believer === subject) return `${state.label(believer)} itself is in state ${believer.state}`;
  if (!belief) return `${state.label(believer)} has no entry for ${state.label(subject)}`;
  const what = LIVE_STATUSES.includes(belief.status) ? `is in state ${belief.state}` : `is ${belief.status}`;
  return `${state.label(believer)} believes that ${state.label(subject)} ${what}: ${verdict}`;
}

// The legend uses the ring's drawing code.

function drawLegend() {
  const colours = theme();
  const signs = [["ok", "healthy; the digit is the node’s state"], ["unhealthy", "unhealthy: a health check fails, or the node is flapping"], ["drained", "drained"],
    ["starting", "starting"], ["suspect", "suspected (not responding)"], ["dead", "dead"], ["left", "left, missing or not listed"],
    ["unreachable", "unreachable, but reachable by peers"], ["liar", "lying or misbehaving"], ["accused", "sent false information, but is not lying now"],
    ["misbehaving", "blacklisted for misbehaving"], ["invented", "invented by a liar; does not exist"]];
  $("legend").replaceChildren(
    ...signs.map(([status, meaning]) => {
      const canvas = element("canvas", "");
      canvas.width = canvas.height = 28 * devicePixelRatio;
      const ctx = canvas.getContext("2d");
      ctx.scale(devicePixelRatio, devicePixelRatio);
      Object.assign(ctx, { font: `600 10px ${colours.font}`, textAlign: "center", textBaseline: "middle" });
      drawMember(ctx, 14, 14, 10, 3, status, colours);
      return element("li", "", canvas, element("span", meaning));
    }),
  );
}
document.querySelector("details").ontoggle = drawLegend;
matchMedia("(prefers-color-scheme: dark)").onchange = drawLegend;

requestAnimationFrame(frame);
