// The members on a ring, or on several if they are many, and what travels between them.
//
// Colour is never the only sign: a member's state is a digit, and its health a shape.
import { theme } from "./theme.js";

const TAU = 2 * Math.PI;
const FLIGHT_S = 0.25; // how long a flight is to be seen, at least
const GAP_MAX = 46; // pixels between two members on the ring
const GAP_MIN = 7;
const LABELLED = 110; // pixels of the ring's radius; with less, it needs the room itself
const LABEL_MAX = 18; // characters
const LABEL_GAP = 15; // below this, only the chosen member has a label
const INNER = 0.45; // the innermost ring's share of the outermost one

const labelOf = (state, node) => {
  const label = state.label(node);
  return label.length > LABEL_MAX ? `${label.slice(0, LABEL_MAX - 1)}…` : label;
};

const ease = (part) => part * part * (3 - 2 * part);

/** Where the members are: {places: Map(node → {x, y, angle}), radius of a member, of the ring, …}. */
export function layout(nodes, width, height, measure) {
  const sorted = [...nodes].sort((a, b) => a.address.localeCompare(b.address, "en", { numeric: true }));
  const labelWidth = Math.min(width / 5, Math.max(...sorted.map(measure), 0) + 10);
  const besideLabels = Math.min(width / 2 - labelWidth, height / 2 - 14) - 24;
  const hasLabels = besideLabels > LABELLED && TAU * besideLabels > sorted.length * LABEL_GAP;
  const outer = hasLabels ? besideLabels : Math.max(40, Math.min(width / 2 - 24, height / 2 - 32)); // one name has room
  let gap = GAP_MAX;
  let rings = ringsFor(outer, gap);
  while (gap > GAP_MIN && rings.reduce((sum, ring) => sum + ring.slots, 0) < sorted.length) {
    gap -= 0.5;
    rings = ringsFor(outer, gap);
  }
  const slots = spread(rings, sorted.length).sort((a, b) => a.angle - b.angle || b.radius - a.radius);
  const places = new Map(
    sorted.map((node, i) => {
      const { angle, radius } = slots[i] ?? { angle: 0, radius: 0 };
      const turned = angle - TAU / 4;
      return [node, { angle: turned, x: width / 2 + radius * Math.cos(turned), y: height / 2 + radius * Math.sin(turned) }];
    }),
  );
  return { places, size: Math.min(15, gap * 0.36), hasLabels: hasLabels && rings.length === 1, inner: rings.at(-1).radius, outer, width, height };
}

/** Where the middle of a label is: outside the ring if there is room for all, else above or below the member. */
function labelPlace({ size, hasLabels, width }, { x, y, angle }, wide) {
  const [cos, sin] = [Math.cos(angle), Math.sin(angle)];
  if (hasLabels) {
    const side = Math.abs(cos) < 0.05 ? 0 : Math.sign(cos);
    return { x: x + cos * (size + 8) + (side * wide) / 2, y: y + sin * (size + 10), wide };
  }
  const inside = Math.max(wide / 2 + 3, Math.min(width - wide / 2 - 3, x));
  return { x: inside, y: y + (sin < 0 ? -1 : 1) * (size + 12), wide };
}

/** With room for all on one ring there is one; else as many as fit until INNER. */
function ringsFor(outer, gap) {
  const rings = [];
  const inner = gap > LABEL_GAP ? outer : outer * INNER;
  for (let radius = outer; radius >= inner; radius -= gap) rings.push({ radius, slots: Math.floor((TAU * radius) / gap) });
  return rings;
}

/** Deal members to rings in proportion to their room, each ring's evenly spaced. */
function spread(rings, count) {
  const room = rings.reduce((sum, ring) => sum + ring.slots, 0);
  const slots = [];
  let before = 0;
  let seen = 0;
  for (const { radius, slots: own } of rings) {
    seen += own;
    const until = Math.round((count * seen) / room);
    for (let i = 0; i < until - before; i++) slots.push({ radius, angle: (TAU * i) / (until - before) });
    before = until;
  }
  return slots;
}

