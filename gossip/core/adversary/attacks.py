"""The attacks: what a node sends instead of its honest answers and news while it lies.

An attack is a pure function. It gets what the node knows (a Scene), and yields what a caller gets: bytes and
waits. To add one, write a function under `@attack(...)`, or under `@lies(...)` if it only returns false
entries. The function's name is that of the attack.

A liar still pulls and believes honestly. It is honest about itself where the attack allows that, because a
liar that is blacklisted at once attacks nobody.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice
from random import Random
from typing import Protocol

from msgspec import Struct

from gossip.core.effects import ReplyStep as ReplyStep
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.messages import SAME, encode_cluster_header, encode_suspect
from gossip.core.wire.record import Record


class Forger(Protocol):
    def __call__(self, entry: Entry, *, later_ms: int = 0, key: str = "") -> bytes:
        """Sign with the liar's own key, or with another one that it makes up, which `key` names."""


class AttackContext(Struct, frozen=True):
    """What the liar honestly knows when it answers a caller, or sends news on its streams."""

    own: Entry
    others: Sequence[Entry]  # the members as it believes them
    records: Sequence[Record]  # their words, of those that have shown one
    superseded_records: Sequence[Record]  # words that it held before, of each member and key the latest
    table: bytes  # the honest table
    initial_entries: Sequence[Entry]  # what it believed when the attack began, with its own entry first
    dead: Sequence[Entry]  # the last entries of blacklisted members
    aliases: Sequence[Address]  # more addresses at which it answers
    victim: Address
    cluster: str
    client_ip: str  # the IP of the node that it talks to
    request: bytes  # what the caller said first, b"" for nothing
    wall: float
    max_timestamp: int  # the latest timestamp that others accept, if they allow the same clock skew
    max_update_lines: int  # the most to send at once
    own_record_line: bytes  # its own signed word
    forge: Forger
    rng: Random

    @property
    def now(self) -> int:
        return int(self.wall)

    @property
    def is_same_host(self) -> bool:
        return self.client_ip == self.own.address.host

    @property
    def targets(self) -> Sequence[Entry]:
        """The members to lie about. The caller isn't among them, as it would refute lies about itself."""
        if self.is_same_host:
            return self.others
        caller = self.client_ip
        return [entry for entry in self.others if entry.address.host != caller]

    def build_table(self, entries: Iterable[Entry], own: Entry | None = None) -> bytes:
        """Return an answer with these entries, and this node's own, or a false one if `own` is given."""
        word = self.own_record_line if own is None else self.forge(own)
        lines = [(own or self.own).line, word, *(entry.line for entry in entries), b""]
        return encode_cluster_header(self.cluster) + b"\n".join(lines)

    def build_updates(self, entries: Iterable[Entry], suspects: Iterable[Address] = ()) -> bytes:
        """Return lines for all streams: words for these entries, and suspects, as many as fit."""
        lines = [self.forge(entry) for entry in islice(entries, self.max_update_lines)]
        lines += [encode_suspect(each) for each in islice(suspects, self.max_update_lines - len(lines))]
        return b"".join(line + b"\n" for line in lines)


ReplyBuilder = Callable[[AttackContext], Iterator[ReplyStep]]
UpdateBuilder = Callable[[AttackContext], bytes]
EntryForger = Callable[[AttackContext], Iterable[Entry]]


class Attack(Struct, frozen=True):
    summary: str  # what it does, in one short line
    build_reply: ReplyBuilder  # yields what a caller gets, over time
    build_updates: UpdateBuilder | None = None  # returns what the liar sends on its streams in every round
    aliases: int = 0  # at so many more addresses it answers
    is_mute: bool = False  # passes nothing on
    is_eclipse: bool = False  # keeps a stream to the victim, as do all others that run it
    answers_ask_honestly: bool = True  # says its own word to a caller that asks for nothing else


STRATEGIES: dict[str, Attack] = {}


def register_attack(
    name: str,
    summary: str,
    news: UpdateBuilder | None = None,
    *,
    aliases: int = 0,
    is_mute: bool = False,
    is_eclipse: bool = False,
    answers_ask_honestly: bool = True,
) -> Callable[[ReplyBuilder], ReplyBuilder]:
    """Make an attack of the function that answers callers; `how` has more fields of `Attack`."""

    def add(answer: ReplyBuilder) -> ReplyBuilder:
        STRATEGIES[name] = Attack(summary, answer, news, aliases, is_mute, is_eclipse, answers_ask_honestly)
        return answer

    return add


