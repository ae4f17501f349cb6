// The belief matrix: a row for each node that has a log, and a column for each known node.
import { LIVE_STATUSES } from "./state.js";
import { theme } from "./theme.js";

const CELL_MAX = 26;
const DIGITS = 13; // the smallest cell, in pixels, that has room for a digit
const LABELLED = 9; // and for a label
const LABEL_MAX = 90; // pixels
const drawn = new WeakMap(); // canvas → {key, rows, columns, cell, margin}

const byAddress = (a, b) => a.address.localeCompare(b.address, "en", { numeric: true });

/** Draw the grid, unless nothing has changed since the last call. */
export function drawGrid(state, canvas, chosen = null) {
  const colours = theme();
  const width = canvas.parentElement.clientWidth;
  const key = `${width} ${devicePixelRatio} ${state.version} ${colours.name} ${chosen?.address}`;
  if (!width || drawn.get(canvas)?.key === key) return;
  const columns = [...state.nodes.values()].sort(byAddress);
  const rows = columns.filter((node) => node.hasLog);
  const ctx = canvas.getContext("2d");
  ctx.font = `700 11px ${colours.font}`;
  const hasLabels = (width - LABEL_MAX) / columns.length >= LABELLED;
  const margin = hasLabels ? Math.min(LABEL_MAX, Math.ceil(Math.max(...columns.map((node) => ctx.measureText(state.label(node)).width))) + 4) : 0;
  const cell = Math.min(CELL_MAX, (width - margin) / columns.length);
  drawn.set(canvas, { key, rows, columns, cell, margin });
  const [wide, high] = [cell * columns.length, cell * rows.length];
  canvas.style.width = `${margin + wide}px`;
  canvas.style.height = `${margin + high}px`;
  canvas.width = (margin + wide) * devicePixelRatio;
  canvas.height = (margin + high) * devicePixelRatio;
  ctx.scale(devicePixelRatio, devicePixelRatio);
  ctx.translate(margin, margin);
  ctx.textBaseline = "middle";
  if (hasLabels) drawLabels(ctx, state, drawn.get(canvas), colours);
  ctx.font = `${Math.round(cell * 0.48)}px ${colours.font}`;
  ctx.textAlign = "center";
  rows.forEach((believer, i) => {
    columns.forEach((subject, j) => {
      if (believer.runs) drawCell(ctx, state, believer, subject, j * cell, i * cell, cell, colours);
    });
  });
  ctx.strokeStyle = colours.ink;
  const [row, column] = [rows.indexOf(chosen), columns.indexOf(chosen)];
  if (row >= 0) ctx.strokeRect(0.5, row * cell + 0.5, wide - 1, cell - 1);
  if (column >= 0) ctx.strokeRect(column * cell + 0.5, 0.5, cell - 1, high - 1);
}

/** Name the rows and columns. A refuted lie leaves no red cell, so the name of its column stays red and bold. */
function drawLabels(ctx, state, { rows, columns, cell, margin }, colours) {
  const write = (node, x, index, isForged) => {
    ctx.font = `${isForged ? 700 : 400} ${Math.min(11, cell)}px ${colours.font}`;
    ctx.fillStyle = isForged ? colours.wrong : colours.soft;
    ctx.fillText(state.label(node), x, (index + 0.5) * cell, margin - 4);
  };
  rows.forEach((node, i) => write(node, -margin, i, false));
  ctx.save();
  ctx.rotate(-Math.PI / 2);
  columns.forEach((node, j) => write(node, 4, j, node.forgery));
  ctx.restore();
}

function drawCell(ctx, state, believer, subject, x, y, cell, colours) {
  const verdict = state.verdict(believer, subject);
  if (verdict === "none") return;
  const inner = cell > 5 ? cell - 1 : cell;
  const own = believer === subject;
  const belief = own ? { state: subject.state, status: "ok" } : believer.beliefs.get(subject.address);
  const isRemoved = !LIVE_STATUSES.includes(belief.status);
  ctx.fillStyle = verdict === "wrong" ? colours.wrong : isRemoved ? colours.line : colours.states[belief.state] ?? colours.line;
  ctx.globalAlpha = verdict === "late" ? 0.45 : 1;
  ctx.fillRect(x, y, inner, inner);
  ctx.globalAlpha = 1;
  if (cell < DIGITS) return;
  ctx.fillStyle = verdict === "wrong" ? colours.onWrong : isRemoved ? colours.soft : colours.onStates[belief.state];
  ctx.fillText(isRemoved ? "×" : belief.state ?? "", x + inner / 2, y + inner / 2 + 0.5);
  if (verdict !== "wrong") return;
  ctx.strokeStyle = colours.onWrong;
  ctx.strokeRect(x + 2, y + 2, inner - 4, inner - 4);
}

/** Return the {believer, subject} at a point of the grid, or null. */
export function pairAt(canvas, x, y) {
  const { rows, columns, cell, margin } = drawn.get(canvas) ?? { rows: [], columns: [], cell: 1, margin: 0 };
  const [believer, subject] = [rows[Math.floor((y - margin) / cell)], columns[Math.floor((x - margin) / cell)]];
  return believer && subject ? { believer, subject } : null;
}
