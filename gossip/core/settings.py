"""All settings with their bounds and defaults: one class for each section of the TOML file.

Attribute names are the released TOML keys, so renaming an attribute breaks users' files.
`gossip/common/config/reference.toml` documents each setting. To add one, declare it here and document it
there; `gossip/common/config/` parses and validates it from its declaration. Durations end in `_s` (seconds)
or `_rounds` (multiples of `gossip.interval_s`).
"""

import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from functools import lru_cache
from typing import Annotated, Any, Final, Literal, NamedTuple, get_args

from msgspec import Struct, field

# What discovery returns if no member is healthy: none, those that it is unsure of, or also failing ones.
FailOpen = bool | Literal["unsure"]


class Range(Struct, frozen=True):
    """The inclusive bounds of a numeric setting."""

    low: float
    high: float


class Restart(Struct, frozen=True):
    """Marks a setting that takes effect only at the next start. All others can change while a node runs.

    `instead` is the shell command that makes the same change immediately, if there is one.
    """

    instead: str = ""


class Reload(Struct, frozen=True):
    """Marks a setting that a reload applies, but that the command `set` refuses."""


class NodeSettings(Struct, frozen=True):
    """[node]: this node's addresses, name, initial state, seeds and data directory."""

    listen: Annotated[str, Restart()] = "127.0.0.1:5001"
    advertise: Annotated[str, Restart()] = ""
    name: str = ""
    state: Annotated[int, Range(0, 9), Restart("state DIGIT")] = 0
    join: tuple[str, ...] = ()
    cluster: Annotated[str, Restart()] = ""
    data_dir: Annotated[str, Restart()] = ""
    shutdown_s: Annotated[float, Range(0.1, 60)] = 5.0


TrustMode = Literal["verify", "hearsay"]


class GossipSettings(Struct, frozen=True):
    """[gossip]: the length of a round, the trust mode, and which nodes may become members."""

    interval_s: Annotated[float, Range(0.02, 3600)] = 3.0
    trust: TrustMode = "verify"
    max_clock_skew_s: Annotated[float, Range(0, 86_400)] = 60.0
    trust_advertised: bool = False
    allow: tuple[str, ...] = ()
    max_members: Annotated[int, Range(1, 100_000)] = 10_000
    max_members_per_ip: Annotated[int, Range(1, 100_000)] = 1000

    @property
    def tick_s(self) -> float:
        """The period of a node's upkeep, such as expiry and retries: a round, but at most 3 seconds.

        Deadlines in seconds rely on that work. For example, a restarted seed waits 30 seconds for its peers
        to retry it, and then serves an empty member list. So long rounds must not slow the retries down.
        """
        return min(self.interval_s, 3.0)


class AttentionSettings(Struct, frozen=True):
    """[attention]: the rate of probes (called checks here), their back-off, and the probe queue's limits."""

    checks_per_round: Annotated[int, Range(1, 1_000)] = 4
    checks_per_round_joining: Annotated[int, Range(1, 1_000)] = 32
    joining_rounds: Annotated[int, Range(0, 10_000)] = 40
    cooldown_rounds: Annotated[float, Range(0, 1_000)] = 1.0
    jitter_rounds: Annotated[float, Range(0, 10)] = 0.25
    recheck_rounds: Annotated[float, Range(0, 100)] = 0.5
    candidate_retry_s: Annotated[float, Range(0, 86_400)] = 3600.0
    queue_max: Annotated[int, Range(1, 1_000_000)] = 8192
    queue_max_per_source: Annotated[int, Range(1, 1_000_000)] = 2048
    max_open_pulls: Annotated[int, Range(1, 10_000)] = 64
    distrust_s: Annotated[float, Range(0, 86_400)] = 600.0


class BlacklistSettings(Struct, frozen=True):
    """[blacklist]: when a member becomes a tombstone, and how long tombstones are retried and kept."""

    failures_to_blacklist: Annotated[int, Range(1, 100)] = 5
    strikes_to_blacklist: Annotated[int, Range(1, 100)] = 3
    strike_decay_s: Annotated[float, Range(1, 604_800)] = 600.0
    blacklist_base_s: Annotated[float, Range(0.05, 86_400)] = 10.0
    blacklist_max_s: Annotated[float, Range(0.05, 604_800)] = 600.0
    forget_after_s: Annotated[float, Range(1, 31_536_000)] = 86_400.0


