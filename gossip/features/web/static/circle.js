// Draws the lesson's people in a circle, with their beliefs and messages. Times are in rounds, as in lesson_model.js.
import { svg } from "./svg.js";
import { beliefAt } from "./lesson_model.js";

export const NAMES = "Ann Ben Cleo Dan Eli Finn Gus Hana Ida Jon Kim Leo Mia Ned Ola Pia Raj Sam Tom Uma".split(" ");
export const clamp = (low, x, high) => Math.max(low, Math.min(high, x));
const FEW = 5; // up to this many people are drawn large, with names above and below
const reducedMotion = matchMedia("(prefers-reduced-motion: reduce)");

export class Circle {
  /** Draw into `element`. `choose` is called with the index of a person selected by pointer or keyboard. */
  constructor(element, choose) {
    this.element = element;
    this.exchanges = null;
    this.stop = 0; // the person who receives the focus on Tab
    element.onclick = ({ target, detail }) => {
      const person = target.closest("[role=button]");
      if (!person) return;
      choose(this.persons.indexOf(person));
      if (detail) person.blur(); // otherwise a presenter's remote would keep selecting people
    };
    element.onkeydown = (event) => {
      const person = this.persons.indexOf(event.target);
      if (person < 0) return;
      if (["Enter", " "].includes(event.key)) choose(person);
      else if (event.key === "ArrowRight" || event.key === "ArrowDown") this.focus(person, 1);
      else if (event.key === "ArrowLeft" || event.key === "ArrowUp") this.focus(person, -1);
      else return;
      event.preventDefault();
      event.stopPropagation();
    };
  }

  /** Place one person for each initial belief, and discard the previous run. */
  seat(beliefs) {
    [this.start, this.exchanges] = [beliefs, null];
    const people = beliefs.length;
    if (this.places?.length === people) return;
    const isFew = people <= FEW;
    const radius = isFew ? 310 : clamp(300, 230 + 6 * people, 350); // leaves room for large figures and names
    this.size = Math.min(isFew ? 115 : 90, (0.78 * Math.PI * radius) / people);
    this.places = beliefs.map((_, i) => {
      const angle = (i / people - 0.25) * 2 * Math.PI;
      const [cos, sin] = [Math.cos(angle), Math.sin(angle)];
      return { cos, sin, x: radius * cos, y: radius * sin + (isFew ? 50 : 0) };
    });
    this.persons = this.places.map((place, i) => this.person(place, people > NAMES.length && i ? "" : NAMES[i], isFew));
    const group = (name) => svg("g", { class: name, "aria-hidden": true });
    [this.flying, this.middle, this.reply] = ["talk", "middle", "reply"].map(group);
    this.element.replaceChildren(...this.persons, this.flying, this.middle, this.reply);
  }

  person({ x, y, cos, sin }, name, isFew) {
    const { size } = this;
    const font = clamp(38, size * 0.6, 60);
    const side = isFew || Math.abs(cos) < 0.1 ? "" : cos > 0 ? "start" : "end";
    const below = (isFew ? Math.sign(sin) : sin) * (size + font * 0.65);
    return svg(
      "g",
      { class: "person", transform: `translate(${x} ${y})` },
      svg("circle", { r: size * 1.3, fill: "none", "pointer-events": "all" }),
      svg("rect", { x: -size, y: -size, width: 2 * size, height: 2 * size }),
      svg("text", { class: "digit", "font-size": size * 1.1 }),
      svg("text", { class: `name ${side}`, "font-size": font, x: isFew ? 0 : cos * (size + 12), y: below }, name),
    );
  }

  /** Move the focus from a person in the direction `by`, skipping people who cannot be selected. */
  focus(from, by) {
    const many = this.persons.length;
    do from = (from + by + many) % many; while (!this.persons[from].hasAttribute("tabindex"));
    this.stop = from;
    this.persons[from].focus();
  }

  /** Return every person's belief at a time. */
  beliefs(at) {
    return this.start.map((first, person) => beliefAt(first, this.exchanges?.[person] ?? [], at));
  }

