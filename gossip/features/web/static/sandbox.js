// The lesson's last step: a sandbox in which the user sets all parameters.
import { drawGrowthChart } from "./growth_chart.js";
import { click } from "./steps.js";

const ROUNDS = 20;
const FOOLED_NOBODY = "Where people trust only Ann about her number, nobody ever believes a lie. The price: if you disconnect Ann, nobody learns her new number.";
const $ = (id) => document.getElementById(id);

export const SANDBOX = {
  title: "Try it yourself",
  round_s: 4,
  isDone: () => true,
  hasTwo: () => true,
  begin(stage) {
    this.seed = 5;
    this.set(stage);
  },
  /** Run with the form's settings and the same seed as before. */
  set(stage) {
    const { people, liars, seals } = $("sandbox").elements;
    liars.max = Math.min(10, people.value - 2);
    const many = Number(liars.value);
    const among = (_, i) => Math.round(((i + 1) * people.value) / (many + 1));
    stage.world.liars = new Set(Array.from({ length: many }, among));
    stage.trusts = ["newest", seals.checked ? "seal" : "owner"];
    stage.seat(Number(people.value), 4);
    stage.change();
    stage.run({ rounds: ROUNDS, seed: this.seed, over: () => ROUNDS });
    const line = (circle, kind, number) => [kind, stage.history(circle, number, ROUNDS)];
    this.lines = [0, 1].map((circle) => [line(circle, "know", stage.number), line(circle, "false", stage.world.lie)]);
    for (const output of $("sandbox").querySelectorAll("output")) output.textContent = output.previousElementSibling.value;
  },
  reseed(stage) {
    this.seed++;
    this.set(stage);
  },
  canChoose: () => true,
  choose(stage, person) {
    const { away } = stage.world;
    if (!away.delete(person)) away.add(person);
    this.set(stage);
  },
  caption: ({ isOver }) => isOver ? FOOLED_NOBODY : `Computers gossip like this to learn which of them are alive. Add liars, or ${click.toLowerCase()} people to disconnect them. Can you fool both circles?`,
  middle(stage, circle) {
    const fooled = stage.count(circle, stage.world.lie);
    return [fooled, "believe a lie", fooled > 0, `questions to Ann: ${stage.askedOwner(circle)}`];
  },
  draw(stage, charts) {
    const now = Math.max(0, stage.at);
    this.timeAt = charts.map((chart, circle) => {
      const ahead = this.lines[circle].map(([kind, points]) => [`${kind} ahead`, points]);
      const past = this.lines[circle].map(([kind, points]) => [kind, points.filter(([time]) => time <= now)]);
      return drawGrowthChart(chart, { most: stage.people, until: ROUNDS, lines: [...ahead, ...past], now });
    });
  },
  /** Pause at the time under the pointer on a chart. */
  seek(stage, circle, pointer) {
    [stage.at, stage.isPlaying] = [Math.max(0, Math.min(ROUNDS, this.timeAt[circle](pointer))), false];
  },
};
