// What a demo adds to the page of a cluster: buttons that break something, and what people read of it.
import { find, hour, make, write } from "./words.js";

const LOOK_MS = 1000;
const SHOWN = 12; // buttons in a row; the shell reaches the others
// A click on a machine puts its address where the token was.
const said = location.hash.slice(1);
if (said && !said.includes(":")) sessionStorage.setItem("token", said);
const token = sessionStorage.getItem("token");

const ROWS = [
  { title: "Kill", undo: "revive", things: "nodes", isOn: ({ runs }) => !runs, act: ({ name, runs }) => [runs ? "kill" : "revive", { node: name }] },
  { title: "Cut off", undo: "heal", kind: "rack ", things: "racks", isOn: ({ cut }) => cut, act: ({ name, cut }) => ["cut", { rack: name, on: cut ? "no" : "yes" }] },
  { title: "Let the service fail on", undo: "mend", things: "nodes", isOn: ({ fails, runs }) => fails && runs, act: ({ name, fails }) => ["fail", { node: name, on: fails ? "no" : "yes" }] },
];

let stage = null;
const buttons = new Map(); // by row and name

async function ask(path, options) {
  const answered = await fetch(`page/${path}`, options).catch(() => null);
  return answered ?? { ok: false, text: () => "The demo doesn’t answer. Does it still run?" };
}

async function act([name, given]) {
  const answered = await ask(`do/${name}?${new URLSearchParams(given)}`, { method: "POST", headers: { Authorization: `Bearer ${token}` } });
  write(find("trouble"), answered.ok ? "" : await answered.text());
  await refresh();
}

function buttonOf(row, { name }) {
  const key = `${row.title} ${name}`;
  if (!buttons.has(key)) {
    const made = make("button", { type: "button" });
    made.onclick = () => act(row.act(stage[row.things].find((each) => each.name === name)));
    buttons.set(key, made);
  }
  return buttons.get(key);
}

function show() {
  ROWS.forEach((row, index) => {
    const things = stage[row.things].slice(0, SHOWN);
    const line = find("demo").querySelectorAll("dd")[index];
    const made = things.map((thing) => {
      const button = buttonOf(row, thing);
      const isOn = row.isOn(thing);
      const name = `${row.kind ?? ""}${thing.name}`;
      write(button, isOn ? `${row.undo} ${name}` : name);
      button.setAttribute("aria-label", `${isOn ? row.undo : row.title} ${name}`);
      button.classList.toggle("done", isOn);
      button.disabled = row.undo === "mend" && !thing.runs;
      return button;
    });
    if (made.some((button, place) => button !== line.children[place])) line.replaceChildren(...made);
  });
  const lines = stage.messages.map(({ at, text }) => make("li", {}, make("time", {}, hour(at)), ` ${text}`));
  const told = find("messages");
  if (told.textContent !== lines.map((line) => line.textContent).join("")) told.replaceChildren(...lines);
  find("silence").hidden = lines.length > 0;
}

async function look() {
  const answered = await ask("stage");
  if (answered.ok) stage = await answered.json();
}

async function refresh() {
  await look();
  show();
}

function build() {
  const links = [["?ring", "The ring, where nodes can lie"], ["?lesson", "A lesson: what is gossip?"]];
  const acts = make("dl", { class: "acts" }, ...ROWS.flatMap(({ title }) => [make("dt", {}, title), make("dd")]));
  const chat = make("section", { "aria-label": "Messages" }, make("h2", {}, "What your chat would get"),
    make("p", { id: "silence", class: "soft" }, "Nothing yet. It gets one message for an outage, some ten seconds after it began."),
    make("ol", { id: "messages", "aria-live": "polite" }));
  document.querySelector("header").after(make("section", { id: "demo", "aria-label": "Break something" },
    make("div", {}, make("h2", {}, "Break something ", make("small", {}, "the others notice within ten seconds")), acts, make("p", { id: "trouble", role: "alert" })), chat,
    make("nav", {}, ...links.map(([to, text]) => make("a", { href: `${to}${to === "?ring" ? `#${token}` : ""}` }, text)))));
  ring.remove();
}

const ring = document.querySelector("#place a");
ring.hash = token ?? "";
await look();
if (token && stage?.nodes.length) {
  build();
  show();
  setInterval(refresh, LOOK_MS);
}
