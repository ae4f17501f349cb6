// The page of a cluster: it answers whether all machines are well, and if not, which one, since when and why.
import { lineOf, showLines } from "./happened.js";
import { arrange, refresh, rowOf, setTable, view } from "./table.js";
import { duration, find, hour, listed, make, typeset, write, writeWhole } from "./words.js";

const LOOK_MS = 1000;
const SILENT_S = 12; // the node gives a sign of life every 5 seconds
const BROKEN_S = 3; // but if its connection has broken, it has to be back sooner
const PATIENT_MS = 5000;
const AGAIN_MS = 2000; // as browsers wait before they try again

const machines = new Map(); // by address
let verdict = null; // whether all is well, in sentences
let lines = []; // what happened, the latest first
let latest = new Map(); // the last thing that happened to each machine
let own = ""; // the address of the node whose page this is
let invitation = "";
let heard = null; // when something came from it last, by its clock and by this one
let source = null;
let triedAt = 0;
let isBroken = false;
let told = null;

const now = () => (heard ? heard.at + Math.min(SILENT_S, (performance.now() - heard.here) / 1000) : Date.now() / 1000);
const silence = () => (heard ? (performance.now() - heard.here) / 1000 : 0);
const all = () => [...machines.values()];

// What arrives: first all of it, then only what differs.

function take(news) {
  heard = { at: news.now, here: performance.now() };
  isBroken = false;
  own = news.own;
  if (news.invitation) invitation = news.invitation;
  if (!news.machines) return;
  verdict = news.verdict;
  if (news.is_all) {
    machines.clear();
    lines = [];
  }
  for (const address of news.gone) machines.delete(address);
  for (const machine of news.machines) machines.set(machine.address, machine);
  const changed = new Set([...news.past, ...news.lines.map((line) => line.number)]);
  lines = [...news.lines, ...lines.filter((line) => !changed.has(line.number))].sort((a, b) => b.at - a.at || b.number - a.number);
  latest = new Map();
  for (const line of lines) if (line.kind !== "event") for (const address of line.about) if (!latest.has(address)) latest.set(address, line);
  setTable(all());
  showLines(lines, machines, sayOf, now());
  askSoon();
  if (view.open && !machines.has(view.open)) view.open = "";
  order();
}

function connect() {
  source?.close();
  source = new EventSource("page/machines");
  triedAt = performance.now();
  source.onmessage = (message) => {
    take(JSON.parse(message.data));
    show();
  };
  source.onerror = () => (isBroken = true);
}

/**
 * Connect again. The browser does so by itself, but not after an answer such as a proxy’s 502, nor if nothing comes any
 * more on a connection that seems open, as when a laptop has slept.
 */
function keepConnected() {
  const waited = performance.now() - triedAt;
  const isClosed = source.readyState === EventSource.CLOSED;
  if ((isClosed && waited > AGAIN_MS) || Math.min(silence(), waited / 1000) > SILENT_S) connect();
}

// What the others say: asked for after each change of who is ill, and when somebody wants to know.

const SETTLED_MS = 8000; // by then all have found out
const WITNESSED = ["dead", "back", "joined", "restarted"]; // what others see, too
const says = new Map(); // how many others say what a line says, by its number
let asking = null;
let askedOf = "";

const sayOf = ({ number }) => says.get(number) ?? 0;

function askSoon() {
  const ill = all().filter((each) => each.is_ill).map((each) => each.address).sort().join();
  if (ill === askedOf) return;
  askedOf = ill;
  write(find("differences"), "Do the others see the same?");
  clearTimeout(asking);
  asking = setTimeout(ask, SETTLED_MS * (1 + Math.random() / 2)); // the pages of others ask, too
}

async function ask() {
  write(find("differences"), "Asking …");
  find("ask").disabled = true;
  const before = new Map(latest);
  const answered = await fetch("page/disagree").catch(() => null);
  find("ask").disabled = false;
  if (!answered?.ok) return write(find("differences"), "The node doesn’t answer.");
  const answer = await answered.json();
  for (const [address, number] of Object.entries(answer.says)) {
    const line = before.get(address);
    if (line?.about.length === 1 && WITNESSED.includes(line.kind)) says.set(line.number, number);
  }
  write(find("differences"), typeset(answer.lines.join(" ")));
  showLines(lines, machines, sayOf, now());
  order();
}

// The answer.

const isOnLoopback = (address) => /^(127\.|\[::1\])/.test(address);

/** Show it, in the tab, too. It is read aloud when something happens, not when a minute has passed. */
function answer({ headline, detail, title, isIll = false }, what = headline) {
  writeWhole(find("headline"), headline);
  writeWhole(find("detail"), typeset(detail.join(" ")));
  write(document.querySelector("title"), `${title} · gossipd`);
  document.body.classList.toggle("ill", isIll);
  if (what !== told) {
    find("icon").href = isIll ? "page/ill.svg" : "page/icon.svg";
    write(find("said"), headline);
  }
  told = what;
}