/** How strongly a change is still shown, from 1 to 0. */
function fadeOf(change, now, speed) {
  if (!change) return 0;
  const last = change.took === null ? now : change.at + change.took;
  return Math.min(1, 1.5 - (now - last) / speed);
}

const rings = new WeakMap(); // canvas → Ring

/** Draw a state as it was at `now`, in the time of its lines.
 *
 * options.chosen: the node that is marked; options.pointed: another one whose name is to be seen; options.speed: how
 * fast that time passes here; options.flight: how many seconds a flight is to be seen, at least; options.isCalm:
 * nothing moves.
 */
export function draw(state, canvas, now, options = {}) {
  let ring = rings.get(canvas);
  if (!ring) rings.set(canvas, (ring = new Ring(canvas)));
  ring.draw(state, now, options);
}

/** The node at a point of the canvas, or null. */
export function nodeAt(canvas, x, y) {
  return rings.get(canvas)?.nodeAt(x, y) ?? null;
}

/** How many pixels are free in the middle, across. */
export const roomIn = (canvas) => 2 * (rings.get(canvas)?.plan?.inner ?? 0);

/** All nodes, in the order in which they are on the ring. */
export function nodesOf(canvas) {
  return [...(rings.get(canvas)?.plan?.places.keys() ?? [])];
}

class Ring {
  constructor(canvas) {
    this.canvas = canvas;
    this.pen = canvas.getContext("2d");
    this.still = document.createElement("canvas"); // all that doesn't move
    this.drawn = "";
    this.planned = "";
  }

  nodeAt(x, y) {
    let [nearest, least] = [null, Math.max(14, this.plan?.size ?? 0) ** 2];
    for (const [node, place] of this.plan?.places ?? []) {
      const distance = (place.x - x) ** 2 + (place.y - y) ** 2;
      if (distance < least) [nearest, least] = [node, distance];
    }
    return nearest;
  }

  draw(state, now, { chosen = null, pointed = null, speed = 1, flight = FLIGHT_S, isCalm = false }) {
    const { canvas, pen } = this;
    const { clientWidth: width, clientHeight: height } = canvas;
    if (!width || !height) return;
    const scale = devicePixelRatio;
    const colours = theme();
    const plan = `${width} ${height} ${scale} ${state.members} ${state.named}`;
    if (plan !== this.planned || state !== this.state) {
      [this.planned, this.state, this.drawn] = [plan, state, ""];
      for (const one of [canvas, this.still]) Object.assign(one, { width: width * scale, height: height * scale });
      pen.font = `12px ${colours.font}`;
      this.plan = layout(state.nodes.values(), width, height, (node) => pen.measureText(labelOf(state, node)).width);
    }
    const drawn = `${plan} ${state.version} ${colours.name} ${chosen?.address} ${pointed?.address}`;
    const wasMoving = this.isMoving;
    this.isMoving = state.flights.length > 0 || fadeOf(state.change, now, speed) > 0;
    if (drawn === this.drawn && !this.isMoving && !wasMoving) return; // all of it is there already
    if (drawn !== this.drawn) {
      this.drawn = drawn;
      const still = this.still.getContext("2d");
      still.setTransform(scale, 0, 0, scale, 0, 0);
      still.clearRect(0, 0, width, height);
      this.members(still, state, colours, chosen, pointed);
    }
    pen.setTransform(1, 0, 0, 1, 0, 0);
    pen.clearRect(0, 0, canvas.width, canvas.height);
    pen.drawImage(this.still, 0, 0);
    pen.setTransform(scale, 0, 0, scale, 0, 0);
    this.spread(state, now, colours, speed);
    if (!isCalm) this.flights(state, now, colours, flight * speed);
  }

