// Which hosts the filter selects. The rules are those of gossip/common/usage/selector.py, but ignore case.

// As in gossip/common/presentation/health_words.py, which decides each host's `health_words`.
const STATE_WORDS = "ok healthy unhealthy failing unsteady misbehaving starting drained suspect unreachable flapping distrusted dead left absent missing blacklisted banned blocked".split(" ");
const HEALTHY_WORDS = ["ok", "healthy"];
const FORMER_TEXTS = ["banned", "distrusted"]; // users may still type `ban` or `distr`
const ABBREVIATION_MIN = 3;

const searchText = ({ name, address, note, tags }) => [name, address, note, ...Object.entries(tags).map((tag) => tag.join("="))].join(" ").toLowerCase();
// `HostUnreachable` and `HOST_UNREACHABLE` are two words each.
const splitWords = (text) => text.replace(/([a-z])([A-Z])/g, "$1 $2").toLowerCase().split(/[^a-z]/);

/** Return whether a state's word begins a word of the host's name: `left` for db-left, not `ok` for broker-1. */
const isShortForName = (state, { name }) => name.toLowerCase().split(/[^a-z]/).some((part) => part.startsWith(state));
const abbreviable = (host) => [host.health_text, ...host.health_words.filter((each) => FORMER_TEXTS.includes(each))];
const hasHealth = (host, word) => host.health_words.includes(word) || abbreviable(host).some((text) => text.startsWith(word));

/**
 * Return the hosts in a state or, if there are none, those whose note has its word, as in `upstream unreachable`.
 * A note such as `not healthy` must never make a host pass for healthy.
 */
function selectByState(hosts, state) {
  const inState = hosts.filter((host) => hasHealth(host, state));
  if (inState.length || HEALTHY_WORDS.includes(state)) return inState;
  return hosts.filter(({ note }) => splitWords(note).includes(state));
}

/** Return whether a row contains `word`. The word for a state is not searched for in notes and tags. */
const contains = (host, word) => hasHealth(host, word) || (STATE_WORDS.includes(word) ? isShortForName(word, host) : searchText(host).includes(word));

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
  if (exact.length || STATE_WORDS.includes(word)) return exact;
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
  // Only states are alternatives. Any other word may be a host that has not joined yet, and must select nobody.
  if (STATE_WORDS.includes(word)) return ["health", selectByState(hosts, word)];
  const inState = hosts.filter((host) => hasHealth(host, word));
  // `blacklist` may be the name of a mail server's check, which must narrow the list.
  const isAbbreviation = STATE_WORDS.some((each) => each !== "blacklisted" && each.startsWith(word)) && (word.length >= ABBREVIATION_MIN || inState.length > 0);
  if (isAbbreviation) return ["health", inState];
  return [`text ${word}`, hosts.filter((host) => contains(host, word))];
}

/** Return the hosts whose rows contain all the lower-case `words` (of states, any one) or, if there are none, those that the words select. */
export function selectHosts(hosts, words) {
  const states = words.filter((word) => STATE_WORDS.includes(word) && !hosts.some((host) => isShortForName(word, host)));
  const byState = new Map(words.filter((word) => STATE_WORDS.includes(word)).map((state) => [state, new Set(selectByState(hosts, state))]));
  const matchesWord = (host, word) => contains(host, word) || byState.get(word)?.has(host);
  const matches = (host, word) => (states.includes(word) ? states : [word]).some((each) => matchesWord(host, each));
  // A phrase from a note may include a state's word, as in `no space left`.
  const hasPhrase = (host) => words.some((word) => !byState.has(word)) && host.note.toLowerCase().includes(words.join(" "));
  const containing = hosts.filter((host) => hasPhrase(host) || words.every((word) => matches(host, word)));
  if (containing.length) return containing;
  const groups = new Map();
  for (const word of words) {
    const [group, selected] = applyWord(hosts, word);
    groups.set(group, new Set([...(groups.get(group) ?? []), ...selected]));
  }
  return hosts.filter((host) => [...groups.values()].every((selected) => selected.has(host)));
}
