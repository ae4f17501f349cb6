// Who believes what: a row for each node that is here, a column for each node that somebody knows.
import { theme } from "./theme.js";

const CELL_MAX = 26;
const DIGITS = 13; // pixels of a cell from which there is room for a digit
const drawn = new WeakMap(); // canvas → {key, rows, columns, cell}

const byAddress = (a, b) => a.address.localeCompare(b.address, "en", { numeric: true });

/** Draw the grid; nothing happens if nothing has changed. */
export function drawGrid(state, canvas, chosen = null) {
  const colours = theme();
  const width = canvas.parentElement.clientWidth;
  const key = `${width} ${devicePixelRatio} ${state.version} ${colours.name} ${chosen?.address}`;
  if (!width || drawn.get(canvas)?.key === key) return;
  const columns = [...state.nodes.values()].sort(byAddress);
  const rows = columns.filter((node) => node.isTold);
  const cell = Math.min(CELL_MAX, width / columns.length);
  drawn.set(canvas, { key, rows, columns, cell });
  const [wide, high] = [cell * columns.length, cell * rows.length];
  canvas.style.width = `${wide}px`;
  canvas.style.height = `${high}px`;
  canvas.width = wide * devicePixelRatio;
  canvas.height = high * devicePixelRatio;
  const pen = canvas.getContext("2d");
  pen.scale(devicePixelRatio, devicePixelRatio);
  pen.font = `${Math.round(cell * 0.48)}px ${colours.font}`;
  pen.textAlign = "center";
  pen.textBaseline = "middle";
  rows.forEach((believer, i) => {
    columns.forEach((subject, j) => {
      if (believer.runs) drawCell(pen, state, believer, subject, j * cell, i * cell, cell, colours);
    });
  });
  pen.strokeStyle = colours.ink;
  const [row, column] = [rows.indexOf(chosen), columns.indexOf(chosen)];
  if (row >= 0) pen.strokeRect(0.5, row * cell + 0.5, wide - 1, cell - 1);
  if (column >= 0) pen.strokeRect(column * cell + 0.5, 0.5, cell - 1, high - 1);
}

function drawCell(pen, state, believer, subject, x, y, cell, colours) {
  const verdict = state.verdict(believer, subject);
  if (verdict === "none") return;
  const inner = cell > 5 ? cell - 1 : cell;
  const own = believer === subject;
  const belief = own ? { state: subject.state, status: "ok" } : believer.beliefs.get(subject.address);
  const isGone = !["ok", "suspect"].includes(belief.status);
  pen.fillStyle = verdict === "wrong" ? colours.wrong : isGone ? colours.line : colours.states[belief.state] ?? colours.line;
  pen.globalAlpha = verdict === "late" ? 0.45 : 1;
  pen.fillRect(x, y, inner, inner);
  pen.globalAlpha = 1;
  if (cell < DIGITS) return;
  pen.fillStyle = verdict === "wrong" ? colours.onWrong : isGone ? colours.soft : colours.onStates[belief.state];
  pen.fillText(isGone ? "×" : belief.state, x + inner / 2, y + inner / 2 + 0.5);
  if (verdict !== "wrong") return;
  pen.strokeStyle = colours.onWrong;
  pen.strokeRect(x + 2, y + 2, inner - 4, inner - 4);
}

/** The believer and the subject at a point of the grid, or null. */
export function pairAt(canvas, x, y) {
  const { rows, columns, cell } = drawn.get(canvas) ?? { rows: [], columns: [], cell: 1 };
  const [believer, subject] = [rows[Math.floor(y / cell)], columns[Math.floor(x / cell)]];
  return believer && subject ? { believer, subject } : null;
}
