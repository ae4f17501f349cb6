// The cluster page. It shows whether all hosts are healthy and, if not, which host has failed, since when and why.
import { renderChecks, renderStrip } from "./details.js";
import { Feed, SILENT_S } from "./feed.js";
import { renderHistoryLine, renderHistory } from "./history.js";
import { renderServices } from "./services.js";
import { addressOf, isFilteredOut, renderRows, refresh, updateRow, updateColumns, view } from "./table.js";
import { count, duration, byId, formatClock, joinWithAnd, linkTo, linkToPage, makeElement, renderRemedy, typeset, setText, setUnbrokenText, splitFragment, token } from "./format.js";

const TICK_MS = 1000;
const FIRST_MESSAGE_MS = 5000;

const hosts = new Map(); // by address
let summary = null; // the cluster's health, in sentences
let lines = []; // the history, newest first
let latest = new Map(); // the latest history line of each host
let own = ""; // the address of the node that serves this page
let invitation = "";
let cluster = ""; // the cluster's name, if it has one
let lastMessageAt = null; // in Unix seconds, by the node's clock
let announcedKey = null;
let problemsKey = "";

const now = () => (lastMessageAt ? lastMessageAt + Math.min(SILENT_S, feed.silence) : Date.now() / 1000);
const all = () => [...hosts.values()];

// Receiving. The first message is complete; later ones contain only the differences.

function applyUpdate(update) {
  lastMessageAt = update.now;
  own = update.own;
  if (update.invitation) invitation = update.invitation;
  if (!update.machines) return;
  summary = update.verdict;
  if (update.services || update.is_all) renderServices(update.services ?? []);
  if (update.is_all) {
    cluster = update.cluster;
    hosts.clear();
    lines = [];
  }
  for (const address of update.gone) hosts.delete(address);
  for (const host of update.machines) hosts.set(host.address, host);
  const changed = new Set([...update.past, ...update.lines.map((line) => line.number)]);
  lines = [...update.lines, ...lines.filter((line) => !changed.has(line.number))].sort((a, b) => b.at - a.at || b.number - a.number);
  latest = new Map();
  for (const line of lines) if (line.kind !== "event") for (const address of line.about) if (!latest.has(address)) latest.set(address, line);
  updateColumns(all());
  renderHistory(lines, hosts, confirmationsOf, now());
  schedulePeerPoll();
  if (view.open && !hosts.has(view.open)) view.open = "";
  renderTable();
}

const feed = new Feed("page/machines", (update) => {
  applyUpdate(update);
  show();
});

// The views of the other members. They are polled when the set of unhealthy hosts changes, and on request.

const SETTLED_MS = 8000; // by then all members have detected the change
const WITNESSED = ["dead", "back", "joined", "restarted"]; // kinds of history lines that peers can confirm
const confirmations = new Map(); // line number → how many peers agree
let pollTimer = null;
let polledKey = "";
let pollAbort = null; // ends the wait for a node that has stopped responding

const confirmationsOf = ({ number }) => confirmations.get(number) ?? 0;

function schedulePeerPoll() {
  const unhealthy = all().filter((each) => each.is_ill).map((each) => each.address).sort().join();
  if (unhealthy === polledKey) return;
  polledKey = unhealthy;
  setText(byId("differences"), "Check whether the other members have the same view.");
  clearTimeout(pollTimer);
  pollTimer = setTimeout(pollPeers, SETTLED_MS * (1 + Math.random() / 2)); // jitter, because other pages poll too
}

async function pollPeers() {
  setText(byId("differences"), "Querying the members …");
  byId("ask").disabled = true;
  const before = new Map(latest);
  pollAbort = new AbortController();
  const response = await fetch("page/disagree", { signal: pollAbort.signal }).catch(() => null);
  byId("ask").disabled = false;
  if (!response?.ok) return setText(byId("differences"), "The node is not responding.");
  const answer = await response.json();
  for (const [address, number] of Object.entries(answer.says)) {
    const line = before.get(address);
    if (line?.about.length === 1 && WITNESSED.includes(line.kind)) confirmations.set(line.number, number);
  }
  setText(byId("differences"), `At ${formatClock(now())} UTC: ${typeset(answer.lines.join(" "))}`);
  renderHistory(lines, hosts, confirmationsOf, now());
  renderTable();
}

// The summary.

const ruler = document.createElement("canvas").getContext("2d"); // measures text
const isOnLoopback = (address) => /^(127\.|\[::1\])/.test(address);

/** Show the headline's remedy and list the other problems. Unless they have changed, a text selection survives. */
function showProblems({ remedy = "", problems = [], more_problems: more = 0 }) {
  const key = JSON.stringify([remedy, problems, more]);
  if (key === problemsKey) return;
  problemsKey = key;
  byId("remedy").hidden = !remedy;
  byId("remedy").replaceChildren(...renderRemedy(remedy));
  const items = problems.map((each) => makeElement("li", { "data-mark": each.severity === "warning" ? "other" : "error" },
    typeset(each.message), " ", makeElement("span", { class: "remedy" }, ...renderRemedy(each.remedy))));
  if (more) items.push(makeElement("li", { class: "soft" }, `and ${count(more, "more problem")}; status --json lists all`));
  byId("problems").replaceChildren(...items);
}

