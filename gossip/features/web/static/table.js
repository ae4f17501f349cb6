// The table of hosts, with sorting, grouping and filtering. Unhealthy hosts are always on top.
import { MINUTE, count, byId, groupBy, healthWithDuration, linkTo, makeElement, formatNumber, replaceKeepingFocus, typeset, setText } from "./format.js";
import { selectHosts } from "./selector.js";

const FIELDS = ["name", "health", "address", "state", "note"]; // all other columns are tags
const TAGS = 4; // at most this many tags get a column
const ROWS = 500; // more rows are not useful, and a browser needs seconds to lay out 10,000
const LOSSES = ["dead", "cut off", "silent", "shut out", "absent", "missing"]; // the health of hosts that are gone
const compareNatural = new Intl.Collator("en", { numeric: true }).compare; // sorts web-2 before web-10

export const view = { sort: "", isReversed: false, group: "", terms: [], open: "", isStale: false };
const rows = new Map(); // by address
let columns = [];
let listedHosts = []; // the hosts that have a row in the table

/** Return a host's address. In `host.address`, the name follows it if another host has taken the address. */
export const addressOf = (host) => host.address.split("/")[0];
const tagOf = ({ tags }, tag) => (Object.hasOwn(tags, tag) ? tags[tag] : ""); // a tag may be called `constructor`
const valueOf = (host, column) => (column === "address" ? addressOf(host) : String((FIELDS.includes(column) ? host[column] : tagOf(host, column)) ?? ""));

/** Compare by severity first, whatever the sort column, so that sorting never hides an unhealthy host. */
function compareRows(a, b) {
  const newest = (b.since ?? 0) - (a.since ?? 0);
  const chosen = view.sort === "health" ? newest : view.sort ? compareNatural(valueOf(a, view.sort), valueOf(b, view.sort)) : 0;
  return a.rank - b.rank || (a.is_ill && !view.sort ? newest : 0) || (view.isReversed ? -chosen : chosen) || compareNatural(a.name, b.name);
}

/** Return the columns that this cluster needs, with its most common tags. Tags that differ between hosts come first. */
function columnsFor(hosts) {
  const used = groupBy(hosts.flatMap(({ tags }) => Object.keys(tags)), (tag) => tag);
  const tags = [...used.keys()].filter((tag) => !FIELDS.includes(tag));
  const uniform = new Set(tags.filter((tag) => hosts.every((host) => tagOf(host, tag) === tagOf(hosts[0], tag))));
  tags.sort((a, b) => uniform.has(a) - uniform.has(b) || used.get(b).length - used.get(a).length || compareNatural(a, b));
  const hasStates = new Set(hosts.map(({ state }) => state)).size > 1;
  return ["name", "health", ...tags.slice(0, TAGS), "address", ...(hasStates ? ["state"] : []), "note"];
}

/** Set the column widths, and rebuild the header if the set of columns has changed. */
export function updateColumns(hosts) {
  const table = byId("table");
  const needed = columnsFor(hosts);
  const letters = (column) => hosts.reduce((most, host) => Math.max(most, valueOf(host, column).length + (host.certified.includes(column) ? 2 : 0)), column.length);
  const widthOf = (column) => {
    if (column === "health") return "minmax(0, 17rem)"; // columns shrink in a narrow window
    if (column === "note") return "minmax(8.2rem, 1fr)";
    const most = Math.min(letters(column), column === "address" ? 47 : 20); // a long name wraps
    return `minmax(0, ${Math.max(most * (column === "name" ? 1.1 : 0.92), Math.min(most, 6)) + 1.8}ch)`; // allow for bold names and wide digits
  };
  table.style.setProperty("--columns", needed.map(widthOf).join(" ")); // sized for all hosts, so filtering moves no column
  if (needed.join("\n") === columns.join("\n")) return;
  columns = needed;
  rows.clear();
  const tags = columns.filter((column) => !FIELDS.includes(column));
  const options = tags.map((tag) => makeElement("option", {}, tag));
  byId("group").replaceChildren(makeElement("option", { value: "" }, "nothing"), ...options);
  byId("group").parentElement.hidden = !tags.length;
  const makeButton = (column) => makeElement("button", { type: "button", "data-column": column, "data-key": column }, column);
  replaceKeepingFocus(table.tHead.rows[0], () => columns.map((column) => makeElement("th", { scope: "col", role: "columnheader" }, makeButton(column))));
}

function makeRow(host) {
  const cells = columns.map((column) => {
    if (column === "name") return makeElement("th", { scope: "row", role: "rowheader" }, makeElement("a", { href: linkTo(host.address) }, host.name));
    return makeElement("td", { class: FIELDS.includes(column) ? column : "tag", role: "cell", "data-tag": column });
  });
  return makeElement("tr", { id: host.address, role: "row" }, ...cells);
}

