// Which hosts the filter selects. The rules are those of gossip/common/usage/selector.py, but ignore case.

// These are about health even if they are part of a name: `web-1 ok` must not list broker-1.
const HEALTH_WORDS = "ok healthy unhealthy failing unsteady misbehaving starting drained suspect unreachable flapping distrusted dead left absent missing banned blocked".split(" ");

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

/** Return a host's name, address and IP, and then its port. */
const identify = (host) => [host.name, ...host.address.match(/^\[?([^/\]]*)\]?:(\d+)/)];

/** Return the hosts whose name, address, IP or port matches `word`, or else those that contain it. */
function selectNamed(hosts, word) {
  const matches = compilePattern(word);
  const exact = hosts.filter((host) => {
    const [name, address, ip, port] = identify(host);
    return [name, address, ip].some(matches) || port === word;
  });
  if (exact.length || HEALTH_WORDS.includes(word)) return exact;
  return hosts.filter(({ name, address }) => name.toLowerCase().includes(word) || (/[.:]/.test(word) && address.includes(word)));
}

/** Return whether `word` is a pattern or, like `web-9`, differs from a host's name or address only in its numbers. */
function resemblesHost(hosts, word) {
  const shapeOf = (text) => text.toLowerCase().replace(/\d+/g, "0");
  return /[*?]/.test(word) || hosts.some((host) => identify(host).slice(0, -1).map(shapeOf).includes(shapeOf(word)));
}

/** Return the hosts that one word selects, and its group. The words of a group are alternatives. */
function applyWord(hosts, word) {
  const [, key, operator, value] = word.match(/^([^=]+?)(!=|==|=)(.*)$/) ?? [];
  if (operator === "!=") return [word, selectTagged(hosts, key, value, true)];
  if (operator) return [`${key}=`, selectTagged(hosts, key, value, false)];
  const named = selectNamed(hosts, word);
  if (named.length || resemblesHost(hosts, word)) return ["name", named];
  const health = word === "ok" ? "healthy" : word;
  if (HEALTH_WORDS.some((each) => each.startsWith(health))) return ["health", hosts.filter((host) => host.health_text.startsWith(health))];
  return [`text ${word}`, hosts.filter((host) => searchText(host).includes(word))];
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
