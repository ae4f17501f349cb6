"""Describes a run: the cluster, its network and clocks, its liars, and its faults.

The same Scenario always gives the same Result. Rounds count from the end of the warm-up. Durations end in
`_s` (seconds) or `_rounds`. Scenarios can come from TOML files.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Annotated, Any, Literal, cast

from msgspec import Struct, field
from msgspec.structs import replace

from gossip.config.loader import ConfigError, flat, load_settings
from gossip.config.setting_types import types_of
from gossip.core.adversary.attacks import STRATEGIES
from gossip.core.settings import Range, Settings
from gossip.core.text import clean, printable
from gossip.core.wire.address import Address, AddressError
from gossip.util import program
from gossip.util.formatting import any_of, cut, shown
from gossip.util.text_file import Unreadable
from gossip.util.toml_file import read_toml

_Share = Annotated[float, Range(0, 1)]
_Rounds = Annotated[float, Range(0, 1_000_000)]
NODES_MAX = 10_000


class Links(Struct, frozen=True):
    """The network between any two nodes while no fault makes it worse."""

    delay: Literal["uniform", "long_tail"] = "uniform"
    delay_low_s: Annotated[float, Range(0, 60)] = 0.0005
    delay_high_s: Annotated[float, Range(0, 60)] = 0.005
    loss: _Share = 0.0  # of connections; they are reset at once
    truncated: _Share = 0.0  # of honest tables; a reset cuts them somewhere
    late_hello: _Share = 0.0  # of callers that speak first: their line comes too late, and they get a table
    one_way: _Share = 0.0  # of ordered pairs; in the whole run the first can't call the second


class Clocks(Struct, frozen=True):
    """How wrong the clocks are. Each node's is off by up to this much, either way."""

    offset_s: Annotated[float, Range(0, 1_000_000)] = 0.0  # of the wall clock
    drift: Annotated[float, Range(0, 0.1)] = 0.0  # of both clocks: 0.0001 is 8.6 s a day


class Fault(Struct, frozen=True, kw_only=True):
    at_round: _Rounds = 0.0


class Chosen(Fault, frozen=True, kw_only=True):
    """A fault that hits a number or a share of the nodes, chosen at random, or a whole rack."""

    count: Annotated[int, Range(0, NODES_MAX)] = 0
    share: _Share = 0.0
    rack: Annotated[int, Range(0, NODES_MAX)] = 0  # racks are numbered from 1


class Stop(Chosen, frozen=True, kw_only=True):
    """Nodes stop, one every `every_rounds`, and come back after `for_rounds`; with 0 they never do.

    After a "crash" a node refuses connections, a "silent" one swallows them, and one that does "leave" says
    so first. With `keep` it comes back with its data folder.
    """

    how: Literal["crash", "silent", "leave"] = "crash"
    every_rounds: _Rounds = 0.0
    for_rounds: _Rounds = 0.0
    keep: bool = True


class Partition(Chosen, frozen=True, kw_only=True):
    """These nodes are cut off from all others. With `one_way` they can still call others."""

    for_rounds: _Rounds = 10.0
    one_way: bool = False


class Slow(Chosen, frozen=True, kw_only=True):
    """Everything that these nodes send takes `delay_s` longer."""

    for_rounds: _Rounds = 10.0
    delay_s: Annotated[float, Range(0, 600)] = 1.0


class Clog(Chosen, frozen=True, kw_only=True):
    """Connections to and from these nodes carry only `bytes_per_s` each."""

    for_rounds: _Rounds = 10.0
    bytes_per_s: Annotated[int, Range(1, 1_000_000_000)] = 20_000


class Storm(Fault, frozen=True, kw_only=True):
    """In the whole network, more connections fail and more tables are cut."""

    for_rounds: _Rounds = 10.0
    loss: _Share = 0.5
    truncated: _Share = 0.0


class Freeze(Chosen, frozen=True, kw_only=True):
    """These nodes stand still for `for_s`: whatever reaches them waits."""

    for_s: Annotated[float, Range(0, 86_400)] = 5.0