class PullSettings(Struct, frozen=True):
    """[pull]: timeouts and size limits for reading a peer's reply."""

    pull_timeout_s: Annotated[float, Range(0.05, 60)] = 5.0
    quiet_s: Annotated[float, Range(0.01, 60)] = 0.5
    max_bytes: Annotated[int, Range(1024, 64 * 1024 * 1024)] = 1024 * 1024
    max_lines: Annotated[int, Range(1, 1_000_000)] = 20_000
    max_new_lines: Annotated[int, Range(1, 1_000_000)] = 256
    max_line_bytes: Annotated[int, Range(64, 4096)] = 128


class StreamSettings(Struct, frozen=True):
    """[streams]: the number of long-lived streams, their heartbeat timeout and their flow limits."""

    dialled: Annotated[int, Range(0, 32)] = 4
    accepted_max: Annotated[int, Range(0, 1000)] = 64
    renew_s: Annotated[float, Range(1, 86_400)] = 60.0
    silent_s: Annotated[float, Range(0.2, 600)] = 2.5
    queue_max_bytes: Annotated[int, Range(4096, 64 * 1024 * 1024)] = 256 * 1024
    read_bytes_a_second: Annotated[int, Range(4096, 64 * 1024 * 1024)] = 256 * 1024


class SuspicionSettings(Struct, frozen=True):
    """[suspicion]: the failure detector's base timeouts."""

    first_answer_s: Annotated[float, Range(0.05, 60)] = 0.5
    refused_s: Annotated[float, Range(0, 600)] = 2.0
    silent_s: Annotated[float, Range(0.1, 3600)] = 5.0


class ListenerSettings(Struct, frozen=True):
    """[listener]: limits for inbound connections on the gossip port."""

    backlog: Annotated[int, Range(1, 65_535), Restart()] = 1024
    answer_timeout_s: Annotated[float, Range(0.05, 300)] = 10.0
    max_callers: Annotated[int, Range(1, 100_000)] = 16_384
    send_buffer_bytes: Annotated[int, Range(0, 16 * 1024 * 1024)] = 32_768
    render_min_s: Annotated[float, Range(0, 60)] = 0.1


class TlsSettings(Struct, frozen=True):
    """[tls]: encryption and authentication, by a cluster secret or by certificates."""

    secret: Annotated[tuple[str, ...], Restart()] = ()
    mode: Annotated[Literal["off", "prefer", "require"], Restart()] = "off"
    cert: Annotated[str, Restart()] = ""
    key: Annotated[str, Restart()] = ""
    ca: Annotated[str, Restart()] = ""
    crl: Annotated[str, Restart()] = ""
    handshake_timeout_s: Annotated[float, Range(0.1, 60), Restart()] = 3.0
    hello_wait_s: Annotated[float, Range(0.01, 10), Restart()] = 0.2
    plain_again_s: Annotated[float, Range(0, 86_400), Restart()] = 60.0


class AdversarySettings(Struct, frozen=True):
    """[adversary]: make this node misbehave on purpose, to test other nodes."""

    strategy: str = "garbage"
    on: Annotated[bool, Restart("adversary on|off")] = False
    allow_remote: bool = False
    victim: str = "127.0.0.1:9"


class ExplainSettings(Struct, frozen=True):
    """[explain]: how many history entries are kept per member."""

    history: Annotated[int, Range(0, 1000)] = 12


class ShellSettings(Struct, frozen=True):
    """[shell]: the interactive shell's history file, key bindings and completion."""

    history: Annotated[str, Restart()] = "~/.gossipd_history"
    keys: Annotated[Literal["inputrc", "emacs", "vi"], Restart()] = "inputrc"
    complete_while_typing: Annotated[bool, Restart()] = True


