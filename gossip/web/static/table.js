// The table of the machines. It sorts, groups and filters; the ill are always on top.
import { MINUTE, count, find, grouped, lasting, make, number, typeset, write } from "./words.js";

const FIELDS = ["name", "health", "address", "state", "note"]; // all other columns are tags
const TAGS = 4; // so many tags have a column
const ROWS = 500; // nobody reads more, and a browser needs seconds for 10,000
const inOrder = new Intl.Collator("en", { numeric: true }).compare; // web-2 comes before web-10

export const view = { sort: "", isReversed: false, group: "", words: [], open: "" };
const rows = new Map(); // by address
let columns = [];
let listed = []; // the machines whose rows are in the table

const valueOf = (machine, column) => String((FIELDS.includes(column) ? machine[column] : machine.tags[column]) ?? "");
const searched = ({ name, address, health, note, tags }) =>
  [name, address, health, note, ...Object.entries(tags).map((tag) => tag.join("="))].join(" ").toLowerCase();

/** The ill come first, however the rest is sorted: nobody may overlook them because of a click. */
function byView(a, b) {
  const newest = (b.since ?? 0) - (a.since ?? 0);
  const chosen = view.sort === "health" ? newest : view.sort ? inOrder(valueOf(a, view.sort), valueOf(b, view.sort)) : 0;
  return a.rank - b.rank || (a.is_ill && !view.sort ? newest : 0) || (view.isReversed ? -chosen : chosen) || inOrder(a.name, b.name);
}

/** The columns that this cluster needs; of its tags, those that most machines have. */
function columnsFor(machines) {
  const used = grouped(machines.flatMap(({ tags }) => Object.keys(tags)), (tag) => tag);
  const tags = [...used.keys()].filter((tag) => !FIELDS.includes(tag)).sort((a, b) => used.get(b).length - used.get(a).length || inOrder(a, b));
  const hasStates = new Set(machines.map(({ state }) => state)).size > 1;
  return ["name", "health", ...tags.slice(0, TAGS), "address", ...(hasStates ? ["state"] : []), "note"];
}

/** Make the head anew if the cluster needs other columns, and the columns as wide as they have to be. */
export function setTable(machines) {
  const table = find("table");
  const needed = columnsFor(machines);
  const letters = (column) => machines.reduce((most, machine) => Math.max(most, valueOf(machine, column).length), column.length);
  const widthOf = (column) => {
    if (column === "health") return "minmax(0, 15rem)"; // all become narrower where the window has no room for them
    if (column === "note") return "minmax(8.2rem, 1fr)";
    const most = Math.min(letters(column), column === "address" ? 47 : 20); // a long name takes two lines
    return `minmax(0, ${Math.max(most * (column === "name" ? 1.1 : 0.92), Math.min(most, 6)) + 1.8}ch)`; // names may be bold, and digits are wide
  };
  table.style.setProperty("--columns", needed.map(widthOf).join(" ")); // none moves when one types or a machine dies
  if (needed.join("\n") === columns.join("\n")) return;
  columns = needed;
  rows.clear();
  const tags = columns.filter((column) => !FIELDS.includes(column));
  if (!tags.includes(view.group)) view.group = "";
  const options = tags.map((tag) => make("option", tag === view.group ? { selected: "" } : {}, tag));
  find("group").replaceChildren(make("option", { value: "" }, "nothing"), ...options);
  find("group").parentElement.hidden = !tags.length;
  table.tHead.rows[0].replaceChildren(
    ...columns.map((column) => make("th", { scope: "col", role: "columnheader" }, make("button", { type: "button", "data-column": column }, column))),
  );
}

function makeRow(machine) {
  const cells = columns.map((column) => {
    if (column === "name") return make("th", { scope: "row", role: "rowheader" }, make("a", { href: `#${machine.address}` }, machine.name));
    return make("td", { class: FIELDS.includes(column) ? column : "tag", role: "cell", "data-tag": column });
  });
  return make("tr", { id: machine.address, role: "row" }, ...cells);
}

/** Return a machine's row, up to date. `latest` is the last thing that happened to it, if that was within a day. */
export function rowOf(machine, latest, now) {
  if (!rows.has(machine.address)) rows.set(machine.address, makeRow(machine));
  const row = rows.get(machine.address);
  const isNew = Boolean(latest) && now - latest.at < MINUTE;
  const texts = { health: lasting(machine, now), note: typeset(machine.note || (isNew ? latest.what : "")) };
  const key = [texts.health, texts.note, isNew, view.open === machine.address].join("\n");
  if (row.shown === machine && row.key === key) return row; // as nearly always: a thousand rows are looked at
  Object.assign(row, { shown: machine, key });
  const isWell = machine.health === "well";
  const signs = { ill: machine.is_ill, aside: !machine.is_ill && !isWell, well: isWell, changed: isNew, open: view.open === machine.address };
  for (const [name, isOn] of Object.entries(signs)) row.classList.toggle(name, isOn);
  columns.forEach((column, index) => write(column === "name" ? row.cells[index].firstChild : row.cells[index], texts[column] ?? valueOf(machine, column)));
  return row;
}

function headOf(value, members) {
  const ill = members.filter((each) => each.is_ill).length;
  const all = count(members.length, "machine");
  const state = make("small", {}, ill ? `${number(ill)} of ${all} ill` : all);
  return make("tr", { class: "group", role: "row" }, make("th", { role: "rowheader" }, `${view.group} ${value || "–"} `, state));
}

/** Those of a group that are in the table: the ill, the first ones of the others, and the open one. */
const chosenOf = (members, most) => members.filter((each, index) => index < most || (each.is_ill && index < ROWS) || each.address === view.open);

function restOf(left) {
  return left ? [make("tr", { class: "more", role: "row" }, make("td", { role: "cell", class: "soft" }, `and ${number(left)} more: the filter finds them`))] : [];
}

/** Bring the rows in the table up to date. */
export const refresh = (row) => listed.forEach(row);

/**
 * Put the rows in order that fit what was typed; `storyOf` makes what is below the open one. Only for news and clicks:
 * it would take away what somebody selects.
 */
export function arrange(machines, row, storyOf) {
  const chosen = machines.filter((machine) => view.words.every((word) => searched(machine).includes(word))).sort(byView);
  const groups = [...grouped(chosen, ({ tags }) => (view.group && tags[view.group]) || "")];
  listed = [];
  const wanted = groups.sort(([a, some], [b, others]) => some[0].rank - others[0].rank || inOrder(a, b)).map(([value, members]) => {
    const some = chosenOf(members, Math.ceil(ROWS / groups.length));
    listed.push(...some);
    return [
      ...(view.group ? [headOf(value, members)] : []),
      ...some.flatMap((machine) => [row(machine), ...(machine.address === view.open ? [storyOf(machine)] : [])]),
      ...restOf(members.length - some.length),
    ];
  });
  const focused = document.activeElement;
  const table = find("table");
  table.replaceChildren(table.tHead, ...wanted.map((some) => make("tbody", { role: "rowgroup" }, ...some)));
  if (focused !== document.activeElement) focused.focus({ preventScroll: true });
  [...table.tHead.rows[0].cells].forEach((head, index) => {
    if (columns[index] === view.sort) head.setAttribute("aria-sort", view.isReversed ? "descending" : "ascending");
    else head.removeAttribute("aria-sort");
  });
  write(find("shown"), view.words.length ? `${number(chosen.length)} of ${number(machines.length)}` : "");
  write(find("all"), document.body.classList.contains("all") ? "Show fewer" : `Show all ${count(machines.length, "machine")}`);
}
