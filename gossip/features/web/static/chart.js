// A small line chart of a fraction (0 to 1) over time.
import { theme } from "./theme.js";

/** Draw `curve` as a line and `expected` as dots. Both are lists of [time, fraction]. */
export function drawChart(canvas, [from, until], curve, isWrong, expected) {
  const { clientWidth: width, clientHeight: height } = canvas;
  const scale = devicePixelRatio;
  Object.assign(canvas, { width: width * scale, height: height * scale });
  const ctx = canvas.getContext("2d");
  const colours = theme();
  const [left, low, high] = [10, height - 8, 8];
  const x = (time) => left + ((width - 2 * left) * (time - from)) / (until - from);
  const y = (share) => low - (low - high) * share;
  ctx.scale(scale, scale);
  ctx.strokeStyle = colours.line;
  ctx.beginPath();
  ctx.moveTo(left, low + 0.5);
  ctx.lineTo(width - left, low + 0.5);
  ctx.stroke();
  ctx.fillStyle = colours.soft;
  let before = -Infinity;
  for (const [time, share] of expected) {
    if (x(time) - before < 7 || time > until) continue;
    before = x(time);
    ctx.beginPath();
    ctx.arc(before, y(share), 1.3, 0, 7);
    ctx.fill();
  }
  ctx.strokeStyle = isWrong ? colours.wrong : colours.accent;
  ctx.lineWidth = 2.5;
  ctx.lineJoin = "round";
  ctx.beginPath();
  for (const [time, share] of curve) ctx.lineTo(x(time), y(share));
  ctx.stroke();
}
