// Durations, lists and elements, as people read them.

const SECOND = 1;
export const MINUTE = 60 * SECOND;
const HOUR = 60 * MINUTE;
export const DAY = 24 * HOUR;

export const find = (id) => document.getElementById(id);
export const number = (value) => value.toLocaleString("en");
export const count = (value, unit) => `${number(value)} ${unit}${value === 1 ? "" : "s"}`;
export const capital = (text) => text.slice(0, 1).toUpperCase() + text.slice(1);
export const listed = (words) => (words.length < 2 ? words.join() : `${words.slice(0, -1).join(", ")} and ${words.at(-1)}`);
export const hour = (at) => new Date(at * 1000).toISOString().slice(11, 16);

/** What the node writes has the apostrophes of a terminal. */
export const typeset = (text) => text.replace(/(\w)'(\w)/g, "$1’$2");

/** Write sentences in which no name breaks at a hyphen, unless it is longer than the line. */
export function writeWhole(element, text) {
  if (element.textContent === text) return;
  const parts = text.split(/(\S*[-/]\S*)/);
  element.replaceChildren(...parts.map((part, index) => (index % 2 ? make("span", { class: "whole" }, part) : part)));
}

/** A time span in words. It is vague enough not to flicker: seconds come in tens. */
export function duration(seconds) {
  if (seconds < 10) return "a few seconds";
  if (seconds < MINUTE) return `${Math.floor(seconds / 10)}0 seconds`;
  if (seconds < 100 * MINUTE) return count(Math.floor(seconds / MINUTE), "minute");
  return seconds < 2 * DAY ? count(Math.round(seconds / HOUR), "hour") : count(Math.round(seconds / DAY), "day");
}

/** How a machine is, and for how long: "dead for 4 minutes". */
export const lasting = ({ health, since }, now) => (since ? `${health} for ${duration(now - since)}` : health);

/** Put things into lists by what `keyOf` says of each. */
export function grouped(things, keyOf) {
  const groups = new Map();
  for (const thing of things) {
    const key = keyOf(thing);
    if (!groups.has(key)) groups.set(key, []);
    groups.get(key).push(thing);
  }
  return groups;
}

/** Make an element. What members say becomes text and nothing else: they choose their names and tags. */
export function make(tag, attributes = {}, ...children) {
  const made = document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) made.setAttribute(name, value);
  made.append(...children);
  return made;
}

/** Change a text only if it differs, so that nothing is laid out again without need. */
export const write = (element, text) => element.textContent === text || (element.textContent = text);