class ClockJump(Chosen, frozen=True, kw_only=True):
    """The wall clocks of these nodes jump forward, or back if `jump_s` is negative."""

    jump_s: Annotated[float, Range(-1_000_000, 1_000_000)] = 3600.0


class Newcomers(Fault, frozen=True, kw_only=True):
    """New nodes join, one every `every_rounds`."""

    count: Annotated[int, Range(1, NODES_MAX)] = 1
    every_rounds: _Rounds = 0.0


# By the `kind` of a [[fault]] table in a scenario file.
FAULTS: dict[str, type[Fault]] = {
    "stop": Stop,
    "partition": Partition,
    "slow": Slow,
    "clog": Clog,
    "storm": Storm,
    "freeze": Freeze,
    "clock_jump": ClockJump,
    "newcomers": Newcomers,
}


class Scenario(Struct, frozen=True):
    """A run has three phases: a warm-up, `rounds` with faults, and then, without faults, convergence.

    In the second phase `news` random honest nodes change their states, one every `news_every_rounds`. `liars`
    is a share of the nodes, spread evenly over the racks. `victim` is an address outside the cluster; the run
    counts the pulls of its IP. `converge_rounds` limits the last phase; with 0 the limit follows from the
    settings.
    """

    story: str = ""
    nodes: Annotated[int, Range(2, NODES_MAX)] = 100
    racks: Annotated[int, Range(1, NODES_MAX)] = 1
    start: Literal["together", "joining"] = "together"
    warm_up_rounds: _Rounds = 3.0
    rounds: _Rounds = 30.0
    converge_rounds: _Rounds = 0.0
    news: Annotated[int, Range(0, 1_000_000)] = 5
    news_every_rounds: _Rounds = 1.0
    liars: _Share = 0.0
    attack: str = "garbage"
    victim: str = "203.0.113.1:80"
    seed: Annotated[int, Range(0, 2**63 - 1)] = 1
    links: Links = field(default_factory=Links)
    clocks: Clocks = field(default_factory=Clocks)
    faults: tuple[Fault, ...] = ()
    settings: Settings = field(default_factory=Settings)

    @property
    def liars_count(self) -> int:
        """How many nodes lie. At least one is always honest."""
        return min(self.nodes - 1, round(self.liars * self.nodes))

    @property
    def rounds_to_converge(self) -> float:
        """How many rounds after the last fault all nodes must agree.

        By then the longest back-off has passed, and every node had the time to pull from every other, the
        liars' aliases included.
        """
        if self.converge_rounds:
            return self.converge_rounds
        settings = self.settings
        waits_s = 1.25 * settings.blacklist.blacklist_max_s + settings.attention.candidate_retry_s
        members = self.nodes + self.liars_count * STRATEGIES[self.attack].aliases
        return 100 + 2 * members + waits_s / settings.gossip.interval_s


# Files. Errors are one line: file, key, the value found, the value expected.

_TABLES = frozenset({"links", "clocks", "faults", "settings"})


class ScenarioFile(Struct, frozen=True):
    """The content of a file: the scenario, and settings by key, each with its origin for error messages."""

    scenario: Scenario
    settings: Mapping[str, tuple[str, object]]


def shipped() -> dict[str, Path]:
    return program.shipped("scenarios")


def find(name: str) -> Path:
    """Return the file for the name of a shipped scenario or for a path; raise ConfigError if unknown."""
    path = shipped().get(name)
    if path is not None:
        return path
    if name.endswith(".toml") or "/" in name:
        return Path(name)
    raise ConfigError(f"--scenario {cut(name)}: unknown; expected a file or one of {', '.join(shipped())}")