/** Show the headline, and give the style sheet its width in ems, so that the type can shrink to fit one line. */
function showHeadline(text) {
  const element = byId("headline");
  const { fontWeight, fontFamily } = getComputedStyle(element);
  ruler.font = `${fontWeight} 100px ${fontFamily}`;
  element.style.setProperty("--ems", ruler.measureText(text).width / 100);
  setUnbrokenText(element, text);
}

/** Show the summary on the page and in the tab. Screen readers announce it only when `what` changes. */
function showSummary({ headline, detail, title, isUnhealthy = false, ...rest }, what = headline) {
  document.body.classList.toggle("ill", isUnhealthy);
  showProblems(rest);
  showHeadline(headline);
  setUnbrokenText(byId("detail"), typeset(detail.join(" ")));
  setText(document.querySelector("title"), [title, cluster, "gossipd"].filter(Boolean).join(" · "));
  if (what !== announcedKey) {
    byId("icon").href = isUnhealthy ? "page/ill.svg" : "page/icon.svg";
    setText(byId("said"), headline);
  }
  announcedKey = what;
}

function show() {
  setText(byId("clock"), `${formatClock(now())} UTC`);
  if (!lastMessageAt) return;
  const me = hosts.get(own);
  setText(byId("cluster"), cluster ? `Cluster ${cluster}` : "gossipd");
  setText(byId("from"), `, as seen from ${me.name}`);
  const isAlone = hosts.size === 1 && !summary.is_ill && me.health === "well"; // the invitation must not hide a problem or a drain
  document.querySelector("main").hidden = isAlone;
  byId("invitation").hidden = !isAlone;
  setText(byId("command"), invitation);
  setText(byId("doctor"), `${invitation.split(" --")[0]} doctor`);
  setText(byId("how"), isOnLoopback(own) ? "This node listens on loopback only. To add a node, run this command in another terminal:" : "To add a host, run this command there, with that host’s IP address:");
  const seen = isAlone
    ? { ...summary, headline: "No other host has joined yet.", detail: [], title: "No peers" }
    : { ...summary, isUnhealthy: summary.is_ill };
  view.isStale = feed.isStale; // a stale page must never claim that all hosts are healthy
  document.body.classList.toggle("lost", view.isStale);
  if (view.isStale) {
    pollAbort?.abort();
    const lastAt = `${formatClock(lastMessageAt)} UTC`;
    setText(byId("stale"), `Out of date: ${me.name} has not responded since ${lastAt}.`);
    const before = `${me.name}, which serves this page, is not responding. Last status, at ${lastAt}: “${seen.headline}”`;
    const detail = [before, "Check the web UI of another host."];
    showSummary({ headline: `No updates for ${duration(feed.silence)}.`, detail, title: "No updates", isUnhealthy: true }, "lost");
  } else {
    const unhealthy = all().filter((each) => each.is_ill);
    showSummary(seen, isAlone ? "alone" : summary.title + unhealthy.map((each) => each.name + each.health).sort().join());
  }
  refresh((host) => updateRow(host, latest.get(host.address), now()));
  byId("changes").hidden = !document.querySelector("tr.changed");
}

// User input.

const report = { key: "", said: [], checks: [], strip: [] }; // the latest report on the expanded host

/** Fetch the report on a host, as the shell's `explain` prints it, unless the current one is up to date. */
async function fetchReport(host) {
  const key = [host.address, host.health, host.note, latest.get(host.address)?.number].join();
  if (report.key === key) return;
  if (!report.key.startsWith(`${host.address},`)) Object.assign(report, { said: [], checks: [], strip: [] });
  report.key = key;
  const response = await fetch(`page/story?${new URLSearchParams({ node: own, of: host.address })}`).catch(() => null);
  if (!response?.ok || report.key !== key) return;
  Object.assign(report, await response.json());
  renderTable();
}

/** Return the row below the expanded host, with the host's report and history, newest first. */
function renderDetails(host) {
  fetchReport(host);
  const hostLines = lines.filter(({ about }) => about.includes(host.address));
  const tags = joinWithAnd(Object.entries(host.tags).map((tag) => tag.join(" ")));
  const certified = joinWithAnd(host.certified.map((field) => field.replace(/^!/, "no ")));
  return makeElement("tr", { class: "story", role: "row" }, makeElement("td", { role: "cell" },
    makeElement("p", {}, typeset(report.said.slice(1).join(" "))), // the host's row already shows the first sentence
    ...renderChecks(report.checks, now()),
    ...renderStrip(report.strip, now()),
    makeElement("ol", { class: "events" }, ...hostLines.map((line) => renderHistoryLine(line, false, confirmationsOf(line), false))),
    makeElement("p", { class: "soft" }, [addressOf(host), tags].filter(Boolean).join(": ") + (certified && `. Certified: ${certified}`))));
}

