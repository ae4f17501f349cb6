// Plays a log that is in the page as a whole, with a time line. It stands in for the player of live lines.
import { linesOf, Tape, unpack } from "./tape.js";
import { theme } from "./theme.js";
import { secondsOf, utc } from "./time.js";

const SPEEDS = [0.001, 0.01, 0.1, 1, 10, 60, 600];
const TOGETHER = 0.01; // problems that are closer than this share of the log are one
const NEWS = new Set(["own_state_set", "state_changed", "member_added", "member_blacklisted", "member_forgiven", "adversary_set"]);

const $ = (id) => document.getElementById(id);

export class Reel {
  static async of(element, handlers) {
    const begin = $("begin") && secondsOf({ ts: await unpack($("begin")) });
    return new Reel(linesOf(await unpack(element)), handlers, begin);
  }

  constructor(lines, handlers, begin) {
    this.tape = new Tape(lines, handlers, begin);
    this.clock = this.tape.start;
    this.speed = 1;
    this.flight = 0.25; // how many seconds a flight is to be seen, at least
    this.isPlaying = true;
    const gap = TOGETHER * (this.tape.end - this.tape.start);
    this.problems = [];
    lines.forEach(({ level }, i) => {
      const at = this.tape.times[i];
      const isProblem = level === "warning" || level === "error";
      if (isProblem && at >= this.tape.start && !(at - this.problems.at(-1) <= gap)) this.problems.push(at);
    });
    this.openControls();
  }

  get state() {
    return this.tape.state;
  }

  /** Go on, `passed` seconds after the last time. */
  step(_, passed) {
    const { tape } = this;
    if (this.isPlaying) this.clock = Math.min(tape.end, this.clock + Math.min(passed, 0.1) * this.speed);
    if (this.clock === tape.end) this.play(false);
    tape.move(this.clock, 4 * this.flight * this.speed);
    $("place").value = this.clock - tape.start;
    $("when").textContent = `${utc(this.clock, this.speed < 1 ? 3 : 1)} UTC`;
    this.drawPlace();
  }

  play(isPlaying) {
    this.isPlaying = isPlaying;
    $("play").textContent = isPlaying ? "Pause" : "Play";
  }

  /** Stop at a time. */
  seek(at) {
    this.play(false);
    this.clock = Math.max(this.tape.start, Math.min(this.tape.end, at));
  }

  toNews() {
    const { lines, times } = this.tape;
    const next = lines.findIndex(({ event }, i) => times[i] > this.clock && NEWS.has(event));
    this.seek(next < 0 ? this.tape.end : times[next]);
  }

  toProblem() {
    this.seek(this.problems.find((at) => at > this.clock) ?? this.tape.end);
  }

  openControls() {
    const { start, end } = this.tape;
    $("reel").hidden = false;
    $("problems").textContent = `Next problem (${this.problems.length})`;
    $("problems").disabled = !this.problems.length;
    $("rate").replaceChildren(...SPEEDS.map((each) => new Option(each < 1 ? `1/${1 / each} speed` : `${each}× speed`, each, false, each === 1)));
    Object.assign($("place"), { max: end - start, value: 0 });
    $("play").onclick = () => {
      if (!this.isPlaying && this.clock === end) this.clock = start;
      this.play(!this.isPlaying);
    };
    $("step").onclick = () => this.toNews();
    $("problems").onclick = () => this.toProblem();
    $("rate").onchange = () => (this.speed = Number($("rate").value));
    $("place").oninput = () => this.seek(start + Number($("place").value));
    addEventListener("keydown", (event) => {
      if (event.target.matches("button, select, input")) return;
      const key = { " ": "play", ".": "step", n: "problems" }[event.key];
      if (key) $(key).click();
      if (key) event.preventDefault();
    });
  }

  /** Draw how much happened when, and where the problems are. */
  drawPlace() {
    const canvas = $("activity");
    const { clientWidth: width, clientHeight: height } = canvas;
    const colours = theme();
    const key = `${width} ${devicePixelRatio} ${colours.name}`;
    if (!width || key === this.drawn) return;
    this.drawn = key;
    Object.assign(canvas, { width: width * devicePixelRatio, height: height * devicePixelRatio });
    const pen = canvas.getContext("2d");
    pen.scale(devicePixelRatio, devicePixelRatio);
    const { times, start, end } = this.tape;
    const x = (at) => ((width - 1) * (at - start)) / (end - start || 1);
    const counts = new Uint32Array(width);
    for (const at of times) counts[Math.floor(x(at))]++;
    const most = Math.log1p(Math.max(...counts));
    pen.fillStyle = colours.faint;
    counts.forEach((count, at) => {
      const high = ((height - 8) * Math.log1p(count)) / most;
      pen.fillRect(at, height - high, 1, high);
    });
    pen.fillStyle = colours.wrong;
    for (const at of this.problems) {
      pen.beginPath();
      pen.moveTo(x(at), 7);
      pen.lineTo(x(at) - 4, 0);
      pen.lineTo(x(at) + 4, 0);
      pen.fill();
    }
  }
}
