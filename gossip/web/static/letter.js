// The fourth step: a letter that anybody may carry, as only Ann can seal it.
import { seal, SEALS, unseal } from "./seal.js";
import { click } from "./steps.js";

const $ = (id) => document.getElementById(id);
const ANNS = seal(7);

export const LETTER = {
  title: "May Leo deliver Ann’s letter?",
  isDone() {
    return this.isThere && this.number !== 7;
  },
  begin() {
    Object.assign(this, { number: 7, seal: ANNS, isThere: false });
  },
  /** Deliver it as it is, then with another number. */
  act() {
    if (this.isThere) this.number = 1;
    this.isThere = !this.isThere;
  },
  words() {
    const says = unseal(this.seal);
    if (!this.isThere) return `Ann can’t answer everybody, so she writes. Only she can turn 7 into the seal ${ANNS}, but all can turn it back into 7. Be Leo: ${click.toLowerCase()} what you want to change.`;
    if (says === this.number) return `Ann’s seal says ${says}, too. So Mia believes the letter, though a liar brought it.`;
    if (says >= 0 && says < 10) return `The letter says ${this.number}, but Ann’s seal says ${says}, so Mia refuses it. With such a seal, a signature, nobody has to ask Ann whether it’s true.`;
    return "Ann didn’t make this seal: there is no number in it. So Mia refuses the letter.";
  },
  draw() {
    const says = unseal(this.seal);
    const isBelieved = this.isThere && says === this.number;
    $("letter").className = !this.isThere ? "" : isBelieved ? "isThere" : "isThere isRefused";
    $("number").textContent = this.number;
    $("seal").textContent = this.seal;
    $("says").textContent = this.isThere ? `The seal says ${says >= 0 && says < 10 ? says : "nothing"}` : "";
    $("verdict").textContent = isBelieved ? "believed" : "refused";
    $("mia").textContent = isBelieved ? this.number : "?";
    $("mia").parentElement.className = isBelieved ? "knows" : "";
    $("number").disabled = $("seal").disabled = this.isThere;
    $("deliver").textContent = this.isThere ? "Back to Leo" : "Deliver it";
  },
  changeNumber() {
    this.number = (this.number + 4) % 10;
  },
  changeSeal() {
    this.seal = 1 + Math.floor(Math.random() * (SEALS - 1));
  },
  deliver() {
    this.isThere = !this.isThere;
  },
};
