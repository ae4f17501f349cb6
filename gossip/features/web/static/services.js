// The named services of the node, each with its instances and why service discovery leaves any out.
import { byId, count, linkTo, makeElement, replaceKeepingFocus, typeset } from "./format.js";

const MARKS = ["healthy", "unhealthy", "drained", "dead"]; // any other health is drawn as a ring
const toggled = new Map(); // whether the user has opened or closed a service, by name

function renderInstance({ name, member, address, is_listed: isListed, health, reason }, service) {
  return makeElement("li", {},
    makeElement("a", { href: linkTo(member), "data-key": `${service} ${member} ${address}` }, name),
    makeElement("span", { class: "soft" }, address),
    makeElement("span", { "data-mark": MARKS.includes(health) ? health : "other" }, health),
    makeElement("span", {}, [isListed ? "listed" : "left out", typeset(reason)].filter(Boolean).join(": ")));
}

/** Return a service as a disclosure, which starts open unless all its instances and their nodes are healthy. */
function renderService({ report: { name, query, healthy, fallback, summary, instances }, more }) {
  const isWell = healthy > 0 && !fallback && healthy === instances.length + more;
  const heading = makeElement("summary", { "data-key": name },
    makeElement("b", { "data-mark": isWell ? "healthy" : healthy ? "unhealthy" : "error" }, name), ` ${summary} `, makeElement("small", {}, query));
  const rest = more ? [makeElement("p", { class: "soft" }, `and ${count(more, "more instance")}; the services command lists all`)] : [];
  const details = makeElement("details", {}, heading, makeElement("ul", {}, ...instances.map((each) => renderInstance(each, name))), ...rest);
  details.open = toggled.get(name) ?? !isWell;
  heading.onclick = () => void toggled.set(name, !details.open);
  return details;
}

/** Show these services, or hide the section if there are none. */
export function renderServices(services) {
  byId("services").hidden = !services.length;
  replaceKeepingFocus(byId("service-list"), () => services.map(renderService));
}