/** Update and return a host's row. `latest` is the host's latest history line within a day, if any. */
export function updateRow(host, latest, now) {
  if (!rows.has(host.address)) rows.set(host.address, makeRow(host));
  const row = rows.get(host.address);
  const isNew = Boolean(latest) && now - latest.at < MINUTE;
  const health = view.isStale ? `last known: ${host.health_text}` : healthWithDuration(host, now);
  const texts = { __proto__: null, health, note: typeset(host.note || (isNew ? latest.what_each : "")) };
  const key = [texts.health, texts.note, isNew, view.open === host.address].join("\n");
  if (row.renderedHost === host && row.key === key) return row; // the common case, which must be fast for 1,000 rows
  Object.assign(row, { renderedHost: host, key });
  const isHealthy = host.health === "well";
  const signs = { ill: host.is_ill, well: isHealthy, changed: isNew, open: view.open === host.address };
  for (const [name, isOn] of Object.entries(signs)) row.classList.toggle(name, isOn);
  row.querySelector(".health").dataset.mark = host.mark;
  columns.forEach((column, index) => setText(column === "name" ? row.cells[index].firstChild : row.cells[index], texts[column] ?? valueOf(host, column)));
  columns.forEach((column, index) => {
    const isCertified = (column === "name" || !FIELDS.includes(column)) && host.certified.includes(column);
    row.cells[index].classList.toggle("certified", isCertified);
    row.cells[index].title = isCertified ? "Certified by the host’s pass or certificate" : "";
  });
  return row;
}

function groupHeader(tag, value, members) {
  const inService = members.filter((each) => each.is_in_service).length;
  const all = count(members.length, "host");
  const state = makeElement("small", {}, inService < members.length ? `${formatNumber(inService)} of ${all} in service` : all);
  return makeElement("tr", { class: "group", role: "row" }, makeElement("th", { role: "rowheader" }, `${tag} ${value || "–"} `, state));
}

/** Order lost hosts by their claim to a row: the latest first, but the overdue and missing ones after all that died. */
const isOnlyAway = ({ health }) => health === "absent" || health === "missing";
const compareLosses = (a, b) => isOnlyAway(a) - isOnlyAway(b) || (b.since ?? 0) - (a.since ?? 0);

/**
 * Return the hosts of a group that get a row: the first `most`, the unhealthy ones, and the expanded one. Lost hosts
 * come first in `members`, and a day of autoscaling leaves more than fit. So they use up at most half of the rows.
 */
function visibleMembers(members, most) {
  const isLost = (host) => LOSSES.includes(host.health) && !host.is_in_service;
  const present = members.filter((each) => !isLost(each));
  const lost = members.filter(isLost).sort(compareLosses).slice(0, Math.max(ROWS / 2, ROWS - present.length));
  const room = most - Math.min(lost.length, Math.floor(most / 2));
  const shown = new Set([...lost, ...present.filter((each, index) => index < room || (each.is_ill && index < ROWS))]);
  return members.filter((each) => shown.has(each) || each.address === view.open);
}

function overflowRow(left) {
  return left ? [makeElement("tr", { class: "more", role: "row" }, makeElement("td", { role: "cell", class: "soft" }, `and ${formatNumber(left)} more; use the filter to find them`))] : [];
}

/** Return whether the filter hides a host that would otherwise be in the table. */
export function isFilteredOut(hosts, address) {
  const hasAddress = (host) => host.address === address;
  return hosts.some(hasAddress) && !selectHosts(hosts, view.terms).some(hasAddress);
}

/** Call `row` for each listed host, to update the rows in place. */
export const refresh = (row) => listedHosts.forEach(row);

/**
 * Rebuild the table body from the hosts that match the filter. `renderDetails` creates the row below the expanded
 * host. Call this only after an update or user input, because it clears the user's text selection.
 */
export function renderRows(hosts, row, renderDetails) {
  const chosen = selectHosts(hosts, view.terms).sort(compareRows);
  const tag = columns.includes(view.group) && !FIELDS.includes(view.group) ? view.group : ""; // the URL may name any
  if (byId("group").value !== tag) byId("group").value = tag;
  const groups = [...groupBy(chosen, (host) => tagOf(host, tag))];
  listedHosts = [];
  const wanted = groups.sort(([a, some], [b, others]) => some[0].rank - others[0].rank || compareNatural(a, b)).map(([value, members]) => {
    const some = visibleMembers(members, Math.ceil(ROWS / groups.length));
    listedHosts.push(...some);
    return [
      ...(tag ? [groupHeader(tag, value, members)] : []),
      ...some.flatMap((host) => [row(host), ...(host.address === view.open ? [renderDetails(host)] : [])]),
      ...overflowRow(members.length - some.length),
    ];
  });
  const table = byId("table");
  replaceKeepingFocus(table, () => [table.tHead, ...wanted.map((some) => makeElement("tbody", { role: "rowgroup" }, ...some))]);
  [...table.tHead.rows[0].cells].forEach((head, index) => {
    if (columns[index] === view.sort) head.setAttribute("aria-sort", view.isReversed ? "descending" : "ascending");
    else head.removeAttribute("aria-sort");
  });
  const scope = view.terms.includes("left") ? "; hosts that left are listed only when overdue" : "";
  setText(byId("shown"), view.terms.length ? `${formatNumber(chosen.length)} of ${formatNumber(hosts.length)}${scope}` : "");
  setText(byId("all"), document.body.classList.contains("all") ? "Show fewer" : `Show all ${count(hosts.length, "host")}`);
}
