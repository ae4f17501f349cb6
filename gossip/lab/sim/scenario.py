"""The description of a run: the cluster, its network and clocks, its liars, and its faults.

The same `Scenario` always gives the same `RunResult`. Rounds count from the end of the warm-up, and durations
end in `_s` or `_rounds`. Scenarios can be read from TOML files, whose keys are the field names in this
module.
"""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Annotated, Any, Literal, cast

from msgspec import Struct, field
from msgspec.structs import replace

from gossip.common.config.files import ConfigPaths
from gossip.common.config.loader import ConfigError, flatten_tables, load_config
from gossip.common.config.setting_types import setting_types_of
from gossip.common.usage.arguments import print_warnings
from gossip.common.util import program
from gossip.common.util.formatting import abbreviate, format_choices, format_value
from gossip.common.util.text_file import UnreadableError
from gossip.common.util.toml_file import read_toml
from gossip.core.adversary.attacks import STRATEGIES
from gossip.core.settings import Range, Settings
from gossip.core.text import normalize_text, printable
from gossip.core.wire.address import Address, AddressError

_Share = Annotated[float, Range(0, 1)]
_Rounds = Annotated[float, Range(0, 1_000_000)]
NODES_MAX = 10_000


class Links(Struct, frozen=True):
    """The baseline behaviour of every link, before any fault is injected."""

    delay: Literal["uniform", "long_tail"] = "uniform"
    delay_low_s: Annotated[float, Range(0, 60)] = 0.0005
    delay_high_s: Annotated[float, Range(0, 60)] = 0.005
    loss: _Share = 0.0  # the share of connections that are reset at once
    truncated: _Share = 0.0  # the share of honest replies that a reset cuts short
    late_hello: _Share = 0.0  # the share of request lines that arrive too late, so the client gets a table
    one_way: _Share = 0.0  # the share of (client, peer) pairs that can never connect


class Clocks(Struct, frozen=True):
    """The maximum clock errors. Each node draws its own, in either direction."""

    offset_s: Annotated[float, Range(0, 1_000_000)] = 0.0  # of the wall clock
    drift: Annotated[float, Range(0, 0.1)] = 0.0  # of both clocks: 0.0001 is 8.6 s a day


class Fault(Struct, frozen=True, kw_only=True):
    """The base class of faults. `at_round` is when the fault begins."""

    at_round: _Rounds = 0.0


class TargetedFault(Fault, frozen=True, kw_only=True):
    """A fault that affects `count` random nodes, a random `share` of the nodes, or one `rack`."""

    count: Annotated[int, Range(0, NODES_MAX)] = 0
    share: _Share = 0.0
    rack: Annotated[int, Range(0, NODES_MAX)] = 0  # racks are numbered from 1


class Stop(TargetedFault, frozen=True, kw_only=True):
    """Nodes stop, one every `every_rounds`, and restart after `for_rounds` (0: never).

    After a "crash" a node refuses connections, a "silent" node does not respond at all, and "leave" is a
    graceful stop. With `keep`, a node restarts from its snapshot.
    """

    how: Literal["crash", "silent", "leave"] = "crash"
    every_rounds: _Rounds = 0.0
    for_rounds: _Rounds = 0.0
    keep: bool = True


class Partition(TargetedFault, frozen=True, kw_only=True):
    """The targets are partitioned from all other nodes. With `one_way`, they can still connect out."""

    for_rounds: _Rounds = 10.0
    one_way: bool = False


class Slow(TargetedFault, frozen=True, kw_only=True):
    """Everything that the targets send is delayed by a further `delay_s`."""

    for_rounds: _Rounds = 10.0
    delay_s: Annotated[float, Range(0, 600)] = 1.0


class Clog(TargetedFault, frozen=True, kw_only=True):
    """Each connection to or from a target is limited to `bytes_per_s`."""

    for_rounds: _Rounds = 10.0
    bytes_per_s: Annotated[int, Range(1, 1_000_000_000)] = 20_000


class Storm(Fault, frozen=True, kw_only=True):
    """Throughout the network, additional shares of connections fail and of tables are truncated."""

    for_rounds: _Rounds = 10.0
    loss: _Share = 0.5
    truncated: _Share = 0.0


