// Which hosts the filter selects. The rules are those of gossip/common/usage/selector.py, but ignore case.

// These are about health even while no host has it: `web-1 dead` must not list a healthy web-1.
const HEALTH_WORDS = "healthy unhealthy starting drained suspect unreachable flapping distrusted dead left absent missing banned blocked".split(" ");

const searchText = ({ name, address, health_text: health, note, tags }) =>
  [name, address, health, note, ...Object.entries(tags).map((tag) => tag.join("="))].join(" ").toLowerCase();

/** Return a test for a glob with `*` and `?`. The lookaheads prevent backtracking, which could freeze the page. */
function compilePattern(pattern) {
  const [first, ...rest] = pattern.split("*").map((part) => part.replace(/[$()+.[\\\]^{|}]/g, "\\$&").replaceAll("?", "."));
  const last = rest.length ? `.*${rest.pop()}` : "";
  const middle = rest.map((part, index) => `(?=(.*?${part}))\\${index + 1}`).join("");
  const expression = new RegExp(`^${first}${middle}${last}$`, "isu");
  return (text) => expression.test(text);
}

function selectTagged(hosts, key, value, isNegated) {
  const matches = compilePattern(value);
  return hosts.filter(({ tags }) => {
    const values = Object.keys(tags).filter((each) => each.toLowerCase() === key).map((each) => tags[each]);
    return (values.length ? values.some(matches) : !value) !== isNegated;
  });
}

/** Return the hosts whose name, address, IP or port matches `word`, or else those that contain it. */
function selectNamed(hosts, word) {
  const matches = compilePattern(word);
  const exact = hosts.filter((host) => {
    const [address, ip, port] = host.address.match(/^\[?([^/\]]*)\]?:(\d+)/);
    return [host.name, address, ip].some(matches) || port === word;
  });
  if (exact.length) return exact;
  return hosts.filter(({ name, address }) => name.toLowerCase().includes(word) || (/[.:]/.test(word) && address.includes(word)));
}

/** Return the hosts that one word selects, and its group. The words of a group are alternatives. */
function applyWord(hosts, word) {
  const [, key, operator, value] = word.match(/^([^=]+?)(!=|==|=)(.*)$/) ?? [];
  if (operator === "!=") return [word, selectTagged(hosts, key, value, true)];
  if (operator) return [`${key}=`, selectTagged(hosts, key, value, false)];
  const named = selectNamed(hosts, word);
  if (named.length) return ["name", named];
  if (HEALTH_WORDS.some((each) => each.startsWith(word))) return ["health", hosts.filter((host) => host.health_text.startsWith(word))];
  const mentioning = hosts.filter((host) => searchText(host).includes(word));
  return [mentioning.length ? `text ${word}` : "name", mentioning];
}

/** Return the hosts whose rows contain all the lower-case `words` or, if there are none, those that the words select. */
export function selectHosts(hosts, words) {
  const containing = hosts.filter((host) => words.every((word) => searchText(host).includes(word)));
  if (containing.length) return containing;
  const groups = new Map();
  for (const word of words) {
    const [group, selected] = applyWord(hosts, word);
    groups.set(group, new Set([...(groups.get(group) ?? []), ...selected]));
  }
  return hosts.filter((host) => [...groups.values()].every((selected) => selected.has(host)));
}
