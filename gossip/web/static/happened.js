// What happened within the last day, the latest first.
import { DAY, find, hour, make, number, typeset } from "./words.js";

/** One line of it, and how many others `say` so; in a machine’s own story nobody needs its name. */
export function lineOf({ at, who, what, about }, isKnown, say = 0, hasName = true) {
  const name = isKnown && about.length === 1 ? make("a", { href: `#${about[0]}` }, who) : who;
  const text = hasName ? [name, ` ${typeset(what)}`] : [typeset(what)];
  if (say) text.push(" ", make("small", {}, say === 1 ? "1 other says so" : `${number(say)} others say so`));
  return make("li", {}, make("time", { datetime: new Date(at * 1000).toISOString() }, hour(at)), make("span", {}, ...text));
}

const dayOf = (at) => Math.floor(at / DAY);

/** Show all of it; `sayOf` returns how many others say what a line says. */
export function showLines(lines, machines, sayOf, now) {
  const lately = lines.filter(({ at }) => now - at < DAY);
  const made = lately.flatMap((line, index) => {
    const isOlder = dayOf(line.at) < dayOf(lately[index - 1]?.at ?? now);
    return [...(isOlder ? [make("li", { class: "day soft" }, "Yesterday")] : []), lineOf(line, machines.has(line.about[0]), sayOf(line))];
  });
  find("news").replaceChildren(...made);
}
