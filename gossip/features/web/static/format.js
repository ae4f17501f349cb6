// Text formatting and DOM helpers for the cluster page.

const SECOND = 1;
export const MINUTE = 60 * SECOND;
const HOUR = 60 * MINUTE;
export const DAY = 24 * HOUR;

export const byId = (id) => document.getElementById(id);
export const formatNumber = (value) => value.toLocaleString("en");
export const count = (value, unit) => `${formatNumber(value)} ${unit}${value === 1 ? "" : "s"}`;
export const joinWithAnd = (words) => (words.length < 2 ? words.join() : `${words.slice(0, -1).join(", ")} and ${words.at(-1)}`);

// A URL's fragment has a demo's token, the expanded host, or both as in `#TOKEN@10.0.0.1:5001`.
export const splitFragment = (hash) => hash.match(/^#?(?:([\w-]+)(?:@|$))?(.*)/).slice(1);
export const token = splitFragment(location.hash)[0] ?? "";
export const linkTo = (hostId) => `#${[token, encodeURI(hostId)].filter(Boolean).join("@")}`;
/** Return the link to the page "ring" or "machines", with the settings of the table that are in the current URL. */
export const linkToPage = (page) => [`?${page}`, ...location.search.slice(1).split("&").filter((part) => part.includes("="))].join("&");
export const formatClock = (at) => new Date(at * 1000).toISOString().slice(11, 16);

/** Replace the ASCII apostrophes in the node's text with typographic ones. */
export const typeset = (text) => text.replace(/(\w)'(\w)/g, "$1’$2");

/** Set an element's text so that no name wraps at a hyphen or slash, unless the name is longer than the line. */
export function setUnbrokenText(element, text) {
  if (element.textContent === text) return;
  const parts = text.split(/(\S*[-/]\S*)/);
  element.replaceChildren(...parts.map((part, index) => (index % 2 ? makeElement("span", { class: "whole" }, part) : part)));
}

/** Format a duration. Seconds are rounded down to tens, so that the text does not flicker. */
export function duration(seconds) {
  if (seconds < 10) return "a few seconds";
  if (seconds < MINUTE) return `${Math.floor(seconds / 10)}0 seconds`;
  if (seconds < 100 * MINUTE) return count(Math.floor(seconds / MINUTE), "minute");
  return seconds < 2 * DAY ? count(Math.round(seconds / HOUR), "hour") : count(Math.round(seconds / DAY), "day");
}

/** Return a host's health and its duration, such as "dead for 4 minutes". */
export const healthWithDuration = ({ health_text: health, since }, now) => (since ? `${health} for ${duration(now - since)}` : health);

/** Return a Map from each `keyOf(item)` to the list of items with that key. */
export function groupBy(items, keyOf) {
  const groups = new Map();
  for (const item of items) {
    const key = keyOf(item);
    if (!groups.has(key)) groups.set(key, []);
    groups.get(key).push(item);
  }
  return groups;
}

/** Return the nodes for a remedy: "Fix: ", then its text, with the parts in backquotes as code. */
export const renderRemedy = (text) => [makeElement("b", {}, "Fix:"), " ", ...text.split("`").map((part, index) => (index % 2 ? makeElement("code", {}, part) : typeset(part)))];

/** Create an element. Strings become text nodes, because members control their own names and tags. */
export function makeElement(tag, attributes = {}, ...children) {
  const element = document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.append(...children);
  return element;
}

/**
 * Replace an element's children, and keep the keyboard's focus. If the focused element is not among the new ones, the
 * focus goes to the one with the same `data-key`, or else to a link with the same target. `makeChildren` is called only
 * after the focus has been noted, because moving an existing element into a new parent already drops the focus.
 */
export function replaceKeepingFocus(element, makeChildren) {
  const focused = document.activeElement;
  const hadFocus = element.contains(focused);
  element.replaceChildren(...makeChildren());
  if (!hadFocus) return;
  const findSame = (name) => [...element.querySelectorAll(`[${name}]`)].find((each) => each.getAttribute(name) === focused.getAttribute(name));
  (focused.isConnected ? focused : findSame("data-key") ?? findSame("href"))?.focus({ preventScroll: true });
}

/** Set an element's text only if it differs, to avoid needless layout. */
export const setText = (element, text) => element.textContent === text || (element.textContent = text);