def read(path: Path) -> ScenarioFile:
    """Read a scenario file; raise ConfigError at the first mistake."""
    origin = printable(path.name)
    try:
        table = read_toml(path, may_be_empty=False)
    except Unreadable as error:
        raise ConfigError(f"{printable(str(path))}: {error}") from None
    faults = table.pop("fault", [])
    if not isinstance(faults, list):
        raise ConfigError(f"{origin}: fault = {shown(faults)}: expected a list of tables, each [[fault]]")
    links = _fields(Links, _section(table, "links", origin), f"{origin}: links.")
    clocks = _fields(Clocks, _section(table, "clocks", origin), f"{origin}: clocks.")
    settings = _section(table, "settings", origin)
    read_faults = tuple(_fault(each, f"{origin}: fault {at}") for at, each in enumerate(faults, 1))
    scenario = Scenario(
        **_fields(Scenario, table, f"{origin}: "),
        links=Links(**links),
        clocks=Clocks(**clocks),
        faults=read_faults,
    )
    check(scenario, origin)
    for at, fault in enumerate(read_faults, 1):  # but a run may be made shorter by --rounds
        if fault.at_round >= scenario.rounds:
            expected = f"expected less than rounds = {scenario.rounds:g}, when all faults end"
            raise ConfigError(f"{origin}: fault {at}: at_round = {fault.at_round:g}: {expected}")
    return ScenarioFile(scenario, flat(settings, f"{origin}: settings"))


def with_settings(content: ScenarioFile, file: str | None, sets: Sequence[str]) -> Scenario:
    """Return the scenario with its settings. Its own replace those of the file, and `--set` replaces both."""
    given = {text.partition("=")[0].strip() for text in sets}
    own = {key: value for key, value in content.settings.items() if key not in given}
    return replace(content.scenario, settings=load_settings(file, sets, own))


def check(scenario: Scenario, origin: str) -> None:
    if scenario.links.delay_low_s > scenario.links.delay_high_s:
        low, high = scenario.links.delay_low_s, scenario.links.delay_high_s
        raise ConfigError(f"{origin}: links.delay_low_s = {low}: expected at most delay_high_s = {high}")
    if scenario.racks > scenario.nodes:
        raise ConfigError(f"{origin}: racks = {scenario.racks}: expected at most nodes = {scenario.nodes}")
    try:
        Address.parse(scenario.victim)
    except AddressError as error:
        raise ConfigError(f"{origin}: victim = {shown(scenario.victim)}: {error}") from None
    for at, fault in enumerate(scenario.faults, 1):
        if isinstance(fault, Chosen) and fault.rack > scenario.racks:
            expected = f"expected at most racks = {scenario.racks}"
            raise ConfigError(f"{origin}: fault {at}: rack = {fault.rack}: {expected}")


def value_of(kind: Any, key: str, value: object, where: str) -> Any:
    """Read one value; raise ConfigError that says what was expected."""
    try:
        return types_of(kind, but=_TABLES)[key].read(value)
    except (TypeError, ValueError) as error:
        raise ConfigError(f"{where} = {shown(value)}: {error}") from None


def _section(table: dict[str, Any], name: str, origin: str) -> dict[str, Any]:
    section = table.pop(name, {})
    if not isinstance(section, dict):
        raise ConfigError(f"{origin}: {name} = {shown(section)}: expected a section, as [{name}]")
    return cast(dict[str, Any], section)


def _fields(kind: Any, table: Mapping[str, object], where: str) -> dict[str, Any]:
    known = types_of(kind, but=_TABLES)
    for key in table:
        if key not in known:
            raise ConfigError(f"{where}{cut(key)}: unknown; expected one of {', '.join(known)}")
    return {key: value_of(kind, key, value, f"{where}{key}") for key, value in table.items()}


def _fault(table: object, where: str) -> Fault:
    if not isinstance(table, dict):
        raise ConfigError(f"{where} = {shown(table)}: expected a table, as [[fault]]")
    name = table.pop("kind", None)
    name = clean(name).lower() if isinstance(name, str) else name
    if not isinstance(name, str) or name not in FAULTS:
        raise ConfigError(f"{where}: kind = {shown(name or '')}: expected {any_of(FAULTS)}")
    kind = FAULTS[name]
    fault = kind(**_fields(kind, table, f"{where}: "))
    if isinstance(fault, Chosen) and [fault.count > 0, fault.share > 0, fault.rack > 0].count(True) != 1:
        raise ConfigError(f"{where}: kind = {shown(name)}: expected one of count, share and rack above 0")
    return fault
