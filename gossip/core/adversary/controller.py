"""Adversarial mode: make this node a Byzantine member, to test or demonstrate the protocol's defences.

`AdversarialNode` consults `Adversary`, which passes the node's current knowledge to the active strategy. The
strategies are in `attacks.py`, which an honest node does not import.
"""

from collections.abc import Iterator, Mapping
from functools import partial
from hashlib import blake2b
from itertools import islice
from random import Random
from typing import TYPE_CHECKING

from gossip.core import events as ev
from gossip.core.bounded_dict import evict_oldest
from gossip.core.effects import Effect, Instant, ListenOnAliases, Output, ReplyStep
from gossip.core.membership.lifecycle import Membership
from gossip.core.membership.local_node import LocalNode
from gossip.core.settings import AdversarySettings, LiveSettings, Settings
from gossip.core.wire.address import Address, split_host_port
from gossip.core.wire.entry import Entry
from gossip.core.wire.messages import ASK, encode_ask
from gossip.core.wire.record import Record, sign_record
from gossip.core.wire.signing import SignatureScheme

if TYPE_CHECKING:
    from gossip.core.adversary.attacks import Attack, AttackContext

HARMLESS_STRATEGY = "garbage"  # Pygossip's own attack, which needs no permission
_MAX_UPDATE_LINES = 64  # per round; each line costs a signature
# The unprivileged ports.
_FIRST_PORT = 1024
_PORT_COUNT = 65_536 - 1024


def find_unmet_requirement(settings: Settings, strategy: str) -> str | None:
    """Return the configuration that `strategy` requires but `settings` lack, or None if it may run.

    The text completes the phrase "expected ...". Attacks are meant for experiments on one host: without
    `adversary.allow_remote`, only `HARMLESS_STRATEGY` may use an address other than loopback.
    """
    if strategy == HARMLESS_STRATEGY or settings.adversary.allow_remote:
        return None
    for key, address in (("listen", settings.node.listen), ("advertise", settings.node.advertise)):
        if address and not Address(split_host_port(address)[0].strip("[]"), 1).is_loopback:
            return f"a node.{key} on loopback for {strategy}, not {address}, or adversary.allow_remote = true"
    victim = settings.adversary.victim
    if strategy == "reflect" and not Address.parse(victim).is_loopback:
        return f"an adversary.victim on loopback, not {victim}, or adversary.allow_remote = true"
    return None


def load_attacks() -> Mapping[str, Attack]:
    """Return the attacks by the name of their strategy."""
    from gossip.core.adversary.attacks import STRATEGIES

    return STRATEGIES


def list_strategies(settings: AdversarySettings) -> Mapping[str, str]:
    """Return a one-line summary of each strategy by name, the configured strategy first."""
    attacks = load_attacks()
    return {name: attacks[name].summary for name in dict.fromkeys([settings.strategy, *attacks])}