  /**
   * Draw the circle as of the time `at`. `canChoose(person)` returns whether a person can be selected, and
   * `invitesClick` highlights those people. `middle` is the centre text: [count, caption, isBad, extra line].
   */
  draw(at, world, { canChoose, invitesClick, middle: [many, what, isBad, more = ""] }) {
    const beliefs = this.beliefs(at);
    const focused = this.persons.indexOf(document.activeElement);
    if (!canChoose(this.stop)) this.stop = this.persons.findIndex((_, person) => canChoose(person));
    this.persons.forEach((element, person) => {
      const number = world.liars.has(person) ? world.lie : beliefs[person].number;
      const kind = kindOf(person, number, world, beliefs);
      const isButton = canChoose(person);
      const [, shape, digit] = element.children;
      const marks = [person === world.owner && "owner", invitesClick && isButton && "beckons"].filter(Boolean);
      element.setAttribute("class", ["person", kind, ...marks].join(" "));
      shape.setAttribute("rx", ["fooled", "liar"].includes(kind) ? this.size / 5 : this.size);
      digit.textContent = world.owner === null ? "" : number;
      element.setAttribute("aria-label", ariaLabel(person, kind, world.owner === null ? "" : number));
      element.setAttribute("role", isButton ? "button" : "img");
      if (isButton) element.setAttribute("tabindex", person === this.stop ? 0 : -1);
      else element.removeAttribute("tabindex");
    });
    if (focused >= 0 && !canChoose(focused)) this.persons[this.stop]?.focus();
    this.middle.setAttribute("class", `middle ${isBad ? "bad" : ""}`);
    this.middle.replaceChildren(
      svg("text", { class: "many", "font-size": 76, y: -28 }, `${many}`),
      svg("text", { class: "what", "font-size": 40, y: 40 }, what),
      svg("text", { class: "what", "font-size": 32, y: 110 }, more),
    );
    this.flying.replaceChildren(...(this.exchanges ? this.flights(at, world) : []));
    this.reply.replaceChildren(...(this.exchanges ? this.answers(at, world) : []));
  }

  /** Return the elements for the queries and replies in transit. */
  flights(at, { owner, lie, takes }) {
    const isCrowd = this.persons.length > NAMES.length; // a crowd shows only replies that carry an update
    const open = this.exchanges.map((own) => own.findLast((exchange) => exchange.at <= at && at < exchange.until)).filter(Boolean);
    return open.flatMap(({ asker, other, at: began, answer, isUpdate, isAccepted, checks }) => {
      const kind = !isUpdate ? "old" : answer.number !== lie ? "news" : isAccepted ? "lie" : "lie unheeded";
      const way = ((at - began) / takes) * 2; // 0 to 1: query; 1 to 2: reply; 2 to 3: query to the owner
      if (way < 1) return isCrowd ? [] : this.flight(asker, other, way, "?", "");
      if (way < 2) return isCrowd && !isUpdate ? [] : this.flight(asker, other, 2 - way, `${answer.number}`, kind);
      return checks && way < 3 ? this.flight(asker, owner, way - 2, `${answer.number}?`, kind) : [];
    });
  }

  /** Return the elements for one message. `way` is 0 at the asker and 1 at the other person. */
  flight(asker, other, way, text, kind) {
    const [a, b] = [this.places[asker], this.places[other]];
    const scale = clamp(0.6, this.size / 43, 1.6);
    const length = Math.hypot(a.x - b.x, a.y - b.y);
    const edge = Math.min(0.4, (this.size + 24 * scale) / length);
    const aside = (22 * scale) / length; // offset sideways, so that opposite messages do not overlap
    const at = (part) => [a.x + (b.x - a.x) * part + (a.y - b.y) * aside, a.y + (b.y - a.y) * part + (b.x - a.x) * aside];
    const [x, y] = at(reducedMotion.matches ? edge : edge + (1 - 2 * edge) * way); // with reduced motion, it stays beside the asker
    const [toX, toY] = at(1 - edge);
    const place = `translate(${x} ${y}) scale(${scale})`;
    const label = svg("g", { class: kind, transform: place }, svg("text", { "font-size": 38 }, text));
    if (kind) label.prepend(svg("rect", { x: -26, y: -26, width: 52, height: 52, rx: kind.startsWith("lie") ? 6 : 26 }));
    const hasLine = reducedMotion.matches || this.persons.length <= FEW;
    return hasLine ? [svg("line", { x1: x, y1: y, x2: toX, y2: toY }), label] : [label];
  }

  /** Return the owner's speech bubble for people who verify a rumour. It lingers so that it can be read. */
  answers(at, { owner, away, takes }) {
    const isShowing = ({ checks, until }) => checks && !away.has(owner) && until - takes / 2 <= at && at < until + 0.5;
    const showing = this.exchanges.flatMap((own) => own.filter(isShowing));
    if (!showing.length) return [];
    const isNo = showing.some(({ answer, after }) => answer.number !== after.number);
    const { x, y } = this.places[owner];
    const box = svg("rect", { x: -125, y: -68, width: 250, height: 136, rx: 30 });
    const label = svg("text", { "font-size": 100 }, isNo ? "No!" : "Yes");
    return [svg("g", { class: `bubble ${isNo ? "no" : ""}`, transform: `translate(${x * 0.58} ${y * 0.58})` }, box, label)];
  }
}

function kindOf(person, number, { owner, liars, lie, away }, beliefs) {
  if (away.has(person)) return "away";
  if (liars.has(person)) return "liar";
  if (owner === null) return "";
  return number === lie ? "fooled" : number === beliefs[owner].number ? "knows" : "";
}

/** Describe a person for screen readers. */
function ariaLabel(person, kind, number) {
  const what = { away: "is disconnected", liar: `lies: ${number}`, fooled: `wrongly believes ${number}` }[kind] ?? `${number}`;
  return `${NAMES[person] ?? `Person ${person + 1}`} ${what}`.trim();
}
