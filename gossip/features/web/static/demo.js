// The demo's additions to the cluster page: buttons that inject faults, and the resulting alerts.
import { sendAction } from "./demo_action.js";
import { byId, formatClock, linkToPage, makeElement, setText, token } from "./format.js";

const POLL_MS = 1000;
const BUTTONS_MAX = 12; // per row; the shell can reach the other nodes
const WIDE_BUTTONS_MAX = 4; // more do not fit on one line with the word that undoes the fault

const ROWS = [
  { title: "Kill", undo: "revive", things: "nodes", isOn: ({ runs }) => !runs, act: ({ name, runs }) => [runs ? "kill" : "revive", { node: name }] },
  { title: "Partition", undo: "heal", things: "parts", isOn: ({ cut }) => cut, act: ({ scope, cut }) => ["cut", { ...scope, on: cut ? "no" : "yes" }] },
  { title: "Fail a check on", undo: "repair", things: "nodes", isOn: ({ fails, runs }) => fails && runs, act: ({ name, fails }) => ["fail", { node: name, on: fails ? "no" : "yes" }] },
];

let stage = null;
let refusedIn = ""; // the result of `describeFaults` when an action last failed
const buttons = new Map(); // by row and name

const isCompact = () => stage.nodes.length > WIDE_BUTTONS_MAX;
const describeFaults = () => JSON.stringify([stage.nodes, stage.parts]);

function showRefusal(text) {
  refusedIn = describeFaults();
  setText(byId("trouble"), text);
}

async function act([name, parameters]) {
  const refusal = await sendAction(name, parameters, showRefusal);
  await refresh();
  if (refusal) showRefusal(refusal); // again, if its cause was a change that this page had not seen yet
}

function buttonOf(row, { name }) {
  const key = `${row.title} ${name}`;
  if (!buttons.has(key)) {
    const made = makeElement("button", { type: "button", "data-widest": `${row.undo} ${name}` });
    made.onclick = ({ detail: clicks }) => {
      if (clicks < 2) act(row.act(stage[row.things].find((each) => each.name === name))); // a double click would undo itself
    };
    buttons.set(key, made);
  }
  return buttons.get(key);
}

function show() {
  if (describeFaults() !== refusedIn) setText(byId("trouble"), "");
  ROWS.forEach((row, index) => {
    const things = stage[row.things].slice(0, BUTTONS_MAX);
    const line = byId("demo").querySelectorAll("dd")[index];
    const made = things.map((thing) => {
      const button = buttonOf(row, thing);
      const isOn = row.isOn(thing);
      const { name } = thing;
      setText(button, isOn && !isCompact() ? `${row.undo} ${name}` : name);
      button.ariaLabel = button.title = `${isOn ? row.undo : row.title} ${name}`;
      button.classList.toggle("done", isOn);
      button.disabled = row.undo === "repair" && !thing.runs;
      return button;
    });
    if (made.some((button, place) => button !== line.children[place])) line.replaceChildren(...made);
  });
  const lines = stage.messages.map(({ at, text }) => makeElement("li", {}, makeElement("time", {}, formatClock(at)), ` ${text}`));
  const messageList = byId("messages");
  if (messageList.textContent !== lines.map((line) => line.textContent).join("")) messageList.replaceChildren(...lines);
  byId("silence").hidden = lines.length > 0;
}

async function fetchStage() {
  const fetched = await fetch("page/stage").then((response) => response.json()).catch(() => null);
  if (!fetched) return;
  const racks = fetched.racks.map(({ name, cut }) => ({ name: `rack ${name}`, cut, scope: { rack: name } }));
  stage = { ...fetched, parts: [...racks, { name: "the network", cut: fetched.far.length > 0 }] }; // the last is the ring's button
}

async function refresh() {
  await fetchStage();
  show();
}

/** Refresh regularly, but one request at a time: a frozen demo would use up the browser's connections. */
const poll = () => setTimeout(() => refresh().then(poll), POLL_MS);

/** Add the panel above the headline, whose height changes with every fault and would move the buttons. */
function build() {
  const links = [[`${linkToPage("ring")}#${token}`, "Ring view: gossip and attacks"], ["?lesson", "Lesson: how gossip works"]];
  const acts = makeElement("dl", { class: "acts" }, ...ROWS.flatMap(({ title }) => [makeElement("dt", {}, title), makeElement("dd")]));
  const chat = makeElement("section", { "aria-label": "Alerts" }, makeElement("h2", {}, "Alerts your team would receive"),
    makeElement("p", { id: "silence", class: "soft" }, "No alerts yet. Each outage sends one alert, about 10 seconds after a kill or partition and about 5 seconds after a health check fails."),
    makeElement("ol", { id: "messages", tabindex: 0, "aria-live": "polite" }));
  byId("place").after(makeElement("section", { id: "demo", "aria-label": "Break something" },
    makeElement("div", {}, makeElement("h2", {}, "Break something ", makeElement("small", {}, "peers detect a lost host in about 6 seconds")), acts,
      makeElement("nav", {}, ...links.map(([to, text]) => makeElement("a", { href: to }, text))), makeElement("p", { id: "trouble", role: "alert" })), chat));
  byId("demo").classList.toggle("compact", isCompact());
  ring.remove();
}

const ring = document.querySelector("#place a");
ring.hash = token;
await fetchStage();
if (token && stage?.nodes.length) {
  build();
  show();
  poll();
}