class Adversary:
    """The attack that this node runs, if any, and the state that attacks need.

    Attributes:
        strategy: The name of the active attack, or None while the node is honest.
        aliases: Additional addresses on which the attack wants the node to listen.
    """

    def __init__(
        self,
        settings: LiveSettings,
        membership: Membership,
        local_node: LocalNode,
        signatures: SignatureScheme,
        rng: Random,
    ) -> None:
        self._settings = settings
        self._membership = membership
        self._local_node = local_node
        self._signatures = signatures
        self._rng = rng
        self.strategy: str | None = None
        self.aliases: tuple[Address, ...] = ()
        self._attack: Attack | None = None
        self._initial_entries: tuple[Entry, ...] = ()  # the table when the attack began
        self._others: list[Entry] = []
        self._records: list[Record] = []
        self._seen_records: dict[tuple[Address, bytes], Record] = {}  # the latest per member and key
        self._others_revision = -1  # the table revision that `_others` and `_records` were taken from
        if settings.current.adversary.on:
            self._activate(settings.current.adversary.strategy)

    def set_strategy(self, strategy: str | None) -> Output:
        """Switch to an attack, or back to honest behaviour if `strategy` is None.

        Return the event and, if the aliases changed, the effect that rebinds them. Raise ValueError for an
        unknown name. The caller must check `find_unmet_requirement` first.
        """
        if strategy is not None and strategy not in load_attacks():
            raise ValueError(f"no such strategy: {strategy}")
        if strategy == self.strategy:
            return Output()
        aliases = self.aliases
        self._activate(strategy)
        effects: list[Effect] = [ListenOnAliases(self.aliases)] if self.aliases != aliases else []
        return Output(effects, [ev.AdversarySet(strategy)])

    def build_reply(self, client_ip: str, request: bytes, now: Instant) -> Iterator[ReplyStep] | None:
        """Return the attack's reply to a request, or None if the node should reply honestly.

        Most attacks answer `#ask` honestly, so that peers keep the node as a member.
        """
        is_plain_probe = request in (ASK, encode_ask())
        if self._attack is None or (is_plain_probe and self._attack.answers_ask_honestly):
            return None
        return self._attack.build_reply(self._build_context(client_ip, request, now))

    def build_updates(self, now: Instant) -> bytes:
        """Return the lines that the attack broadcasts on all streams in this round, or b""."""
        if self._attack is None or self._attack.build_updates is None:
            return b""
        return self._attack.build_updates(self._build_context(client_ip="", request=b"", now=now))

    def eclipse_target(self) -> Address | None:
        """Return the member that an eclipse attack keeps a stream to, or None for any other strategy.

        This is `adversary.victim` if it is a member, and otherwise the lowest address, so that all attackers
        choose the same target.
        """
        members = self._membership.table.members
        if self._attack is None or not self._attack.is_eclipse or not members:
            return None
        victim = Address.parse(self._settings.current.adversary.victim)
        return victim if victim in members else min(members)

    @property
    def has_streams(self) -> bool:
        """Whether the node dials and accepts streams."""
        return self._attack is None or self._attack.has_streams

    def may_send(self, line: bytes) -> bool:
        """Return whether to broadcast a line. A mute attack sends only its own record."""
        is_mute = self._attack is not None and self._attack.is_mute
        return not is_mute or line == self._local_node.record.line

    def _activate(self, strategy: str | None) -> None:
        """Make `strategy` the active attack, remember the current table and choose aliases."""
        self.strategy = strategy
        self._attack = load_attacks()[strategy] if strategy is not None else None
        table = self._membership.table
        self._initial_entries = (
            table.local_record.entry,
            *(member.entry for member in table.members.values()),
        )
        self._seen_records = {}
        self.aliases = self._find_free_addresses(self._attack.aliases) if self._attack is not None else ()
        self._others_revision = -1

    def _find_free_addresses(self, count: int) -> tuple[Address, ...]:
        """Return `count` addresses on the following ports of this IP that no known node uses."""
        own = self._membership.table.local_record.address
        ports = (
            _FIRST_PORT + (own.port - _FIRST_PORT + step) % _PORT_COUNT for step in range(1, _PORT_COUNT)
        )
        free = (each for each in map(partial(Address, own.host), ports) if not self._membership.lookup(each))
        return tuple(islice(free, count))

    def _build_context(self, client_ip: str, request: bytes, now: Instant) -> AttackContext:
        """Collect the node's knowledge for an attack. Member lists are cached per table revision."""
        from gossip.core.adversary.attacks import AttackContext

        table = self._membership.table
        settings = self._settings.current
        if table.changes.revision != self._others_revision:
            others = [each for each in table.members.values() if each.entry.address not in self.aliases]
            self._others = [member.entry for member in others]
            self._records = [member.record for member in others if member.record is not None]
            self._seen_records |= {(record.address, record.key): record for record in self._records}
            evict_oldest(self._seen_records, 2 * settings.gossip.max_members)
            self._others_revision = table.changes.revision
        return AttackContext(
            own=table.local_record.entry,
            others=self._others,
            records=self._records,
            superseded_records=[
                record for record in self._seen_records.values() if record.line not in table.lines
            ],
            table=table.legacy.render(),
            initial_entries=self._initial_entries,
            dead=[each.entry for each in self._membership.tombstones if each.entry is not None],
            aliases=self.aliases,
            victim=Address.parse(settings.adversary.victim),
            cluster=settings.node.cluster,
            client_ip=client_ip,
            request=request,
            wall=now.wall,
            max_timestamp=int(now.wall + settings.gossip.max_clock_skew_s),
            max_update_lines=_MAX_UPDATE_LINES,
            own_record_line=table.local_record.line,
            forge=self._forge,
            rng=self._rng,
        )

    def _forge(self, entry: Entry, *, later_ms: int = 0, key: str = "") -> bytes:
        """Return a signed record line for any entry, with its incarnation advanced by `later_ms`.

        The line is signed with this node's key or, if `key` is given, with a key derived from that label.
        """
        cluster = self._settings.current.node.cluster
        secret = self._local_node.secret
        if key:
            secret = blake2b(key.encode("ascii"), key=secret, digest_size=32).digest()
        time_ms = 1000 * max(1, entry.timestamp) + later_ms
        return sign_record(
            entry.address, time_ms, entry.state, "", {}, cluster, secret, self._signatures
        ).line
