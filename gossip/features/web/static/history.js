// The history of the last 24 hours, newest first.
import { DAY, byId, count, formatClock, linkTo, makeElement, replaceKeepingFocus, typeset } from "./format.js";

/**
 * Return the list item for a history line. `isKnown` makes the name a link, and `confirmations` is the number of peers
 * that agree. `hasName` is false in a host's own details, where only a line about several hosts keeps its subject.
 */
export function renderHistoryLine({ number, at, who, what, about }, isKnown, confirmations = 0, hasName = true) {
  const name = isKnown && about.length === 1 ? makeElement("a", { href: linkTo(about[0]), "data-key": number }, who) : who;
  const text = hasName || about.length > 1 ? [name, ` ${typeset(what)}`] : [typeset(what)];
  if (confirmations) text.push(" ", makeElement("small", {}, `confirmed by ${count(confirmations, "peer")}`));
  return makeElement("li", {}, makeElement("time", { datetime: new Date(at * 1000).toISOString() }, formatClock(at)), makeElement("span", {}, ...text));
}

const dayOf = (at) => Math.floor(at / DAY);

/** Replace the history list. `confirmationsOf(line)` returns how many peers agree with a line. */
export function renderHistory(lines, hosts, confirmationsOf, now) {
  const recent = lines.filter(({ at }) => now - at < DAY);
  const items = recent.flatMap((line, index) => {
    const isOlder = dayOf(line.at) < dayOf(recent[index - 1]?.at ?? now);
    return [...(isOlder ? [makeElement("li", { class: "day soft" }, "Yesterday")] : []), renderHistoryLine(line, hosts.has(line.about[0]), confirmationsOf(line))];
  });
  replaceKeepingFocus(byId("news"), () => items);
}
