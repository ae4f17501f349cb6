// Draws the members on a ring, or on concentric rings if there are many, and the messages between them.
//
// Colour is never the only cue: a member's state is shown as a digit, and its status as a shape.
import { MEMBER_STATUSES } from "./state.js";
import { theme } from "./theme.js";

const TAU = 2 * Math.PI;
const FLIGHT_S = 0.25; // minimum duration of a flight's animation
const GAP_MAX = 46; // pixels between neighbours on the ring
const GAP_MIN = 7;
const LABEL_RADIUS_MIN = 110; // pixels; a smaller ring has no room for labels beside it
const LABEL_MAX = 18; // characters
const LABEL_GAP = 15; // with a smaller gap, only the selected member has a label
const INNER = 0.45; // the innermost radius as a fraction of the outermost

const labelOf = (state, node) => {
  const label = state.label(node);
  return label.length > LABEL_MAX ? `${label.slice(0, LABEL_MAX - 1)}…` : label;
};

const ease = (part) => part * part * (3 - 2 * part);

/** Compute the layout. `places` maps each node to {x, y, angle}; `size` is the radius of a member. */
export function layout(nodes, width, height, measure) {
  const sorted = [...nodes].sort((a, b) => a.address.localeCompare(b.address, "en", { numeric: true }));
  const labelWidth = Math.min(width / 5, Math.max(...sorted.map(measure), 0) + 10);
  const besideLabels = Math.min(width / 2 - labelWidth, height / 2 - 14) - 24;
  const hasLabels = besideLabels > LABEL_RADIUS_MIN && TAU * besideLabels > sorted.length * LABEL_GAP;
  const outer = hasLabels ? besideLabels : Math.max(40, Math.min(width / 2 - 24, height / 2 - 32)); // leaves room for one label
  let gap = GAP_MAX;
  let rings = ringsFor(outer, gap);
  while (gap > GAP_MIN && rings.reduce((sum, ring) => sum + ring.slots, 0) < sorted.length) {
    gap -= 0.5;
    rings = ringsFor(outer, gap);
  }
  const slots = distribute(rings, sorted.length).sort((a, b) => a.angle - b.angle || b.radius - a.radius);
  const places = new Map(
    sorted.map((node, i) => {
      const { angle, radius } = slots[i] ?? { angle: 0, radius: 0 };
      const turned = angle - TAU / 4;
      return [node, { angle: turned, x: width / 2 + radius * Math.cos(turned), y: height / 2 + radius * Math.sin(turned) }];
    }),
  );
  return { places, size: Math.min(15, gap * 0.36), hasLabels: hasLabels && rings.length === 1, isOneRing: rings.length === 1, inner: rings.at(-1).radius, outer, width, height };
}

/**
 * Return the possible centres of a label, the best first. That is outside the ring if all labels fit there. Otherwise,
 * as on a phone, it is above or below the member, or else towards the centre.
 */
function listLabelPlaces({ size, hasLabels, width }, { x, y, angle }, textWidth) {
  const [cos, sin] = [Math.cos(angle), Math.sin(angle)];
  const side = Math.abs(cos) < 0.05 ? 0 : Math.sign(cos);
  const beside = (direction) => ({ x: x + direction * (cos * (size + 8) + (side * textWidth) / 2), y: y + direction * sin * (size + 10), textWidth });
  if (hasLabels) return [beside(1)];
  const inside = Math.max(textWidth / 2 + 3, Math.min(width - textWidth / 2 - 3, x));
  return [{ x: inside, y: y + (sin < 0 ? -1 : 1) * (size + 12), textWidth }, beside(-1)];
}

/** Return whether a label would overlap one of `labels`, or a member. */
function isCrowded({ places, size, hasLabels }, label, labels) {
  const overlaps = ({ x, y }, width, height) => Math.abs(label.x - x) < (label.textWidth + width) / 2 + 4 && Math.abs(label.y - y) < (13 + height) / 2;
  if (labels.some((other) => overlaps(other, other.textWidth, 13))) return true;
  return !hasLabels && [...places.values()].some((place) => overlaps(place, 1.6 * size, 1.6 * size));
}

/** Return the rings as {radius, slots}: one ring if the gap is wide, else as many as fit down to INNER. */
function ringsFor(outer, gap) {
  const rings = [];
  const inner = gap > LABEL_GAP ? outer : outer * INNER;
  for (let radius = outer; radius >= inner; radius -= gap) rings.push({ radius, slots: Math.floor((TAU * radius) / gap) });
  return rings;
}