const renderTable = () => renderRows(all(), (host) => updateRow(host, latest.get(host.address), now()), renderDetails);

function choose(what) {
  Object.assign(view, what);
  if (lastMessageAt) renderTable();
}

// The URL holds the filter, the grouping, the order and the expanded host, so that they survive a reload and can be shared.

/** Return the query string for the table's settings. It names the page, because the demo's home page is the ring. */
function formatQuery(filterText) {
  const settings = { filter: filterText, group: view.group, sort: view.sort, reverse: view.isReversed ? "yes" : "" };
  const given = Object.entries(settings).filter(([, value]) => value);
  return ["?machines", ...given.map(([name, value]) => `${name}=${encodeURIComponent(value)}`)].join("&");
}

/** Return the host that a URL's fragment names, or "" if the fragment is malformed. */
function parseHash(hash) {
  try {
    return decodeURIComponent(splitFragment(hash)[1]);
  } catch {
    return "";
  }
}

/** Split the filter into words. `rack = b` is one word, but `rack= b` is two: the hosts without a rack, and a name. */
const splitTerms = (text) => text.toLowerCase().replace(/\s+(!=|==?)\s*/g, "$1").split(/\s+/).filter(Boolean);
const updateRingLinks = () => document.querySelectorAll("a[href*='?ring']").forEach((link) => (link.search = linkToPage("ring")));

function followUrl() {
  const query = new URLSearchParams(location.search);
  const read = (name) => query.get(name) ?? "";
  byId("filter").value = read("filter");
  if (read("filter") || read("group")) document.body.classList.add("all"); // a narrow window would hide the controls
  choose({ terms: splitTerms(read("filter")), group: read("group"), sort: read("sort"), isReversed: query.has("reverse"), open: parseHash(location.hash) });
  updateRingLinks();
  byId(view.open)?.scrollIntoView({ block: "nearest" });
}

/** Change the table's settings, without a new entry in the browser's history. */
function changeSettings(what) {
  choose(what);
  history.replaceState(null, "", formatQuery(byId("filter").value) + location.hash);
  updateRingLinks();
}

/** Expand a host, or none for "". A filter that hides the host is cleared, and the Back button restores it. */
function expandHost(address) {
  const query = isFilteredOut(all(), address) ? formatQuery("") : location.search;
  history.pushState(null, "", location.pathname + query + (address || token ? linkTo(address) : ""));
  followUrl();
}

function filter(text) {
  byId("filter").value = text;
  changeSettings({ terms: splitTerms(text) });
}

/** Move the focus by `by` rows. */
function step(by) {
  const shown = [...document.querySelectorAll("tbody tr[id]")].filter((row) => row.offsetParent);
  const index = shown.indexOf(document.activeElement.closest("tr"));
  shown[Math.max(0, Math.min(shown.length - 1, index + by))]?.querySelector("a").focus();
}

addEventListener("keydown", (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey) return;
  const isTyping = event.target.matches("input, select");
  if (event.key === "Escape") view.open && !isTyping ? expandHost("") : filter("");
  else if (event.key === "ArrowDown" && event.target === byId("filter")) step(1);
  else if (isTyping) return;
  else if (event.key === "j") step(1);
  else if (event.key === "k") step(-1);
  else if (event.key === "/") {
    document.body.classList.add("all");
    byId("filter").focus();
  } else return;
  event.preventDefault();
});

addEventListener("click", (event) => {
  const link = event.target.closest("a[href^='#']");
  const row = event.target.closest("tbody tr[id]");
  if (event.ctrlKey || event.metaKey || !(link || row) || (!link && String(getSelection()))) return;
  event.preventDefault();
  const address = link ? parseHash(link.hash) : row.id;
  expandHost(row && address === view.open ? "" : address);
});

addEventListener("popstate", followUrl);
byId("table").tHead.onclick = ({ target }) => {
  const { column } = target.dataset;
  if (column) changeSettings({ sort: column, isReversed: view.sort === column && !view.isReversed });
};
byId("ask").onclick = pollPeers;
byId("filter").oninput = (event) => filter(event.target.value);
byId("controls").onsubmit = (event) => {
  event.preventDefault();
  step(1);
};
byId("group").onchange = (event) => changeSettings({ group: event.target.value });
byId("all").onclick = () => {
  document.body.classList.toggle("all");
  choose({});
};

followUrl();
setInterval(() => {
  feed.keepConnected();
  show();
}, TICK_MS);
setTimeout(() => lastMessageAt || setText(byId("detail"), `${location.host} has not responded yet. Check that gossipd is running there.`), FIRST_MESSAGE_MS);