class ControlSettings(Struct, frozen=True):
    """[control]: the Unix control socket."""

    socket: Annotated[str, Restart()] = "auto"
    max_clients: Annotated[int, Range(1, 1000)] = 1000
    timeout_s: Annotated[float, Range(0.1, 600)] = 10.0


class HttpSettings(Struct, frozen=True):
    """[http]: the HTTP server for metrics, health, members and the web UI."""

    listen: Annotated[str, Restart()] = ""
    names: tuple[str, ...] = ()
    datacenter: str = "dc1"
    max_callers: Annotated[int, Range(1, 1000), Restart()] = 16
    timeout_s: Annotated[float, Range(0.1, 600), Restart()] = 5.0


class DnsSettings(Struct, frozen=True):
    """[dns]: the DNS server for service discovery."""

    listen: Annotated[str, Restart()] = ""
    domain: Annotated[str, Restart()] = "gossip"
    max_addresses: Annotated[int, Range(0, 10_000)] = 0
    ttl_s: Annotated[int, Range(0, 86_400)] = 0


class HealthSettings(Struct, frozen=True):
    """[health]: how the health checks in [checks] are run and applied."""

    every_s: Annotated[float, Range(0.5, 3600)] = 10.0
    timeout_s: Annotated[float, Range(0.1, 600)] = 5.0
    keep_ill: bool = False
    fail_open: FailOpen = "unsure"
    startup_s: Annotated[float, Range(0, 3600)] = 60.0


# [checks] as it was given: by name, a string or a table with some keys of `CheckSettings`.
CheckDefinitions = Mapping[str, str | Mapping[str, Any]]


class CheckSettings(Struct, frozen=True):
    """[checks.NAME]: one health check, as `resolve_checks` returns it. The attributes are the table's keys.

    `affects` is as in `FailingCheck`. `failures` and `successes` are the numbers of consecutive results that
    change the check's status. A check with `sets_tags` is a *role check*, which says nothing about health.
    """

    run: str
    every_s: Annotated[float, Range(0.5, 3600)]
    timeout_s: Annotated[float, Range(0.1, 600)]
    affects: tuple[str, ...] | None = None
    failures: Annotated[int, Range(1, 100)] = 2
    successes: Annotated[int, Range(1, 100)] = 1
    warn_exit: Annotated[int, Range(0, 255)] = 0
    sets_tags: Mapping[str, str] = field(default_factory=dict)


class HookSettings(Struct, frozen=True):
    """[hooks]: programs that run on membership events, user events and queries."""

    run: Annotated[tuple[str, ...], Reload()] = ()
    accept_from: tuple[str, ...] = ()
    timeout_s: Annotated[float, Range(0.1, 86_400)] = 30.0
    queue_max: Annotated[int, Range(1, 100_000)] = 1000


class NotifySettings(Struct, frozen=True):
    """[notify]: the receivers of alerts."""

    urls: tuple[str, ...] = ()
    left_after_s: Annotated[float, Range(0, 604_800)] = 600.0
    problems: bool = True


class LogSettings(Struct, frozen=True):
    """[log]: levels, repeat suppression, file rotation and shipping to collectors."""

    file: Annotated[str, Restart()] = ""
    format: Annotated[Literal["json", "console"], Restart()] = "json"
    fields: Mapping[str, str] = field(default_factory=dict)
    level: Literal["debug", "info", "warning", "error"] = "info"
    levels: tuple[str, ...] = ()
    leave_out: tuple[str, ...] = ()
    repeat_window_s: Annotated[float, Range(0, 3600)] = 10.0
    repeat_burst: Annotated[int, Range(1, 1000)] = 5
    repeat_max_keys: Annotated[int, Range(1, 100_000)] = 256
    buffer_max_events: Annotated[int, Range(16, 1_000_000), Restart()] = 10_000
    sinks: Annotated[tuple[str, ...], Reload()] = ()
    rotate_max_bytes: Annotated[int, Range(4096, 100_000_000_000), Restart()] = 64 * 1024 * 1024
    rotate_max_age_s: Annotated[float, Range(0, 31_536_000), Restart()] = 0.0
    rotate_keep: Annotated[int, Range(1, 1000), Restart()] = 5
    spool_dir: Annotated[str, Restart()] = ""
    spool_max_bytes: Annotated[int, Range(1024 * 1024, 100_000_000_000), Restart()] = 256 * 1024 * 1024
    batch_max_events: Annotated[int, Range(1, 100_000), Restart()] = 1000
    batch_max_bytes: Annotated[int, Range(4096, 64 * 1024 * 1024), Restart()] = 1024 * 1024
    batch_wait_s: Annotated[float, Range(0.01, 60), Restart()] = 1.0
    ship_timeout_s: Annotated[float, Range(0.1, 600), Restart()] = 10.0
    retry_base_s: Annotated[float, Range(0.01, 60), Restart()] = 0.5
    retry_max_s: Annotated[float, Range(0.05, 3600), Restart()] = 30.0


