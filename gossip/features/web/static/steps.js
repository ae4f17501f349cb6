// The lesson's first three steps. A step's `act` performs the action that it is waiting for, until `isDone`.
import { clamp, NAMES } from "./circle.js";
import { drawGrowthChart } from "./growth_chart.js";
import { ANN, lastChange, LEO, roundsFor, worst } from "./lesson_state.js";

const $ = (id) => document.getElementById(id);
export const click = matchMedia("(pointer: coarse)").matches ? "Tap" : "Click";
const MANY = 1000;

export const FRIENDS = {
  title: "How does news spread?",
  round_s: 10,
  isDone: (stage) => stage.hasRun,
  begin(stage) {
    stage.world.takes = 0.3; // so that only one exchange is in progress at a time
    stage.seat(3, 4);
    this.seed = 0;
  },
  act(stage) {
    stage.change();
    stage.run({ seed: this.seed, suits: isGossip });
    this.seed = stage.seed + 1;
  },
  canChoose: (_, person) => person === ANN,
  choose(stage) {
    this.act(stage);
  },
  caption(stage) {
    if (!stage.hasRun) return `Ann has a number, and her friends know it. ${click} Ann to change it.`;
    const exchanges = exchangesOf(stage);
    const { asker, other, until, answer } = exchanges.findLast(({ at }) => at <= stage.at) ?? {};
    if (asker === undefined) return "Only Ann knows the new number, but her friends ask around.";
    const suffix = stage.at < until - stage.world.takes / 2 ? "" : `, who says ${answer.number}`;
    if (!stage.isOver) return `${NAMES[asker]} asks ${NAMES[other]}${suffix}.`;
    return `Now all three know it. ${NAMES[asker]} never asked Ann, but heard it from ${NAMES[other]}. That is gossip.`;
  },
  middle: () => ["", ""],
};

const exchangesOf = ({ circles }) => circles[0].exchanges.flat().sort((a, b) => a.at - b.at);

/** Return whether one friend asks Ann, and the other friend then asks the first. */
function isGossip(stage) {
  const [first, second] = exchangesOf(stage);
  return first.other === ANN && second.other === first.asker && second.asker !== ANN;
}

export const GUESS = {
  title: "How fast is it?",
  round_s: 5,
  isDone: (stage) => stage.hasRun,
  begin(stage) {
    stage.seat(20, 4);
    stage.change();
    this.guess = 10;
  },
  act(stage) {
    stage.run({ seed: 2 });
    this.forMany ??= roundsFor(MANY);
  },
  caption(stage) {
    if (!stage.hasRun) return "Now there are twenty people. In each round, everyone asks one other person. How many rounds until they all know Ann’s new number?";
    if (!stage.isOver) return stage.at < 2 ? "At first, few people know the number, so few can pass it on." : "The more people know the number, the faster it spreads.";
    const took = Math.ceil(stage.at);
    const guess = took === this.guess ? ", just as you guessed" : `; you guessed ${this.guess}`;
    return `It took ${took} rounds${guess}. And ${MANY.toLocaleString("en")} people? They need only about ${this.forMany}.`;
  },
  middle: (stage) => [`${stage.count(0, stage.number)} of 20`, "know Ann’s number"],
  draw(stage) {
    const lines = stage.hasRun ? [["know", stage.history(0, stage.number, Math.max(0, stage.at))]] : [];
    this.timeAt = drawGrowthChart($("drawn"), { most: 20, until: 20, lines, guess: this.guess });
    $("rounds").value = this.guess;
    $("rounds").hidden = $("guessed").hidden = stage.hasRun;
    $("legend").hidden = !stage.hasRun;
  },
  /** Set the user's guess, from the chart or the slider. */
  set(stage, rounds) {
    if (!stage.hasRun) this.guess = clamp(1, Math.round(rounds), 20);
  },
};

export const LIAR = {
  title: "What if somebody lies?",
  round_s: 6,
  isDone: (stage) => stage.hasRun,
  hasTwo: (stage) => stage.hasRun,
  begin(stage) {
    stage.seat(20, 7);
    stage.world.owner = null;
    [this.seed, this.hasChanged] = [0, false];
  },
  act(stage) {
    const { liars } = stage.world;
    this.choose(stage, liars.size && !liars.has(ANN) ? ANN : LEO);
  },
  canChoose: ({ hasRun, isOver, world }, person) => (hasRun ? isOver && person === world.owner : !world.liars.has(person)),
  choose(stage, person) {
    if (!stage.world.liars.size) return void stage.world.liars.add(person);
    stage.world.owner = person;
    const fooled = () => stage.count(0, stage.world.lie, stage.ends);
    if (stage.hasRun) {
      this.hasChanged = true;
      stage.change();
      stage.run({ seed: this.seed, over: (each) => lastChange(each, 1), suits: () => fooled() > 15 });
    } else {
      stage.run({ seed: this.seed, over: worst, suits: ({ ends }) => ends <= 6 && fooled() === 18 });
    }
    this.seed = stage.seed + 1;
  },
  caption(stage) {
    const { liars, owner, lie } = stage.world;
    const [liar] = [...liars].map((person) => NAMES[person]);
    const name = NAMES[owner];
    if (!liar) return `So far, everyone has told the truth. ${click} someone to make them a liar.`;
    if (!stage.hasRun) return `${liar} will lie. About whose number?`;
    if (!stage.isOver && stage.at < 1) return `${name}’s number is ${stage.number}. But ${liar} tells everyone who asks: “It’s ${lie} now!”`;
    if (!stage.isOver) return `People who trust the newest claim pass the lie on. People who check with ${name} learn the truth.`;
    if (this.hasChanged) return `Where the newest claim wins, the lie drowns out the new number. Where people check with ${name}, everyone learns it, and those who caught ${liar} no longer listen to ${liar}.`;
    return `Only ${liar} lied, yet where the newest claim wins, everyone is fooled: honest people pass on what looks like news. ${click} ${name}: does a new number help?`;
  },
  middle(stage, circle) {
    const fooled = stage.count(circle, stage.world.lie);
    return stage.hasRun ? [`${fooled} of 18`, "believe the lie", fooled > 0] : ["", ""];
  },
};