function show() {
  write(find("clock"), `${hour(now())} UTC`);
  if (!heard) return;
  const me = machines.get(own);
  write(find("from"), `gossipd, as ${me.name} sees it`);
  const isAlone = machines.size === 1;
  document.querySelector("main").hidden = isAlone;
  find("invitation").hidden = !isAlone;
  write(find("command"), invitation);
  write(find("doctor"), `${invitation.split(" --")[0]} doctor`);
  const seen = isAlone
    ? { headline: "No other machine is here yet.", detail: [isOnLoopback(own) ? "Only this machine can reach this node. Type this in another terminal:" : "On the next machine, type this with its own IP:"], title: "Alone" }
    : { ...verdict, isIll: verdict.is_ill };
  const isOld = silence() > (isBroken ? BROKEN_S : SILENT_S); // an old page that says “all well” would be the worst of all
  document.body.classList.toggle("lost", isOld);
  if (isOld) {
    const before = `${me.name}, whose page this is, doesn’t answer. At ${hour(heard.at)} it said: “${seen.headline}”`;
    const detail = [before, "Look at the page of another machine."];
    answer({ headline: `No news for ${duration(silence())}.`, detail, title: "No news", isIll: true }, "lost");
  } else {
    const ill = all().filter((each) => each.is_ill);
    answer(seen, isAlone ? "alone" : ill.map((each) => each.name + each.health).sort().join());
  }
  refresh((machine) => rowOf(machine, latest.get(machine.address), now()));
  find("changes").hidden = !document.querySelector("tr.changed");
}

// What somebody chooses.

const story = { key: "", said: [] }; // what the node said last of the machine that is open

/** Ask the node for a machine’s story in sentences: the same as `explain` tells in its shell. */
async function read(machine) {
  const key = [machine.address, machine.health, latest.get(machine.address)?.number].join();
  if (story.key === key) return;
  if (!story.key.startsWith(`${machine.address},`)) story.said = [];
  story.key = key;
  const answered = await fetch(`page/story?${new URLSearchParams({ node: own, of: machine.address })}`).catch(() => null);
  if (!answered?.ok || story.key !== key) return;
  story.said = (await answered.json()).said;
  order();
}

/** What is below the row of the open machine: its story, and what happened, the latest first. */
function storyOf(machine) {
  read(machine);
  const happened = lines.filter(({ about }) => about.includes(machine.address));
  const tags = listed(Object.entries(machine.tags).map((tag) => tag.join(" ")));
  return make("tr", { class: "story", role: "row" }, make("td", { role: "cell" },
    make("p", {}, typeset(story.said.slice(1).join(" "))), // the row itself says the first
    make("ol", { class: "events" }, ...happened.map((line) => lineOf(line, false, sayOf(line), false))),
    make("p", { class: "soft" }, [machine.address, tags].filter(Boolean).join(": "))));
}

const order = () => arrange(all(), (machine) => rowOf(machine, latest.get(machine.address), now()), storyOf);

function choose(what) {
  Object.assign(view, what);
  if (heard) order();
}

/** Open a machine’s story, or none. It has an address of its own, to send to a colleague. */
function openStory(address) {
  history.pushState(null, "", address ? `#${address}` : location.pathname + location.search);
  follow();
}

function follow() {
  choose({ open: decodeURIComponent(location.hash.slice(1)) });
  find(view.open)?.scrollIntoView({ block: "nearest" });
}

function filter(text) {
  find("filter").value = text;
  choose({ words: text.toLowerCase().split(/\s+/).filter(Boolean) });
}

/** Move the focus to the next machine, or to the previous one. */
function step(by) {
  const shown = [...document.querySelectorAll("tbody tr[id]")].filter((row) => row.offsetParent);
  const index = shown.indexOf(document.activeElement.closest("tr"));
  shown[Math.max(0, Math.min(shown.length - 1, index + by))]?.querySelector("a").focus();
}

addEventListener("keydown", (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey) return;
  const isTyping = event.target.matches("input, select");
  if (event.key === "Escape") view.open && !isTyping ? openStory("") : filter("");
  else if (event.key === "ArrowDown" && event.target === find("filter")) step(1);
  else if (isTyping) return;
  else if (event.key === "j") step(1);
  else if (event.key === "k") step(-1);
  else if (event.key === "/") {
    document.body.classList.add("all");
    find("filter").focus();
  } else return;
  event.preventDefault();
});

addEventListener("click", (event) => {
  const link = event.target.closest("a[href^='#']");
  const row = event.target.closest("tbody tr[id]");
  if (event.ctrlKey || event.metaKey || !(link || row) || (!link && String(getSelection()))) return;
  event.preventDefault();
  const address = link ? decodeURIComponent(link.hash.slice(1)) : row.id;
  openStory(row && address === view.open ? "" : address);
});

addEventListener("popstate", follow);
find("table").tHead.onclick = ({ target }) => {
  const { column } = target.dataset;
  if (column) choose({ sort: column, isReversed: view.sort === column && !view.isReversed });
};
find("ask").onclick = ask;
find("filter").oninput = (event) => filter(event.target.value);
find("controls").onsubmit = (event) => {
  event.preventDefault();
  step(1);
};
find("group").onchange = (event) => choose({ group: event.target.value });
find("all").onclick = () => {
  document.body.classList.toggle("all");
  choose({});
};

view.open = decodeURIComponent(location.hash.slice(1));
connect();
setInterval(() => {
  keepConnected();
  show();
}, LOOK_MS);
setTimeout(() => heard || write(find("detail"), `${location.host} doesn’t answer yet. Does gossipd run there?`), PATIENT_MS);