class Freeze(TargetedFault, frozen=True, kw_only=True):
    """The targets pause for `for_s`, as under SIGSTOP. Their input and timers wait."""

    for_s: Annotated[float, Range(0, 86_400)] = 5.0


class ClockJump(TargetedFault, frozen=True, kw_only=True):
    """The targets' wall clocks jump forward by `jump_s`, or back if it is negative."""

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
    """A run in three phases: a warm-up, `rounds` with faults and attacks, and convergence without faults.

    Attributes:
        story: A one-line description for reports.
        start: Whether the nodes know each other from the start ("together") or must join ("joining").
        converge_rounds: The limit for the last phase; 0 derives it from the settings.
        news: How many state changes random honest nodes make in the second phase, one every
            `news_every_rounds`.
        liars: The share of nodes that run `attack`, spread evenly over the racks.
        victim: An address outside the cluster. The run counts connections to its IP.
        has_passes: Whether each node's certificate binds its name and role. Files cannot set this.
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
    has_passes: bool = False
    links: Links = field(default_factory=Links)
    clocks: Clocks = field(default_factory=Clocks)
    faults: tuple[Fault, ...] = ()
    settings: Settings = field(default_factory=Settings)

    @property
    def liar_count(self) -> int:
        """How many nodes lie. At least one is always honest."""
        return min(self.nodes - 1, round(self.liars * self.nodes))

    @property
    def rounds_to_converge(self) -> float:
        """The number of rounds after the last fault within which all nodes must agree.

        By default this allows for the longest back-off, and for every node to pull from every other node,
        including the liars' aliases.
        """
        if self.converge_rounds:
            return self.converge_rounds
        settings = self.settings
        waits_s = 1.25 * settings.blacklist.blacklist_max_s + settings.attention.candidate_retry_s
        members = self.nodes + self.liar_count * STRATEGIES[self.attack].aliases
        return 100 + 2 * members + waits_s / settings.gossip.interval_s


# Files. Errors are one line: file, key, the value found, the value expected.

_NOT_KEYS = frozenset({"links", "clocks", "faults", "settings", "has_passes"})  # at the top of a file


class ScenarioFile(Struct, frozen=True):
    """A parsed file: the scenario, and its settings by key as (origin for error messages, value)."""

    scenario: Scenario
    settings: Mapping[str, tuple[str, object]]


def list_shipped_scenarios() -> dict[str, Path]:
    """Return the files of the scenarios that come with gossipd, by name."""
    return program.list_shipped_directory("scenarios")


def find_scenario_file(name: str) -> Path:
    """Resolve a shipped scenario's name or a file path. Raise ConfigError if `name` is neither."""
    path = list_shipped_scenarios().get(name)
    if path is not None:
        return path
    if name.endswith(".toml") or "/" in name:
        return Path(name)
    names = ", ".join(list_shipped_scenarios())
    raise ConfigError(f"--scenario {abbreviate(name)}: unknown; expected a file or one of {names}")


def read_scenario_file(path: Path) -> ScenarioFile:
    """Read and validate a scenario file. Raise ConfigError at the first error."""
    origin = printable(path.name)
    try:
        table = read_toml(path, may_be_empty=False)
    except UnreadableError as error:
        raise ConfigError(f"{printable(str(path))}: {error}") from None
    faults = table.pop("fault", [])
    if not isinstance(faults, list):
        raise ConfigError(
            f"{origin}: fault = {format_value(faults)}: expected a list of tables, each [[fault]]"
        )
    links = _parse_fields(Links, _pop_section(table, "links", origin), f"{origin}: links.")
    clocks = _parse_fields(Clocks, _pop_section(table, "clocks", origin), f"{origin}: clocks.")
    settings = _pop_section(table, "settings", origin)
    read_faults = tuple(_parse_fault(each, f"{origin}: fault {at}") for at, each in enumerate(faults, 1))
    scenario = Scenario(
        **_parse_fields(Scenario, table, f"{origin}: "),
        links=Links(**links),
        clocks=Clocks(**clocks),
        faults=read_faults,
    )
    validate_scenario(scenario, origin)
    for at, fault in enumerate(read_faults, 1):  # only for files: --rounds may cut a run short
        if fault.at_round >= scenario.rounds:
            expected = f"expected less than rounds = {scenario.rounds:g}, when all faults end"
            raise ConfigError(f"{origin}: fault {at}: at_round = {fault.at_round:g}: {expected}")
    return ScenarioFile(scenario, flatten_tables(settings, f"{origin}: settings"))


