// Which hosts the filter selects. The rules are those of `members`, but ignore case. Their reasons are in
// gossip/common/usage/selector.py and gossip/server/commands/selection.py. The filter also takes a service's name and
// `state=2`, because the page shows both.

// As in gossip/common/presentation/health_words.py, which decides each host's `health_words`.
const STATE_WORDS = "ok healthy unhealthy failing misbehaving starting drained suspect unreachable flapping distrusted dead unresponsive left absent missing blacklisted banned blocked".split(" ");
const HEALTHY_WORDS = ["ok", "healthy"];
const ANY_CHECK = ["unhealthy", "failing"];
const UNNAMED_CHECK = "(other)";

const isState = (word) => STATE_WORDS.includes(word);
const hasHealth = (host, word) => host.health_words.some((each) => each.toLowerCase() === word);
const hasTag = ({ tags }, word) => Object.entries(tags).some((tag) => tag.join("=").toLowerCase() === word);
const hasInTag = (host, word) => [...Object.values(host.tags), ...host.services].some((value) => value.toLowerCase().includes(word));
const searchText = ({ name, address, note, tags, services }) => [name, address, note, ...services, ...Object.entries(tags).map((tag) => tag.join("="))].join(" ").toLowerCase();

/** Return a test for a glob with `*` and `?`. The lookaheads prevent backtracking, which could freeze the page. */
function compilePattern(pattern) {
  const [first, ...rest] = pattern.split("*").map((part) => part.replace(/[$()+.[\\\]^{|}]/g, "\\$&").replaceAll("?", "."));
  const last = rest.length ? `.*${rest.pop()}` : "";
  const middle = rest.map((part, index) => `(?=(.*?${part}))\\${index + 1}`).join("");
  const expression = new RegExp(`^${first}${middle}${last}$`, "isu");
  return (text) => expression.test(text);
}

/** Return the group of a word about a tag, and the hosts that it selects. The words of a group are alternatives. */
function selectTagged(hosts, word) {
  const [, key, operator, value] = word.match(/^([^=]*?)(!=|==|=)(.*)$/);
  const literal = hosts.filter((host) => hasTag(host, word));
  if (literal.length) return [`${key}=`, literal];
  const matches = compilePattern(value);
  const isNegated = operator === "!=";
  const isStateColumn = key === "state" && !hosts.some(({ tags }) => Object.keys(tags).some((each) => each.toLowerCase() === key));
  const selected = hosts.filter(({ tags, state }) => {
    if (isStateColumn) return matches(String(state)) !== isNegated;
    const values = Object.keys(tags).filter((each) => each.toLowerCase() === key).map((each) => tags[each]);
    return (values.length ? values.some(matches) : !value) !== isNegated;
  });
  return [isNegated ? word : `${key}=`, key ? selected : []];
}

/** Return a host's name, address and IP, and then its port. */
const identify = (host) => [host.name, ...host.address.match(/^\[?([^/\]]*)\]?:(\d+)/)];

/** Return the hosts whose name, address, IP or port matches `word`, or else those that contain it. */
function selectNamed(hosts, word) {
  const matches = compilePattern(word);
  const matchesAlert = compilePattern(word.replace("\u2026", "*").normalize("NFKC")); // alerts shorten names, and use look-alikes
  const exact = hosts.filter((host) => {
    const [name, address, ip, port] = identify(host);
    return [name, address, ip].some(matches) || matchesAlert(name) || port === word;
  });
  if (exact.length || isState(word)) return exact;
  return hosts.filter(({ name, address }) => name.toLowerCase().includes(word) || (/[.:]/.test(word) && address.includes(word)));
}

/** Return whether `word` is a pattern or, like `web-9`, differs from a host's name or address only in its numbers. */
function resemblesHost(hosts, word) {
  const shapeOf = (text) => text.toLowerCase().replace(/\d+/g, "0");
  return /[*?]/.test(word) || hosts.some((host) => identify(host).slice(0, -1).map(shapeOf).includes(shapeOf(word)));
}

/** Return those of the `others`, the words that name no host, that select by health. The rest are hosts that have not joined. */
function findConditions(hosts, others, firstWord) {
  const states = others.filter(isState);
  if (states.some((word) => HEALTHY_WORDS.includes(word))) return states;
  const hasCheck = others.some((word) => !isState(word) && hosts.some((host) => hasHealth(host, word)));
  const beginsWithHost = states.length && others[0] === firstWord && !isState(firstWord) && !hasCheck;
  return beginsWithHost ? others.slice(1) : others;
}

/** Return the words, with `rack=b` for each tag and value that are written as the page and alerts write them: `rack b`. */
function joinTags(hosts, [word, ...rest]) {
  if (!rest.length) return word ? [word] : [];
  const pair = `${word}=${rest[0]}`;
  return hosts.some((host) => hasTag(host, pair)) ? [pair, ...joinTags(hosts, rest.slice(1))] : [word, ...joinTags(hosts, rest)];
}

/** Return the hosts that the lower-case `terms` select. If there are none, unknown words are searched for in the rows' text. */
export function selectHosts(hosts, terms) {
  const words = joinTags(hosts, terms);
  const bare = words.filter((word) => !word.includes("="));
  const others = bare.filter((word) => !selectNamed(hosts, word).length && !resemblesHost(hosts, word));
  const inTags = others.filter((word) => !isState(word) && !hosts.some((host) => hasHealth(host, word)) && hosts.some((host) => hasInTag(host, word)));
  const conditions = findConditions(hosts, others.filter((word) => !inTags.includes(word)), bare.find((word) => !inTags.includes(word)));
  const namesCheck = !conditions.every(isState);
  const groups = new Map();
  const add = (group, selected) => groups.set(group, new Set([...(groups.get(group) ?? []), ...selected]));
  for (const word of words) {
    if (word.includes("=")) add(...selectTagged(hosts, word));
    else if (inTags.includes(word)) add(`text ${word}`, hosts.filter((host) => searchText(host).includes(word))); // as in `dead europe`
    else if (!conditions.includes(word)) add("name", selectNamed(hosts, word));
    else if (!isState(word)) add("health", hosts.filter((host) => hasHealth(host, word) || hasHealth(host, UNNAMED_CHECK)));
    else if (!(namesCheck && ANY_CHECK.includes(word))) add("health", hosts.filter((host) => hasHealth(host, word)));
  }
  const selected = hosts.filter((host) => [...groups.values()].every((group) => group.has(host)));
  // A note such as `not healthy` must never make a host pass for healthy.
  if (selected.length || others.every(isState) || others.some((word) => HEALTHY_WORDS.includes(word))) return selected;
  return hosts.filter((host) => words.every((word) => hasHealth(host, word) || searchText(host).includes(word)));
}
