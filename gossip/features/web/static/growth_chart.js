// The lesson's chart of a number of people over time.
import { svg } from "./svg.js";

/**
 * Draw `lines`, each [CSS class, [[time, count], …]], on axes that end at `most` and `until`.
 *
 * `now` is a time to mark, and `guess` is the time at which the user expects `most`. Return a function that converts a
 * pointer event to a time.
 */
export function drawGrowthChart(element, { most, until, lines, now = 0, guess = null }) {
  const em = parseFloat(getComputedStyle(document.documentElement).fontSize);
  const { clientWidth: width, clientHeight: height } = element;
  const x = (time) => 2.2 * em + ((width - 3.4 * em) * time) / until;
  const y = (many) => height - 1.7 * em - ((height - 3.6 * em) * many) / most;
  const path = (kind, points) => svg("path", { class: kind, d: `M${points.map(([time, many]) => `${x(time)} ${y(many)}`).join("L")}` });
  const text = (left, top, anchor, words) => svg("text", { x: left, y: top, "text-anchor": anchor }, words);
  const drawn = [
    path("axis", [[0, most], [0, 0], [until, 0]]),
    path("now", [[now, 0], [now, most]]),
    text(x(0) - 0.4 * em, y(most) + 0.35 * em, "end", `${most}`),
    text(x(0), height - 0.3 * em, "start", "0"),
    text(x(until), height - 0.3 * em, "end", `${until} rounds`),
  ];
  if (guess !== null) {
    drawn.push(path("guessed", [[0, 1], [guess, most]]));
    drawn.push(text(x(guess), y(most) - 0.6 * em, guess > 0.85 * until ? "end" : "middle", `your guess: ${guess}`));
  }
  element.replaceChildren(...drawn, ...lines.map((line) => path(...line)));
  const from = element.getBoundingClientRect().left;
  return ({ clientX }) => ((clientX - from - x(0)) / (x(until) - x(0))) * until;
}