def apply_settings(content: ScenarioFile, file: ConfigPaths, overrides: Sequence[str]) -> Scenario:
    """Return the scenario with settings from `file`, overridden by its own and then by `--set`."""
    given = {text.partition("=")[0].strip() for text in overrides}
    own = {key: value for key, value in content.settings.items() if key not in given}
    loaded = load_config(file, overrides, own)
    print_warnings(loaded.warnings)
    return replace(content.scenario, settings=loaded.settings)


def validate_scenario(scenario: Scenario, origin: str) -> None:
    """Check the constraints between fields. Raise ConfigError, prefixed with `origin`, on failure."""
    if scenario.links.delay_low_s > scenario.links.delay_high_s:
        low = scenario.links.delay_low_s
        high = scenario.links.delay_high_s
        raise ConfigError(f"{origin}: links.delay_low_s = {low}: expected at most delay_high_s = {high}")
    if scenario.racks > scenario.nodes:
        raise ConfigError(f"{origin}: racks = {scenario.racks}: expected at most nodes = {scenario.nodes}")
    try:
        Address.parse(scenario.victim)
    except AddressError as error:
        raise ConfigError(f"{origin}: victim = {format_value(scenario.victim)}: {error}") from None
    for at, fault in enumerate(scenario.faults, 1):
        if isinstance(fault, TargetedFault) and fault.rack > scenario.racks:
            expected = f"expected at most racks = {scenario.racks}"
            raise ConfigError(f"{origin}: fault {at}: rack = {fault.rack}: {expected}")


def parse_field(kind: Any, key: str, value: object, where: str) -> Any:
    """Validate a value for the field `key` of the class `kind`. Raise ConfigError, prefixed with `where`."""
    try:
        return setting_types_of(kind, exclude=_NOT_KEYS)[key].parse(value)
    except (TypeError, ValueError) as error:
        raise ConfigError(f"{where} = {format_value(value)}: {error}") from None


def _pop_section(table: dict[str, Any], name: str, origin: str) -> dict[str, Any]:
    """Remove and return a TOML section, or {} if absent. Raise ConfigError if it is not a table."""
    section = table.pop(name, {})
    if not isinstance(section, dict):
        raise ConfigError(f"{origin}: {name} = {format_value(section)}: expected a section, as [{name}]")
    return cast(dict[str, Any], section)


def _parse_fields(kind: Any, table: Mapping[str, object], where: str) -> dict[str, Any]:
    """Validate a TOML table as keyword arguments for `kind`. Raise ConfigError for a bad key or value."""
    known = setting_types_of(kind, exclude=_NOT_KEYS)
    for key in table:
        if key not in known:
            raise ConfigError(f"{where}{abbreviate(key)}: unknown; expected one of {', '.join(known)}")
    return {key: parse_field(kind, key, value, f"{where}{key}") for key, value in table.items()}


def _parse_fault(table: object, where: str) -> Fault:
    """Build the fault that a [[fault]] table describes, or raise ConfigError."""
    if not isinstance(table, dict):
        raise ConfigError(f"{where} = {format_value(table)}: expected a table, as [[fault]]")
    name = table.pop("kind", None)
    name = normalize_text(name).lower() if isinstance(name, str) else name
    if not isinstance(name, str) or name not in FAULTS:
        raise ConfigError(f"{where}: kind = {format_value(name or '')}: expected {format_choices(FAULTS)}")
    kind = FAULTS[name]
    fault = kind(**_parse_fields(kind, table, f"{where}: "))
    if (
        isinstance(fault, TargetedFault)
        and [fault.count > 0, fault.share > 0, fault.rack > 0].count(True) != 1
    ):
        raise ConfigError(
            f"{where}: kind = {format_value(name)}: expected one of count, share and rack above 0"
        )
    return fault
