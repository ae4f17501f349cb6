// The lesson's fourth step, on signatures: anybody may carry a letter, because only Ann can seal it.
import { seal, SEALS, unseal } from "./toy_rsa.js";
import { click } from "./steps.js";

const $ = (id) => document.getElementById(id);
const ANNS_SEAL = seal(7);

export const LETTER = {
  title: "Can Leo be trusted with Ann’s letter?",
  isDone() {
    return this.isDelivered && this.number !== 7;
  },
  begin() {
    Object.assign(this, { number: 7, seal: ANNS_SEAL, isDelivered: false });
  },
  /** Deliver the letter unchanged first, and then with a forged number. */
  act() {
    if (this.isDelivered) this.number = 1;
    this.isDelivered = !this.isDelivered;
  },
  caption() {
    const sealedNumber = unseal(this.seal);
    if (!this.isDelivered) return `Ann can’t answer everyone, so she writes a letter. Only she can turn 7 into the seal ${ANNS_SEAL}, but anyone can turn the seal back into 7. Play Leo: ${click.toLowerCase()} what you want to change.`;
    if (sealedNumber === this.number) return `Ann’s seal says ${sealedNumber}, too. So Mia believes the letter, even though a liar delivered it.`;
    if (sealedNumber >= 0 && sealedNumber < 10) return `The letter says ${this.number}, but Ann’s seal says ${sealedNumber}, so Mia refuses it. The seal is a digital signature: nobody has to check with Ann.`;
    return "Ann didn’t make this seal: it contains no valid number. So Mia refuses the letter.";
  },
  draw() {
    const sealedNumber = unseal(this.seal);
    const isBelieved = this.isDelivered && sealedNumber === this.number;
    $("letter").className = !this.isDelivered ? "" : isBelieved ? "isThere" : "isThere isRefused";
    $("number").textContent = this.number;
    $("seal").textContent = this.seal;
    $("says").textContent = this.isDelivered ? `The seal says ${sealedNumber >= 0 && sealedNumber < 10 ? sealedNumber : "nothing"}` : "";
    $("verdict").textContent = isBelieved ? "believed" : "refused";
    $("mia").textContent = isBelieved ? this.number : "?";
    $("mia").parentElement.className = isBelieved ? "knows" : "";
    $("number").disabled = $("seal").disabled = this.isDelivered;
    $("deliver").textContent = this.isDelivered ? "Back to Leo" : "Deliver it";
  },
  changeNumber() {
    this.number = (this.number + 4) % 10;
  },
  changeSeal() {
    this.seal = 1 + Math.floor(Math.random() * (SEALS - 1));
  },
  deliver() {
    this.isDelivered = !this.isDelivered;
  },
};
