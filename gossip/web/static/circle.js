// Draws people in a circle, what they believe, and what they say to each other. Times are those of talks.js.
import { svg } from "./svg.js";
import { believed } from "./talks.js";

export const NAMES = "Ann Ben Cleo Dan Eli Finn Gus Hana Ida Jon Kim Leo Mia Ned Ola Pia Raj Sam Tom Uma".split(" ");
export const clamp = (low, x, high) => Math.max(low, Math.min(high, x));
const FEW = 5; // up to so many are large, and their names stand above and below
const calm = matchMedia("(prefers-reduced-motion: reduce)");

export class Circle {
  /** Draw into an element. `choose` is called with a person that was clicked or chosen by a key. */
  constructor(element, choose) {
    this.element = element;
    this.talks = null;
    this.stop = 0; // the person that the Tab key leads to
    element.onclick = ({ target, detail }) => {
      const person = target.closest("[role=button]");
      if (!person) return;
      choose(this.persons.indexOf(person));
      if (detail) person.blur(); // else the keys of a remote would go on choosing people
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

  /** Seat people who begin with these beliefs. */
  seat(beliefs) {
    [this.start, this.talks] = [beliefs, null];
    const people = beliefs.length;
    if (this.places?.length === people) return;
    const isFew = people <= FEW;
    const radius = isFew ? 310 : clamp(300, 230 + 6 * people, 350); // with room for large people and their names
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

  /** Move the focus on the circle, from a person by some places. */
  focus(from, by) {
    const many = this.persons.length;
    do from = (from + by + many) % many; while (!this.persons[from].hasAttribute("tabindex"));
    this.stop = from;
    this.persons[from].focus();
  }

  /** Return what each believes at a time. */
  beliefs(at) {
    return this.start.map((first, person) => believed(first, this.talks?.[person] ?? [], at));
  }

  /**
   * Draw a time. `canChoose` tells who can be chosen, and `beckons` whether the lesson waits for that. `middle` is
   * [how many, what they do, whether that's bad, what else there is to say].
   */
  draw(at, world, { canChoose, beckons, middle: [many, what, isBad, more = ""] }) {
    const beliefs = this.beliefs(at);
    const focused = this.persons.indexOf(document.activeElement);
    if (!canChoose(this.stop)) this.stop = this.persons.findIndex((_, person) => canChoose(person));
    this.persons.forEach((element, person) => {
      const number = world.liars.has(person) ? world.lie : beliefs[person].number;
      const kind = kindOf(person, number, world, beliefs);
      const isButton = canChoose(person);
      const [, shape, digit] = element.children;
      const marks = [person === world.owner && "owner", beckons && isButton && "beckons"].filter(Boolean);
      element.setAttribute("class", ["person", kind, ...marks].join(" "));
      shape.setAttribute("rx", ["fooled", "liar"].includes(kind) ? this.size / 5 : this.size);
      digit.textContent = world.owner === null ? "" : number;
      element.setAttribute("aria-label", spoken(person, kind, world.owner === null ? "" : number));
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
    this.flying.replaceChildren(...(this.talks ? this.flights(at, world) : []));
    this.reply.replaceChildren(...(this.talks ? this.answers(at, world) : []));
  }

  /** Return the questions on their way, and the answers on their way back. */
  flights(at, { owner, lie, takes }) {
    const isCrowd = this.persons.length > NAMES.length; // only news is shown then
    const open = this.talks.map((own) => own.findLast((talk) => talk.at <= at && at < talk.until)).filter(Boolean);
    return open.flatMap(({ asker, other, at: began, said, isNews, isHeeded, checks }) => {
      const kind = !isNews ? "old" : said.number !== lie ? "news" : isHeeded ? "lie" : "lie unheeded";
      const way = ((at - began) / takes) * 2; // to the other, back, and to the owner
      if (way < 1) return isCrowd ? [] : this.flight(asker, other, way, "?", "");
      if (way < 2) return isCrowd && !isNews ? [] : this.flight(asker, other, 2 - way, `${said.number}`, kind);
      return checks && way < 3 ? this.flight(asker, owner, way - 2, `${said.number}?`, kind) : [];
    });
  }

  /** Return something on its way from the asker, 0, to the other, 1. */
  flight(asker, other, way, text, kind) {
    const [a, b] = [this.places[asker], this.places[other]];
    const scale = clamp(0.6, this.size / 43, 1.6);
    const length = Math.hypot(a.x - b.x, a.y - b.y);
    const edge = Math.min(0.4, (this.size + 24 * scale) / length);
    const aside = (22 * scale) / length; // it keeps to one side, so that two who ask each other can be told apart
    const at = (part) => [a.x + (b.x - a.x) * part + (a.y - b.y) * aside, a.y + (b.y - a.y) * part + (b.x - a.x) * aside];
    const [x, y] = at(calm.matches ? edge : edge + (1 - 2 * edge) * way); // where nothing may move, it rests beside the asker
    const [toX, toY] = at(1 - edge);
    const place = `translate(${x} ${y}) scale(${scale})`;
    const word = svg("g", { class: kind, transform: place }, svg("text", { "font-size": 38 }, text));
    if (kind) word.prepend(svg("rect", { x: -26, y: -26, width: 52, height: 52, rx: kind.startsWith("lie") ? 6 : 26 }));
    const hasLine = calm.matches || this.persons.length <= FEW;
    return hasLine ? [svg("line", { x1: x, y1: y, x2: toX, y2: toY }), word] : [word];
  }

  /** Return what the owner says to those who ask whether it's true. It stays for a while, to be read. */
  answers(at, { owner, away, takes }) {
    const isHeard = ({ checks, until }) => checks && !away.has(owner) && until - takes / 2 <= at && at < until + 0.5;
    const heard = this.talks.flatMap((own) => own.filter(isHeard));
    if (!heard.length) return [];
    const isNo = heard.some(({ said, after }) => said.number !== after.number);
    const { x, y } = this.places[owner];
    const box = svg("rect", { x: -125, y: -68, width: 250, height: 136, rx: 30 });
    const word = svg("text", { "font-size": 100 }, isNo ? "No!" : "Yes");
    return [svg("g", { class: `bubble ${isNo ? "no" : ""}`, transform: `translate(${x * 0.58} ${y * 0.58})` }, box, word)];
  }
}

function kindOf(person, number, { owner, liars, lie, away }, beliefs) {
  if (away.has(person)) return "away";
  if (liars.has(person)) return "liar";
  if (owner === null) return "";
  return number === lie ? "fooled" : number === beliefs[owner].number ? "knows" : "";
}

/** Say a person for those who can't see the circle. */
function spoken(person, kind, number) {
  const what = { away: "is cut off", liar: `lies: ${number}`, fooled: `wrongly believes ${number}` }[kind] ?? `${number}`;
  return `${NAMES[person] ?? `Person ${person + 1}`} ${what}`.trim();
}