  members(pen, state, colours, chosen, pointed) {
    const { places, size, hasLabels, outer, width, height } = this.plan;
    if (hasLabels) {
      pen.strokeStyle = colours.line;
      pen.lineWidth = 1;
      pen.beginPath();
      pen.arc(width / 2, height / 2, outer, 0, TAU);
      pen.stroke();
    }
    if (state.far.size) this.cut(pen, state, colours);
    pen.font = `600 ${Math.round(size * 1.05)}px ${colours.font}`;
    pen.textAlign = "center";
    pen.textBaseline = "middle";
    for (const [node, { x, y }] of places) {
      const { state: digit, status } = state.look(node);
      member(pen, x, y, size, digit, status, colours);
      if (node.tally.wrong && node.runs && status !== "liar") this.misled(pen, node, x, y, size, colours);
    }
    pen.font = `12px ${colours.font}`;
    const marked = [chosen, pointed].filter((node) => places.has(node));
    const labels = []; // those that are drawn: {x, y, wide}
    for (const node of new Set([...marked, ...(hasLabels ? places.keys() : [])])) {
      const text = labelOf(state, node);
      const label = labelPlace(this.plan, places.get(node), pen.measureText(text).width);
      const isMarked = marked.includes(node);
      const isOver = (other) => Math.abs(label.x - other.x) < (label.wide + other.wide) / 2 + 4 && Math.abs(label.y - other.y) < 13;
      if (!isMarked && labels.some(isOver)) continue; // it is to be seen when the member is pointed at
      labels.push(label);
      pen.fillStyle = isMarked ? colours.ink : colours.soft;
      if (isMarked) {
        pen.strokeStyle = colours.paper; // so that it can be read above other members
        pen.lineWidth = 5;
        pen.strokeText(text, label.x, label.y);
      }
      pen.fillText(text, label.x, label.y);
    }
    if (chosen && places.has(chosen)) {
      const { x, y } = places.get(chosen);
      pen.strokeStyle = colours.ink;
      pen.lineWidth = 1.5;
      pen.beginPath();
      pen.arc(x, y, size + 4, 0, TAU);
      pen.stroke();
    }
  }

  /** Draw around a node how much of what it believes is wrong. */
  misled(pen, { tally }, x, y, size, colours) {
    const part = tally.wrong / (tally.right + tally.late + tally.wrong);
    pen.strokeStyle = colours.wrong;
    pen.lineWidth = Math.max(2, size / 3);
    pen.beginPath();
    pen.arc(x, y, size + pen.lineWidth / 2 + 1, -TAU / 4, TAU * (part - 1 / 4));
    pen.stroke();
  }

  /** Draw where the network is cut: a line between the two halves. */
  cut(pen, state, colours) {
    const places = [...this.plan.places];
    const sides = places.map(([node]) => state.far.has(node.address));
    const { width, height, outer } = this.plan;
    pen.strokeStyle = colours.wrong;
    pen.setLineDash([2, 6]);
    pen.lineWidth = 1.5;
    pen.beginPath();
    sides.forEach((side, i) => {
      const next = (i + 1) % sides.length;
      if (side === sides[next]) return;
      let [a, b] = [places[i][1].angle, places[next][1].angle];
      if (b < a) b += TAU;
      const angle = (a + b) / 2;
      pen.moveTo(width / 2, height / 2);
      pen.lineTo(width / 2 + (outer + 18) * Math.cos(angle), height / 2 + (outer + 18) * Math.sin(angle));
    });
    pen.stroke();
    pen.setLineDash([]);
  }

  /** Mark the nodes that know the last change, while it spreads and for a moment after. */
  spread(state, now, colours, speed) {
    const { change } = state;
    const fade = fadeOf(change, now, speed);
    if (fade <= 0) return;
    const { pen } = this;
    const size = this.plan.size;
    pen.strokeStyle = colours.accent;
    pen.lineWidth = Math.max(1.5, size / 6);
    pen.globalAlpha = fade;
    for (const [node, at] of change.knows) {
      const place = this.plan.places.get(node);
      if (!place || at > now) continue;
      pen.beginPath();
      pen.arc(place.x, place.y, size + 3, 0, TAU);
      pen.stroke();
    }
    pen.globalAlpha = 1;
  }