class Settings(Struct, frozen=True):
    """All sections; each attribute is a table of the TOML file."""

    node: NodeSettings = field(default_factory=NodeSettings)
    tags: Mapping[str, str] = field(default_factory=dict)
    gossip: GossipSettings = field(default_factory=GossipSettings)
    attention: AttentionSettings = field(default_factory=AttentionSettings)
    blacklist: BlacklistSettings = field(default_factory=BlacklistSettings)
    pull: PullSettings = field(default_factory=PullSettings)
    streams: StreamSettings = field(default_factory=StreamSettings)
    suspicion: SuspicionSettings = field(default_factory=SuspicionSettings)
    listener: ListenerSettings = field(default_factory=ListenerSettings)
    tls: TlsSettings = field(default_factory=TlsSettings)
    explain: ExplainSettings = field(default_factory=ExplainSettings)
    shell: ShellSettings = field(default_factory=ShellSettings)
    control: ControlSettings = field(default_factory=ControlSettings)
    http: HttpSettings = field(default_factory=HttpSettings)
    dns: DnsSettings = field(default_factory=DnsSettings)
    services: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)  # keys of `SERVICE_KEYS`
    checks: CheckDefinitions = field(default_factory=dict)
    health: HealthSettings = field(default_factory=HealthSettings)
    hooks: HookSettings = field(default_factory=HookSettings)
    notify: NotifySettings = field(default_factory=NotifySettings)
    log: LogSettings = field(default_factory=LogSettings)
    adversary: AdversarySettings = field(default_factory=AdversarySettings)  # last: for testing only


class LiveSettings(Struct):
    """The mutable holder of a running node's settings. All components share it, so all see a reload."""

    current: Settings


OPEN_TABLES = ("tags", "checks", "services")  # the user chooses their keys; "" removes an entry
# A failure must last for 15 s, because `follow` retries by itself, as while a server is restarting.
_FOLLOW_DEFAULTS: dict[str, Any] = {"affects": (), "every_s": 5.0, "failures": 4}
_NAGIOS_PLUGIN: Final = r"(?:[^|&;\n]* )?(?:[^|&;\s=]*/)?nagios/plugins/\w[^|&;\n]*"
WARNING_SUFFIX: Final = ":warning"  # a check's warning is announced as an advisory check with such a name


def resolve_checks(checks: CheckDefinitions, health: HealthSettings) -> dict[str, CheckSettings]:
    """Return all checks by name, with defaults filled in. A string is short for `{run = STRING}`."""
    resolved = {}
    for name, check in checks.items():
        table = as_check_table(check)
        defaults: dict[str, Any] = {"every_s": health.every_s, "timeout_s": health.timeout_s}
        if is_follow_check(table):
            defaults |= _FOLLOW_DEFAULTS
        elif not table.get("sets_tags") and _runs_nagios_plugin(table["run"]):
            defaults["warn_exit"] = 1
        resolved[name] = CheckSettings(**defaults | table)
    return resolved


@lru_cache(maxsize=4096)  # while any check fails, the node resolves all of them at each result
def _runs_nagios_plugin(run: str) -> bool:
    """Return whether an argument of an `exec:` check names a plugin, as also behind `sudo` or `timeout`.

    A script of several commands does not count. In `PLUGIN | grep -q OK`, status 1 is grep's failure.
    """
    kind, _, command = run.partition(":")
    if kind.lower() != "exec":
        return False
    return any(re.fullmatch(_NAGIOS_PLUGIN, argument.strip()) for argument in shlex.split(command))


