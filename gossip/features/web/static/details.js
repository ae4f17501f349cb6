// The parts of a host's details that are not sentences: its failing checks, and its last 24 hours as a strip.
import { DAY, duration, formatClock, makeElement, typeset } from "./format.js";

const MEANINGS = { unknown: "not known", absent: "left or excluded" }; // the other values are shown as they are

/** Return the list of a host's failing checks, or nothing if none fails. */
export function renderChecks(checks, now) {
  if (!checks.length) return [];
  const item = ({ name, why, since }) => makeElement("li", { "data-mark": "unhealthy" },
    makeElement("b", {}, name), why ? `: ${typeset(why)} ` : " ", makeElement("small", {}, `for ${duration(now - since)}`));
  return [makeElement("h3", {}, "Failing checks"), makeElement("ul", { class: "checks" }, ...checks.map(item))];
}

/** Return the strip for consecutive periods, {start, end, health}, with its time axis and a legend. */
export function renderStrip(periods, now) {
  if (!periods.length) return [];
  const current = periods.at(-1);
  const shown = [...periods.slice(0, -1), { ...current, end: Math.max(now, current.end) }].filter(({ end }) => end > now - DAY);
  const totals = new Map();
  const bars = shown.map(({ start, end, health }) => {
    const seconds = end - Math.max(start, now - DAY);
    totals.set(health, (totals.get(health) ?? 0) + seconds);
    const bar = makeElement("span", { class: health, title: `${formatClock(start)} to ${formatClock(end)} UTC: ${MEANINGS[health] ?? health}` });
    bar.style.flexGrow = seconds;
    return bar;
  });
  const legend = [...totals].map(([health, seconds]) => makeElement("li", {}, makeElement("span", { class: health }), `${MEANINGS[health] ?? health} for ${duration(seconds)}`));
  return [
    makeElement("h3", {}, "Last 24 hours"),
    makeElement("div", { class: "strip", "aria-hidden": "true" }, ...bars),
    makeElement("p", { class: "axis soft", "aria-hidden": "true" }, ...["24 hours ago", "12 hours ago", "now"].map((text) => makeElement("span", {}, text))),
    makeElement("ul", { class: "legend soft" }, ...legend),
  ];
}