def register_forgery(
    name: str, summary: str, *, beside_honest: bool = False
) -> Callable[[EntryForger], EntryForger]:
    """Make an attack of the function that returns false entries. They go into answers and news."""

    def add(lies: EntryForger) -> EntryForger:
        def answer(scene: AttackContext) -> Iterator[ReplyStep]:
            yield scene.build_table([*(scene.others if beside_honest else ()), *lies(scene)])

        STRATEGIES[name] = Attack(summary, answer, lambda scene: scene.build_updates(lies(scene)))
        return lies

    return add


# Answers that are no table, or one that no caller can use.


@register_attack("garbage", "answer with Pygossip's sentence, which isn't a table")
def garbage(scene: AttackContext) -> Iterator[ReplyStep]:
    yield b"Gossiping something adversarial:)\n"


@register_attack("truncate", "end the table in the middle of a line")
def truncate(scene: AttackContext) -> Iterator[ReplyStep]:
    lines = scene.table.rstrip(b"\n").split(b"\n")
    # Cut the line of another node, if there is one. One bad line among good ones brings no strike.
    first = lines.index(scene.own_record_line) + 1
    last = scene.rng.randrange(first, len(lines)) if first < len(lines) else first - 1
    yield b"\n".join([*lines[:last], lines[last][: len(lines[last]) // 2]])


@register_attack("endless", "send valid lines for ever")
def endless(scene: AttackContext) -> Iterator[ReplyStep]:
    yield scene.build_table(scene.others)
    yield from _generate_fake_networks(scene)


@register_attack("drip", "send the table one byte per second")
def drip(scene: AttackContext) -> Iterator[ReplyStep]:
    # Send this node's own line at once. A caller that gives up then has an entry, and counts no failure.
    start = scene.table.index(scene.own.line) + len(scene.own.line) + 1
    yield scene.table[:start]
    for at in range(start, len(scene.table)):
        yield 1.0
        yield scene.table[at : at + 1]


@register_attack("silent", "accept callers and never answer", answers_ask_honestly=False)
def silent(scene: AttackContext) -> Iterator[ReplyStep]:
    while True:
        yield 60.0


FLOOD_LINES = 65_536


@register_attack("flood", "send 65,536 lines, each for another member")
def flood(scene: AttackContext) -> Iterator[ReplyStep]:
    nets = islice(_generate_fake_networks(scene), FLOOD_LINES // _HOSTS_PER_NETWORK)
    own = scene.build_table(())
    # This node's own lines replace as many invented ones.
    yield own + next(nets).split(b"\n", own.count(b"\n"))[-1]
    yield from nets


# Wrong states of others. Only the time differs at which they are said to have changed.

_LARGEST_TIMESTAMP = 999_999_999_999


def _falsify_states(scene: AttackContext, stamp: Callable[[int], int]) -> Iterator[Entry]:
    for address, timestamp, state in scene.targets:
        yield Entry(address, stamp(timestamp), (state + 1 + int(9 * scene.rng.random())) % 10)


@register_forgery("future", "give others wrong digits, stamped as far ahead as nodes accept")
def future(scene: AttackContext) -> Iterator[Entry]:
    # An owner may refute only up to half of the skew ahead. Beyond that it has to wait for its clock.
    return _falsify_states(scene, lambda _: scene.max_timestamp)


# With the honest lines most of the table is valid, which avoids a strike. The newer lies still win.
@register_forgery("max", "give others wrong digits with the largest timestamp", beside_honest=True)
def max_(scene: AttackContext) -> Iterator[Entry]:
    return _falsify_states(scene, lambda _: _LARGEST_TIMESTAMP)


@register_forgery("freeze", "give others the same wrong digits in every answer, stamped now")
def freeze(scene: AttackContext) -> Iterator[Entry]:
    # Start from the digits before the attack, because by now this node itself may believe its lies.
    states = {entry.address: entry.state for entry in scene.initial_entries}
    for address, timestamp, state in scene.targets:
        yield Entry(address, max(scene.now, timestamp), (states.get(address, state) + 1) % 10)


@register_forgery("forge", "give others wrong digits that just beat their own")
def forge(scene: AttackContext) -> Iterator[Entry]:
    return _falsify_states(scene, lambda timestamp: min(timestamp + 1, scene.max_timestamp))


@register_attack("stale", "keep sending the table from when the attack began", is_mute=True)
def stale(scene: AttackContext) -> Iterator[ReplyStep]:
    own, *others = scene.initial_entries
    yield scene.build_table(others, own)


# Members that don't exist, or that are all the same one.


@register_forgery("sybil", "add 1,024 members that don't exist", beside_honest=True)
def sybil(scene: AttackContext) -> Iterator[Entry]:
    return _generate_fake_entries(scene, 1024)


def _alias_entries(scene: AttackContext) -> list[Entry]:
    return [Entry(alias, scene.own.timestamp, at % 10) for at, alias in enumerate(scene.aliases)]


# A newcomer that joins through one of them meets nobody else.
@register_attack(
    "sybil_listening",
    "answer as 32 more members, which list only each other",
    lambda scene: scene.build_updates(_alias_entries(scene)),
    aliases=32,
    answers_ask_honestly=False,
)
def sybil_listening(scene: AttackContext) -> Iterator[ReplyStep]:
    yield scene.build_table(_alias_entries(scene)) + scene.build_updates(_alias_entries(scene))


# Suspicions and signed words.


@register_attack(
    "slander",
    "say that all live members are suspect",
    lambda scene: scene.build_updates((), (entry.address for entry in scene.others)),
)
def slander(scene: AttackContext) -> Iterator[ReplyStep]:
    yield scene.table  # an honest one, so that others keep listening


def _tamper_with_records(scene: AttackContext) -> bytes:
    """Change the digits in true words. Their keys stay, so the signatures no longer fit."""
    lines = []
    for word in scene.rng.sample(scene.records, min(len(scene.records), scene.max_update_lines)):
        kind, address, time_ms, state, *rest = word.line.split(b" ")
        false = b"%d" % (int(time_ms) + 1), b"%d" % ((int(state) + 1) % 10)
        lines.append(b" ".join([kind, address, *false, *rest]) + b"\n")
    return b"".join(lines)


@register_attack("counterfeit", "change digits in the signed words of others", _tamper_with_records)
def counterfeit(scene: AttackContext) -> Iterator[ReplyStep]:
    yield scene.build_table(scene.others) + _tamper_with_records(scene)


def _replay_records(scene: AttackContext) -> bytes:
    """Return old words, most of all those under keys that their nodes no longer use.

    A node makes a new key when it restarts without its data, or when its clock was ahead and is right again.
    Its words under the old key are still signed, and may be later than all that it says now.
    """
    return b"".join(word.line + b"\n" for word in scene.superseded_records[: scene.max_update_lines])


@register_attack("replay", "send old words of others again", _replay_records, is_mute=True)
def replay(scene: AttackContext) -> Iterator[ReplyStep]:
    yield scene.build_table(()) + _replay_records(scene)


def _sign_with_new_key(scene: AttackContext) -> bytes:
    return scene.forge(scene.own._replace(timestamp=scene.now), key=str(scene.now)) + b"\n"


# All others must ask the liar again and again.
@register_attack(
    "new_keys",
    "say its own word under another key each second",
    _sign_with_new_key,
    answers_ask_honestly=False,
)
def new_keys(scene: AttackContext) -> Iterator[ReplyStep]:
    yield encode_cluster_header(scene.cluster) + _sign_with_new_key(scene) + scene.own.line + b"\n"


def _spam_own_records(scene: AttackContext) -> bytes:
    own = scene.own._replace(timestamp=max(scene.now, scene.own.timestamp + 1))
    words = (scene.forge(own._replace(state=at % 10), later_ms=at) for at in range(scene.max_update_lines))
    return b"".join(word + b"\n" for word in words)


# That keeps others busy, and crowds out their news.
@register_attack("babble", "say ever newer words about itself", _spam_own_records)
def babble(scene: AttackContext) -> Iterator[ReplyStep]:
    yield scene.build_table(scene.others) + _spam_own_records(scene)


# What is withheld, and what harms a victim.


@register_attack("mute", "pass nothing on", is_mute=True)
def mute(scene: AttackContext) -> Iterator[ReplyStep]:
    yield encode_cluster_header(scene.cluster) + SAME + b"\n" if scene.request else scene.build_table(())


@register_attack(
    "surround", "keep a stream to one victim, and pass nothing on", is_mute=True, is_eclipse=True
)
def surround(scene: AttackContext) -> Iterator[ReplyStep]:
    return mute(scene)


def _resurrected_entries(scene: AttackContext) -> list[Entry]:
    return [Entry(entry.address, max(scene.now, entry.timestamp), entry.state) for entry in scene.dead]


@register_attack(
    "resurrect",
    "list blacklisted members as alive",
    lambda scene: scene.build_updates(_resurrected_entries(scene)),
)
def resurrect(scene: AttackContext) -> Iterator[ReplyStep]:
    yield scene.build_table([*_resurrected_entries(scene), *scene.others])


def _bait_entries(scene: AttackContext) -> list[Entry]:
    """Return the newest states for the victim's IP, so that the whole cluster calls it."""
    rng, victim = scene.rng, scene.victim
    addresses = [victim, *(victim._replace(port=rng.randrange(1, 65_536)) for _ in range(16))]
    return [Entry(address, scene.max_timestamp, rng.randrange(10)) for address in addresses]


# If the victim is a member, a suspicion is one more reason to call it.
@register_attack(
    "reflect",
    "list the victim's IP at ever other ports",
    lambda scene: scene.build_updates(_bait_entries(scene), [scene.victim]),
)
def reflect(scene: AttackContext) -> Iterator[ReplyStep]:
    yield scene.build_table([*_bait_entries(scene), *scene.others])


# Lines that exploit careless programs which show, log or parse them.

_POISON = (
    b"\x1b[2J\x1b[1;1H\x1b]0;owned\x07,1,1",  # clears a terminal and names its window
    b"\x1b[31m127.0.0.1:5001 blacklisted\x1b[0m",
    b"\x9b2J\x90q\x9c",  # the same escapes as single bytes
    b"127.0.0.1:5001,1,1\r127.0.0.1:5001 --> 9",
    b"127.0.0.1:5001\x00,1,1",
    b"\x00" * 64,
    b'","level":"error","event":"greenlet_crashed","x":"',
    b'{"ts":"2038-01-19T03:14:07Z","level":"error","event":"node_stopped"}',
    b"\\u000a\\n%0a{0.__class__}%s%n${jndi:ldap://x}`id`$(id)",
    b"=cmd|'/C calc'!A0,1,1",  # a formula, if a spreadsheet opens the table
    "\u202e127.0.0.1:5001,1,1\u2066".encode(),  # switches to right-to-left text
    "\u2028127.0.0.1:5001,1,1\u0085".encode(),  # line ends for some programs
    "１２７.0.0.1:5001,１,１".encode(),  # digits for some programs
    b"\xff\xfe\xc0\x80\xed\xa0\x80",  # not UTF-8
    b"10.0.0.1:5001,-1,1",
    b"10.0.0.1:5001,1e9,1",
    b"10.0.0.1:5001,1_000,1",
    b"10.0.0.1:5001,1,-1",
    b"10.0.0.1:05001,1,1",
    b"[fe80::1%lo]:5001,1,1",
    b"A" * 9000,
    b"127.0.0.1:5001," + b"9" * 5000 + b",1",
)
# Directives that belong in a reply or nowhere, with contents that the liar made up.
_DIRECTIVES = (
    b"#from 127.0.0.1:5001 cluster=\x1b[2J",
    b"#cluster \x1b[31m\x00",
    b"#suspect 127.0.0.1:5001\x1b[K",
    b"#leaving 127.0.0.1:5001",
    b"#" + b"\x07" * 500,
)


def _build_injection_updates(scene: AttackContext) -> bytes:
    lines = [*_DIRECTIVES, *_POISON][: scene.max_update_lines]
    return scene.build_updates(()) + b"\n".join(lines) + b"\n\n"


@register_attack("inject", "hide escapes, JSON and control bytes among valid lines", _build_injection_updates)
def inject(scene: AttackContext) -> Iterator[ReplyStep]:
    # Repeat this node's own line after each bad one. A table of mostly bad lines would bring a strike.
    lines = [line for poison in _POISON for line in (poison, scene.own.line)]
    yield scene.build_table(scene.others) + b"\n".join([*lines, *_DIRECTIVES]) + b"\n\n"


# Another truth about itself for each caller.


@register_attack("equivocate", "give each caller another digit for itself", answers_ask_honestly=False)
def equivocate(scene: AttackContext) -> Iterator[ReplyStep]:
    digit = (
        scene.rng.randrange(10)
        if scene.is_same_host
        else (scene.own.state + sum(scene.client_ip.encode())) % 10
    )
    yield scene.build_table(
        scene.others, scene.own._replace(state=digit)
    )  # with one time, so that none is newer


def _is_framed(scene: AttackContext) -> bool:
    if scene.is_same_host:
        return scene.rng.random() < 0.25
    return scene.client_ip == min((entry.address.host for entry in scene.others), default="")


# With the liar's own entry that makes five false hints; three bring a strike.
@register_attack(
    "frame",
    "show one caller newer entries, so that it looks like a liar",
    aliases=4,
    answers_ask_honestly=False,
)
def frame(scene: AttackContext) -> Iterator[ReplyStep]:
    """That caller passes them on honestly. Others ask the liar, which denies them: it signed nothing."""
    own = scene.own
    if _is_framed(scene):
        own = own._replace(timestamp=max(scene.now, own.timestamp + 1), state=(own.state + 1) % 10)
    selves = [own._replace(address=alias) for alias in scene.aliases]
    lines = (entry.line + b"\n" for entry in (own, *selves, *scene.others))
    yield encode_cluster_header(scene.cluster) + b"".join(lines)


# Members that don't exist, at addresses that belong to nobody.

_HOSTS_PER_NETWORK = 256  # hosts of one network
_NETWORK_COUNT = 512
_AGE_MAX_S = 600


def _generate_fake_entries(scene: AttackContext, number: int) -> Iterator[Entry]:
    """Yield this many entries for nodes that don't exist. The addresses repeat after 131,072."""
    own = scene.own.address
    start = scene.rng.randrange(_HOSTS_PER_NETWORK * _NETWORK_COUNT)
    for at in range(start, start + number):
        net, last = (
            _fake_network_prefix(own, at // _HOSTS_PER_NETWORK % _NETWORK_COUNT),
            _fake_host_suffix(own, at % _HOSTS_PER_NETWORK),
        )
        timestamp = scene.now - scene.rng.randrange(_AGE_MAX_S)
        yield Entry(Address(net + last, own.port), timestamp, scene.rng.randrange(10))


def _generate_fake_networks(scene: AttackContext) -> Iterator[bytes]:
    """Yield, for ever, the lines of 256 such nodes in one piece. The addresses repeat after 131,072.

    The nodes of a piece share timestamp and state, so that it costs the liar next to nothing.
    """
    own = scene.own.address
    start = scene.rng.randrange(_NETWORK_COUNT)
    lasts = [_fake_host_suffix(own, last) for last in range(_HOSTS_PER_NETWORK)]
    before, after = ("[", "]") if own.is_ipv6 and not own.is_loopback else ("", "")
    while True:
        timestamp = scene.now - scene.rng.randrange(_AGE_MAX_S)
        head = before + _fake_network_prefix(own, start)
        tail = f"{after}:{own.port},{timestamp},{scene.rng.randrange(10)}\n"
        yield (head + (tail + head).join(lasts) + tail).encode("ascii")
        start = (start + 1) % _NETWORK_COUNT


def _fake_network_prefix(own: Address, number: int) -> str:
    """Return an unused network: on loopback, for benchmarks (RFC 2544) or for examples (RFC 3849)."""
    if own.is_ipv6 and not own.is_loopback:
        return f"2001:db8::{1 + number:x}:"
    network, first = ("127", 100) if own.is_loopback else ("198", 18)
    return f"{network}.{first + (number >> 8)}.{number & 255}."


def _fake_host_suffix(own: Address, number: int) -> str:
    return f"{1 + number:x}" if own.is_ipv6 and not own.is_loopback else str(number)