def resolve_health_checks(checks: CheckDefinitions, health: HealthSettings) -> dict[str, CheckSettings]:
    """Return what `resolve_checks` does, without the role checks."""
    return {name: check for name, check in resolve_checks(checks, health).items() if not check.sets_tags}


def list_role_tags(checks: CheckDefinitions) -> list[tuple[str, str]]:
    """Return the tags that role checks can set. The longest come last, so a `dict` is the worst case."""
    tags = [tag for each in checks.values() for tag in as_check_table(each).get("sets_tags", {}).items()]
    return sorted(tags, key=lambda tag: len(tag[1]))


def list_declared_tags(settings: Settings) -> list[tuple[str, str]]:
    """Return the tags that the settings can give the node: those in [tags], and those of role checks."""
    return [*settings.tags.items(), *list_role_tags(settings.checks)]


def is_follow_check(table: Mapping[str, Any]) -> bool:
    """Return whether a table of [checks] watches the reports of a `gossipd follow`."""
    return str(table.get("run", "")).lower().startswith("follow:")


def as_check_table(check: str | Mapping[str, Any]) -> dict[str, Any]:
    """Return an entry of [checks] as a table with only the keys that were given."""
    return {"run": check} if isinstance(check, str) else dict(check)


class SettingDifference(NamedTuple):
    """A changed setting: its key (`section.name`), and its old and new values."""

    setting: str
    previous: object
    value: object


def diff_settings(previous: Settings, settings: Settings) -> Iterator[SettingDifference]:
    """Yield each setting that differs: those of `OPEN_TABLES` first, then the rest in declaration order."""
    for table in OPEN_TABLES:
        old_table = getattr(previous, table)
        new_table = getattr(settings, table)
        for name in sorted(old_table.keys() | new_table.keys()):
            before = old_table.get(name, "")
            after = new_table.get(name, "")
            if before != after:
                yield SettingDifference(f"{table}.{name}", before, after)
    for section in Settings.__struct_fields__:
        if section in OPEN_TABLES:
            continue
        before = getattr(previous, section)
        after = getattr(settings, section)
        for name in before.__struct_fields__ if before != after else ():
            old = getattr(before, name)
            new = getattr(after, name)
            if old != new:
                yield SettingDifference(f"{section}.{name}", old, new)


Level = Literal["debug", "info", "warning", "error"]
Module = Literal[
    "pull",
    "streams",
    "membership",
    "hints",
    "blacklist",
    "own",
    "messages",
    "listener",
    "tls",
    "store",
    "control",
    "http",
    "dns",
    "hooks",
    "notify",
    "log",
    "process",
]
LEVELS: Final[tuple[Level, ...]] = get_args(Level)  # the least important first
MODULES: Final[tuple[Module, ...]] = get_args(Module)


def parse_log_levels(level: str, levels: Sequence[str]) -> dict[Module, Level]:
    """Return each module's log level: `level`, unless overridden by a `MODULE=LEVEL` item in `levels`.

    Raises ValueError for an unknown module or level.
    """
    return dict.fromkeys(MODULES, _require_choice("level", level, LEVELS)) | dict(
        map(parse_module_level, levels)
    )


def parse_module_level(text: str) -> tuple[Module, Level]:
    """Parse `MODULE=LEVEL`; raise ValueError if it is malformed or either part is unknown."""
    module, equals, level = text.partition("=")
    if not equals:
        raise ValueError("expected MODULE=LEVEL, such as pull=warning")
    return _require_choice("module", module, MODULES), _require_choice("level", level, LEVELS)


def _require_choice[Choice: str](what: str, text: str, choices: Sequence[Choice]) -> Choice:
    """Return the choice equal to `text`; if there is none, raise ValueError about an unknown `what`."""
    for choice in choices:
        if choice == text:
            return choice
    raise ValueError(f"unknown {what}, expected one of {', '.join(choices)}")
