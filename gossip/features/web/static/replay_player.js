// Plays a log that is embedded in the page, with a seek bar. It takes the place of LivePlayer.
import { parseLog, Recording, unpack } from "./recording.js";
import { theme } from "./theme.js";
import { parseTimestamp, utc, utcDate } from "./time.js";
import { isProblem } from "./timeline.js";

const SPEEDS = [0.001, 0.01, 0.1, 1, 10, 60, 600];
const TOGETHER = 0.01; // problems closer together than this fraction of the log are merged
const UPDATES = new Set(["own_state_set", "state_changed", "member_added", "member_blacklisted", "member_forgiven", "adversary_set"]);

const $ = (id) => document.getElementById(id);

export class ReplayPlayer {
  static async of(element, handlers) {
    const begin = $("begin") && parseTimestamp({ ts: await unpack($("begin")) });
    return new ReplayPlayer(parseLog(await unpack(element)), handlers, begin);
  }

  constructor(lines, handlers, begin) {
    this.recording = new Recording(lines, handlers, begin);
    this.clock = this.recording.start;
    this.speed = 1;
    this.flight = 0.25; // minimum duration of a flight's animation, in real seconds
    this.isPlaying = true;
    const gap = TOGETHER * (this.recording.end - this.recording.start);
    this.problems = [];
    lines.forEach((line, i) => {
      const at = this.recording.times[i];
      if (isProblem(line) && at >= this.recording.start && !(at - this.problems.at(-1) <= gap)) this.problems.push(at);
    });
    this.openControls();
  }

  get state() {
    return this.recording.state;
  }

  /** Advance playback. `passed` is the real time since the previous step, in seconds. */
  step(_, passed) {
    const { recording } = this;
    if (this.isPlaying) this.clock = Math.min(recording.end, this.clock + Math.min(passed, 0.1) * this.speed);
    if (this.clock === recording.end) this.play(false);
    recording.move(this.clock, 4 * this.flight * this.speed);
    $("place").value = this.clock - recording.start;
    $("day").textContent = utcDate(this.clock);
    $("when").textContent = `${utc(this.clock, this.speed < 1 ? 3 : 1)} UTC`;
    this.drawActivity();
  }

  play(isPlaying) {
    this.isPlaying = isPlaying;
    $("play").textContent = isPlaying ? "Pause" : "Play";
  }

  /** Pause at the log time `at`. */
  seek(at) {
    this.play(false);
    this.clock = Math.max(this.recording.start, Math.min(this.recording.end, at));
  }

  seekNextUpdate() {
    const { lines, times } = this.recording;
    const next = lines.findIndex(({ event }, i) => times[i] > this.clock && UPDATES.has(event));
    this.seek(next < 0 ? this.recording.end : times[next]);
  }

  /** Seek to the next problem, or after the last one to the first. */
  seekNextProblem() {
    this.seek(this.problems.find((at) => at > this.clock) ?? this.problems[0]);
  }

  openControls() {
    const { start, end } = this.recording;
    $("reel").hidden = false;
    $("problems").textContent = `Next problem (${this.problems.length})`;
    $("problems").disabled = !this.problems.length;
    $("rate").replaceChildren(...SPEEDS.map((each) => new Option(each < 1 ? `1/${1 / each} speed` : `${each}× speed`, each, false, each === 1)));
    Object.assign($("place"), { max: end - start, value: 0 });
    $("play").onclick = () => {
      if (!this.isPlaying && this.clock === end) this.clock = start;
      this.play(!this.isPlaying);
    };
    $("step").onclick = () => this.seekNextUpdate();
    $("problems").onclick = () => this.seekNextProblem();
    $("rate").onchange = () => (this.speed = Number($("rate").value));
    $("place").oninput = () => this.seek(start + Number($("place").value));
    addEventListener("keydown", (event) => {
      if (event.ctrlKey || event.metaKey || event.altKey) return;
      // These keys work wherever a click has left the focus. Enter still presses the focused button.
      const key = { " ": "play", ".": "step", n: "problems" }[event.key];
      if (key) $(key).click();
      if (key) event.preventDefault();
    });
  }

  /** Draw a histogram of the events over time, with a marker for each problem. */
  drawActivity() {
    const canvas = $("activity");
    const { clientWidth: width, clientHeight: height } = canvas;
    const colours = theme();
    const key = `${width} ${devicePixelRatio} ${colours.name}`;
    if (!width || key === this.drawn) return;
    this.drawn = key;
    Object.assign(canvas, { width: width * devicePixelRatio, height: height * devicePixelRatio });
    const ctx = canvas.getContext("2d");
    ctx.scale(devicePixelRatio, devicePixelRatio);
    const { times, start, end } = this.recording;
    const x = (at) => ((width - 1) * (at - start)) / (end - start || 1);
    const counts = new Uint32Array(width);
    for (const at of times) counts[Math.floor(x(at))]++;
    const most = Math.log1p(Math.max(...counts));
    ctx.fillStyle = colours.faint;
    counts.forEach((count, at) => {
      const high = ((height - 8) * Math.log1p(count)) / most;
      ctx.fillRect(at, height - high, 1, high);
    });
    ctx.fillStyle = colours.wrong;
    for (const at of this.problems) {
      ctx.beginPath();
      ctx.moveTo(x(at), 7);
      ctx.lineTo(x(at) - 4, 0);
      ctx.lineTo(x(at) + 4, 0);
      ctx.fill();
    }
  }
}