  flights(state, now, colours, least) {
    const { pen } = this;
    for (const { from, to, kind, began, at } of state.flights) {
      const length = Math.max(least, Math.min(at - began, 4 * least));
      const part = 1 - (at - now) / length;
      if (part < 0 || part > 1) continue;
      const [a, b] = [this.plan.places.get(from), this.plan.places.get(to)];
      if (a && b) flight(pen, a, b, ease(part), kind, colours, this.plan);
    }
  }
}

/** Draw a member: a disc if it is well, and another shape for each thing that can be wrong. */
export function member(pen, x, y, size, digit, status, colours) {
  const isHere = status === "ok" || status === "suspect" || status === "liar";
  const fill = digit === null ? colours.paper : colours.states[digit];
  pen.lineWidth = Math.max(1, size / 8);
  pen.beginPath();
  if (status === "liar" || status === "misbehaving") {
    const far = size * 1.3;
    pen.moveTo(x, y - far);
    for (const [dx, dy] of [[far, 0], [0, far], [-far, 0]]) pen.lineTo(x + dx, y + dy);
    pen.closePath();
  } else {
    pen.arc(x, y, isHere ? size : size * 0.8, 0, TAU);
  }
  pen.fillStyle = !isHere ? colours.paper : status === "liar" ? colours.wrong : fill;
  pen.fill();
  if (status !== "ok" && status !== "liar") {
    pen.strokeStyle = { suspect: colours.doubt, misbehaving: colours.wrong, invented: colours.wrong }[status] ?? colours.faint;
    if (status === "suspect" || status === "invented") pen.setLineDash([size / 3, size / 4]);
    pen.lineWidth = Math.max(1.2, size / 6);
    pen.stroke();
    pen.setLineDash([]);
  }
  if (["dead", "unreachable", "blocked"].includes(status)) {
    const arm = size * 0.35;
    pen.beginPath();
    pen.moveTo(x - arm, y + arm);
    pen.lineTo(x + arm, y - arm);
    if (status === "dead") {
      pen.moveTo(x - arm, y - arm);
      pen.lineTo(x + arm, y + arm);
    }
    pen.stroke();
  } else if (isHere && digit !== null && size >= 6) {
    pen.fillStyle = status === "liar" ? colours.onWrong : colours.onStates[digit];
    pen.fillText(digit, x, y + size * 0.07);
  }
}

const LOOKS = {
  word: "accent", pull: "faint", question: "ink", answer: "accent", hint: "doubt", suspicion: "doubt", lie: "wrong", lost: "faint",
};

function flight(pen, from, to, part, kind, colours, { width, height, size }) {
  // On a curve that bends towards the middle, so that neighbours' flights are seen, too.
  const [mx, my] = [(from.x + to.x) / 2, (from.y + to.y) / 2];
  const [cx, cy] = [mx + (width / 2 - mx) * 0.35, my + (height / 2 - my) * 0.35];
  const rest = 1 - part;
  const x = rest * rest * from.x + 2 * rest * part * cx + part * part * to.x;
  const y = rest * rest * from.y + 2 * rest * part * cy + part * part * to.y;
  const isAt = (place) => Math.hypot(x - place.x, y - place.y) < size;
  if (isAt(from) || isAt(to)) return; // the digit there stays readable
  const dot = Math.max(3, Math.min(5, size / 3));
  pen.fillStyle = pen.strokeStyle = colours[LOOKS[kind]];
  pen.globalAlpha = kind === "lost" ? rest : 1;
  pen.beginPath();
  if (kind === "lie") {
    pen.rect(x - dot, y - dot, 2 * dot, 2 * dot);
    pen.fill();
  } else if (kind === "question") {
    pen.font = `700 ${dot * 3.4}px ${colours.font}`;
    pen.textAlign = "center";
    pen.textBaseline = "middle";
    pen.fillText("?", x, y);
  } else if (["word", "pull", "answer"].includes(kind)) {
    pen.arc(x, y, kind === "pull" ? dot * 0.7 : dot, 0, TAU);
    pen.fill();
  } else {
    pen.lineWidth = 1.5;
    pen.arc(x, y, dot, 0, TAU);
    pen.stroke();
  }
  pen.globalAlpha = 1;
}
