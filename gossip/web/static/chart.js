// A small chart: a share from 0 to 1 against time.
import { theme } from "./theme.js";

/** Draw a curve of [time, share], and dots for what was expected. */
export function curves(canvas, [from, until], curve, isWrong, expected) {
  const { clientWidth: width, clientHeight: height } = canvas;
  const scale = devicePixelRatio;
  Object.assign(canvas, { width: width * scale, height: height * scale });
  const pen = canvas.getContext("2d");
  const colours = theme();
  const [left, low, high] = [10, height - 8, 8];
  const x = (time) => left + ((width - 2 * left) * (time - from)) / (until - from);
  const y = (share) => low - (low - high) * share;
  pen.scale(scale, scale);
  pen.strokeStyle = colours.line;
  pen.beginPath();
  pen.moveTo(left, low + 0.5);
  pen.lineTo(width - left, low + 0.5);
  pen.stroke();
  pen.fillStyle = colours.soft;
  let before = -Infinity;
  for (const [time, share] of expected) {
    if (x(time) - before < 7 || time > until) continue;
    before = x(time);
    pen.beginPath();
    pen.arc(before, y(share), 1.3, 0, 7);
    pen.fill();
  }
  pen.strokeStyle = isWrong ? colours.wrong : colours.accent;
  pen.lineWidth = 2.5;
  pen.lineJoin = "round";
  pen.beginPath();
  for (const [time, share] of curve) pen.lineTo(x(time), y(share));
  pen.stroke();
}