/** Distribute `count` positions over the rings in proportion to their capacity, evenly spaced on each. */
function distribute(rings, count) {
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

/** Return the opacity of a change's highlight. It fades to 0 or below once all nodes have the change. */
function changeOpacity(change, now, speed) {
  if (!change) return 0;
  const last = change.took === null ? now : change.at + change.took;
  return Math.min(1, 1.5 - (now - last) / speed);
}

const rings = new WeakMap(); // canvas → Ring

/**
 * Draw a State as of `now`, in log time.
 *
 * - options.chosen: the selected node.
 * - options.pointed: the node under the pointer, whose label is shown.
 * - options.speed: log seconds per real second.
 * - options.flight: the minimum duration of a flight's animation, in real seconds.
 * - options.reduceMotion: omit the flights.
 */
export function draw(state, canvas, now, options = {}) {
  let ring = rings.get(canvas);
  if (!ring) rings.set(canvas, (ring = new Ring(canvas)));
  ring.draw(state, now, options);
}

/** Return the node at a point of the canvas, or null. */
export function nodeAt(canvas, x, y) {
  return rings.get(canvas)?.nodeAt(x, y) ?? null;
}

/** Return the diameter of the innermost ring, in pixels. */
export const innerDiameter = (canvas) => 2 * (rings.get(canvas)?.plan?.inner ?? 0);

/** Return all nodes in their order on the ring. */
export function nodesInOrder(canvas) {
  return [...(rings.get(canvas)?.plan?.places.keys() ?? [])];
}

class Ring {
  constructor(canvas) {
    this.canvas = canvas;
    this.ctx = canvas.getContext("2d");
    this.background = document.createElement("canvas"); // caches everything that does not move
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

  draw(state, now, { chosen = null, pointed = null, speed = 1, flight = FLIGHT_S, reduceMotion = false }) {
    const { canvas, ctx } = this;
    const { clientWidth: width, clientHeight: height } = canvas;
    if (!width || !height) return;
    const scale = devicePixelRatio;
    const colours = theme();
    const plan = `${width} ${height} ${scale} ${state.membershipVersion} ${state.nameVersion}`;
    if (plan !== this.planned || state !== this.state) {
      [this.planned, this.state, this.drawn] = [plan, state, ""];
      for (const one of [canvas, this.background]) Object.assign(one, { width: width * scale, height: height * scale });
      ctx.font = `12px ${colours.font}`;
      this.plan = layout(state.nodes.values(), width, height, (node) => ctx.measureText(labelOf(state, node)).width);
    }
    const drawn = `${plan} ${state.version} ${colours.name} ${chosen?.address} ${pointed?.address}`;
    const wasMoving = this.isMoving;
    this.isMoving = state.flights.length > 0 || changeOpacity(state.change, now, speed) > 0;
    if (drawn === this.drawn && !this.isMoving && !wasMoving) return; // the canvas is up to date
    if (drawn !== this.drawn) {
      this.drawn = drawn;
      const background = this.background.getContext("2d");
      background.setTransform(scale, 0, 0, scale, 0, 0);
      background.clearRect(0, 0, width, height);
      this.drawMembers(background, state, colours, chosen, pointed);
    }
    ctx.setTransform(1, 0, 0, 1, 0, 0);
    ctx.clearRect(0, 0, canvas.width, canvas.height);
    ctx.drawImage(this.background, 0, 0);
    ctx.setTransform(scale, 0, 0, scale, 0, 0);
    this.drawSpread(state, now, colours, speed);
    if (!reduceMotion) this.drawFlights(state, now, colours, flight * speed);
  }

  drawMembers(ctx, state, colours, chosen, pointed) {
    const { places, size, hasLabels, isOneRing, outer, width, height } = this.plan;
    if (hasLabels) {
      ctx.strokeStyle = colours.line;
      ctx.lineWidth = 1;
      ctx.beginPath();
      ctx.arc(width / 2, height / 2, outer, 0, TAU);
      ctx.stroke();
    }
    if (state.partitioned.size) this.drawPartition(ctx, state, colours);
    ctx.font = `600 ${Math.round(size * 1.05)}px ${colours.font}`;
    ctx.textAlign = "center";
    ctx.textBaseline = "middle";
    for (const [node, { x, y }] of places) {
      const { state: digit, status } = state.appearance(node);
      drawMember(ctx, x, y, size, digit, status, colours);
      if (node.tally.wrong && node.runs && !node.strategy) this.drawWrongShare(ctx, node, x, y, size, colours);
    }
    ctx.font = `12px ${colours.font}`;
    const marked = [chosen, pointed].filter((node) => places.has(node));
    const labels = []; // the labels drawn so far: {x, y, textWidth}
    for (const node of new Set([...marked, ...(isOneRing ? places.keys() : [])])) {
      const text = labelOf(state, node);
      const candidates = listLabelPlaces(this.plan, places.get(node), ctx.measureText(text).width);
      const isMarked = marked.includes(node);
      const label = candidates.find((each) => !isCrowded(this.plan, each, labels)) ?? (isMarked && candidates[0]);
      if (!label) continue; // shown when the pointer is on the member
      labels.push(label);
      ctx.fillStyle = isMarked ? colours.ink : colours.soft;
      if (isMarked) {
        ctx.strokeStyle = colours.paper; // an outline keeps the label readable over other members
        ctx.lineWidth = 5;
        ctx.strokeText(text, label.x, label.y);
      }
      ctx.fillText(text, label.x, label.y);
    }
    if (chosen && places.has(chosen)) {
      const { x, y } = places.get(chosen);
      ctx.strokeStyle = colours.ink;
      ctx.lineWidth = 1.5;
      ctx.beginPath();
      ctx.arc(x, y, size + 4, 0, TAU);
      ctx.stroke();
    }
  }

  /** Draw an arc around a node that shows the share of its beliefs that are wrong. */
  drawWrongShare(ctx, { tally }, x, y, size, colours) {
    const part = tally.wrong / (tally.right + tally.late + tally.wrong);
    ctx.strokeStyle = colours.wrong;
    ctx.lineWidth = Math.max(2, size / 3);
    ctx.beginPath();
    ctx.arc(x, y, size + ctx.lineWidth / 2 + 1, -TAU / 4, TAU * (part - 1 / 4));
    ctx.stroke();
  }

  /** Draw a dashed line between the two sides of a partition. */
  drawPartition(ctx, state, colours) {
    const places = [...this.plan.places];
    const sides = places.map(([node]) => state.partitioned.has(node.address));
    const { width, height, outer } = this.plan;
    ctx.strokeStyle = colours.wrong;
    ctx.setLineDash([2, 6]);
    ctx.lineWidth = 1.5;
    ctx.beginPath();
    sides.forEach((side, i) => {
      const next = (i + 1) % sides.length;
      if (side === sides[next]) return;
      let [a, b] = [places[i][1].angle, places[next][1].angle];
      if (b < a) b += TAU;
      const angle = (a + b) / 2;
      ctx.moveTo(width / 2, height / 2);
      ctx.lineTo(width / 2 + (outer + 18) * Math.cos(angle), height / 2 + (outer + 18) * Math.sin(angle));
    });
    ctx.stroke();
    ctx.setLineDash([]);
  }

  /** Highlight the nodes that have the latest change, while it spreads and briefly afterwards. */
  drawSpread(state, now, colours, speed) {
    const { change } = state;
    const fade = changeOpacity(change, now, speed);
    if (fade <= 0) return;
    const { ctx } = this;
    const size = this.plan.size;
    ctx.strokeStyle = colours.accent;
    ctx.lineWidth = Math.max(1.5, size / 6);
    ctx.globalAlpha = fade;
    for (const [node, at] of change.knows) {
      const place = this.plan.places.get(node);
      if (!place || at > now) continue;
      ctx.beginPath();
      ctx.arc(place.x, place.y, size + 3, 0, TAU);
      ctx.stroke();
    }
    ctx.globalAlpha = 1;
  }

  drawFlights(state, now, colours, least) {
    const { ctx } = this;
    for (const { from, to, kind, began, at } of state.flights) {
      const length = Math.max(least, Math.min(at - began, 4 * least));
      const part = 1 - (at - now) / length;
      if (part < 0 || part > 1) continue;
      const [a, b] = [this.plan.places.get(from), this.plan.places.get(to)];
      if (a && b) drawFlight(ctx, a, b, ease(part), kind, colours, this.plan);
    }
  }
}

// The corners of the statuses that are not round, in units of a member's radius.
const DIAMOND = [[0, -1.3], [1.3, 0], [0, 1.3], [-1.3, 0]];
const TRIANGLE = [[0, -1.4], [1.3, 0.85], [-1.3, 0.85]];
const CORNERS = {
  liar: DIAMOND,
  distrusted: DIAMOND,
  misbehaving: DIAMOND,
  unhealthy: TRIANGLE,
  flapping: TRIANGLE,
  drained: [[-0.9, -0.9], [0.9, -0.9], [0.9, 0.9], [-0.9, 0.9]],
};

/** Draw a member: a disc if it is healthy, and a distinct shape for every other status. */
export function drawMember(ctx, x, y, size, digit, status, colours) {
  const isMember = MEMBER_STATUSES.includes(status);
  const solid = { liar: colours.wrong, distrusted: colours.wrong, unhealthy: colours.unhealthy, flapping: colours.unhealthy, drained: colours.drained }[status];
  const isHollow = !isMember || digit === null || status === "starting" || status === "unreachable";
  ctx.beginPath();
  if (status in CORNERS) {
    for (const [dx, dy] of CORNERS[status]) ctx.lineTo(x + dx * size, y + dy * size);
    ctx.closePath();
  } else {
    ctx.arc(x, y, isMember ? size : size * 0.8, 0, TAU);
  }
  ctx.fillStyle = solid ?? (isHollow ? colours.paper : colours.states[digit]);
  ctx.fill();
  if (status !== "ok" && !solid) {
    const isWrong = ["dead", "misbehaving", "invented"].includes(status);
    ctx.strokeStyle = isWrong ? colours.wrong : isMember ? colours.suspect : colours.faint;
    if (status === "suspect" || status === "invented") ctx.setLineDash([size / 3, size / 4]);
    ctx.lineWidth = Math.max(1.2, size / 6);
    ctx.stroke();
    ctx.setLineDash([]);
  }
  if (["dead", "unreachable", "blocked"].includes(status)) {
    const arm = size * 0.35;
    ctx.beginPath();
    ctx.moveTo(x - arm, y + arm);
    ctx.lineTo(x + arm, y - arm);
    if (status === "dead") {
      ctx.moveTo(x - arm, y - arm);
      ctx.lineTo(x + arm, y + arm);
    }
    ctx.stroke();
  } else if (isMember && digit !== null && size >= 6) {
    ctx.fillStyle = solid ? colours.onWrong : isHollow ? colours.ink : colours.onStates[digit];
    ctx.fillText(digit, x, y + size * 0.07);
  }
}

const FLIGHT_COLOURS = {
  record: "accent", pull: "faint", probe: "ink", reply: "accent", hint: "suspect", suspicion: "suspect", lie: "wrong", lost: "faint",
};

/** Draw one message that has covered `part` (0 to 1) of the way between two positions. */
function drawFlight(ctx, from, to, part, kind, colours, { width, height, size }) {
  // The path is a Bézier curve that bends towards the centre, so that flights between neighbours are visible.
  const [mx, my] = [(from.x + to.x) / 2, (from.y + to.y) / 2];
  const [cx, cy] = [mx + (width / 2 - mx) * 0.35, my + (height / 2 - my) * 0.35];
  const rest = 1 - part;
  const x = rest * rest * from.x + 2 * rest * part * cx + part * part * to.x;
  const y = rest * rest * from.y + 2 * rest * part * cy + part * part * to.y;
  const isAt = (place) => Math.hypot(x - place.x, y - place.y) < size;
  if (isAt(from) || isAt(to)) return; // do not cover the member's digit
  const dot = Math.max(3, Math.min(5, size / 3));
  ctx.fillStyle = ctx.strokeStyle = colours[FLIGHT_COLOURS[kind]];
  ctx.globalAlpha = kind === "lost" ? rest : 1;
  ctx.beginPath();
  if (kind === "lie") {
    ctx.rect(x - dot, y - dot, 2 * dot, 2 * dot);
    ctx.fill();
  } else if (kind === "probe") {
    ctx.font = `700 ${dot * 3.4}px ${colours.font}`;
    ctx.textAlign = "center";
    ctx.textBaseline = "middle";
    ctx.fillText("?", x, y);
  } else if (["record", "pull", "reply"].includes(kind)) {
    ctx.arc(x, y, kind === "pull" ? dot * 0.7 : dot, 0, TAU);
    ctx.fill();
  } else {
    ctx.lineWidth = 1.5;
    ctx.arc(x, y, dot, 0, TAU);
    ctx.stroke();
  }
  ctx.globalAlpha = 1;
}
