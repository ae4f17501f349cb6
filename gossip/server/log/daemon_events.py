"""Events of the daemon: what happens in the process around the core.

They are declared like the core's events (`gossip/core/events.py`) but only go to the log; commands that watch
a node do not show them. Their docstrings are user documentation, printed by `gossipd events`. After adding an
event, describe each new field name in `event_docs.py` and run `make docs`.
"""

from typing import Literal

from msgspec import field

from gossip.core.events import Event
from gossip.core.wire.address import Address


class JoinUnresolved(
    Event, name="join_unresolved", module="membership", level="warning", repeats=("name", "reason")
):
    """A name in `node.join` could not be resolved; the node will retry."""

    name: str
    reason: str


class SettingsReloaded(Event, name="settings_reloaded", module="own"):
    """The settings were reloaded. Each change has its own event; some settings need a restart."""

    changed: tuple[str, ...]
    needs_restart: tuple[str, ...]


class ReloadRefused(Event, name="reload_refused", module="own", level="error", repeats=("reason",)):
    """The reloaded settings contain an error, so nothing was changed."""

    reason: str


class ConfigWarning(Event, name="config_warning", module="own", level="warning", repeats=("reason",)):
    """An option or a setting has a problem, such as an unset variable. Logged at start-up and on reload."""

    reason: str


class AddressOutdated(Event, name="address_outdated", module="listener", level="warning"):
    """The IP that this node chose has disappeared or does not lead to its seeds. It restarts at `address`."""

    address: Address


class ListenerStarted(Event, name="listener_started", module="listener"):
    """The node has started listening and gossiping."""

    listen: str
    trust: Literal["verify", "hearsay"]
    state: int
    timestamp: int
    gossipd_version: str  # many users have `version` in `log.fields`


class ListenerExhausted(
    Event, name="listener_exhausted", module="listener", level="warning", repeats=("reason",)
):
    """The process ran out of file descriptors or memory for clients; it closes the oldest connections."""

    reason: str


class AliasSkipped(
    Event, name="alias_skipped", module="listener", level="warning", repeats=("alias", "reason")
):
    """An adversary could not listen on one of its extra addresses."""

    alias: Address
    reason: str


class AddressChanged(Event, name="address_changed", module="store"):
    """This node had another address before its restart. It keeps its key and the rest of `node.data_dir`.

    If no node uses the former address now, this node announces that it has left that address.
    """

    former: Address


class OwnKeyGenerated(Event, name="own_key_made", module="store", level="warning"):
    """`node.data_dir` holds another node's data, as on a cloned disk, so this node generated its own key.

    A copy does not use the other node's drain, runtime tags, state, history or spool.
    """

    former: Address
    reason: str
    moved_to: str = ""


class ClusterChanged(Event, name="cluster_changed", module="store", level="warning"):
    """A former seed knows the saved members and the new seeds know none, so this node has changed clusters.

    It has forgotten those members and generated a new key. To merge the two clusters instead, use `join`.
    """

    seed: Address
    forgotten: int


class DrainResumed(Event, name="drain_resumed", module="store", level="warning"):
    """This host was drained before the node's restart, and stays out of service until `undrain`."""

    drained: str
    since: int


class ReadRefused(Event, name="read_refused", module="messages", level="warning", repeats=("sender",)):
    """The node `sender` sent a command with `--on`, and this node did not run it."""

    sender: Address
    reason: Literal["not_accepted", "bad_command"]


class SnapshotFailed(
    Event, name="snapshot_failed", module="store", level="error", repeats=("path", "reason")
):
    """The snapshot could not be saved. The node keeps retrying, and logs when the reason changes."""

    path: str
    reason: str


class SnapshotRecovered(Event, name="snapshot_recovered", module="store", repeats=("path",)):
    """The snapshot was saved again after a failure."""

    path: str


class HookStateDamaged(Event, name="hook_state_damaged", module="hooks", level="warning"):
    """The saved state of the hooks is unreadable, so they do not run for changes from before this start."""

    reason: str


class SnapshotDamaged(Event, name="snapshot_damaged", module="store", level="error"):
    """The snapshot could not be read at startup. The node renamed the file and started without it."""

    path: str
    moved_to: str = field(name="set_aside")
    reason: str


class ControlOpened(Event, name="control_opened", module="control"):
    """The control socket is open."""

    socket: str


class ControlUnavailable(Event, name="control_unavailable", module="control", level="warning"):
    """The control socket could not be opened at its default path; the node runs without one."""

    reason: str


class HttpOpened(Event, name="http_opened", module="http"):
    """The HTTP server for metrics and health is open."""

    listen: str


class DnsOpened(Event, name="dns_opened", module="dns"):
    """The DNS server is open, over UDP and TCP."""

    listen: str
    domain: str


class EventsDropped(Event, name="events_dropped", module="log", level="warning"):
    """A log destination was slow or failing, and `count` lines were lost. Logged whatever the log level.

    Only the destination that missed the lines receives this event. Its `id` begins with `*`, so that it
    leaves no gap in the line numbers at other destinations. If several nodes share the log, `node` is
    omitted. Lines that were lost at a stop are reported after the next start.
    """

    count: int


class ShippingFailed(
    Event, name="shipping_failed", module="log", level="warning", repeats=("sink", "reason")
):
    """A collector or a local file did not accept events. They wait in the spool, or in memory."""

    sink: str
    reason: str


class ShippingResumed(Event, name="shipping_resumed", module="log", repeats=("sink",)):
    """A collector or a local file accepts events again after a failure."""

    sink: str


class SpoolDropped(Event, name="spool_dropped", module="log", level="error"):
    """The spool was full or lost a file, and `count` events never reached a collector.

    This report waits in the spool too, and may be dropped in turn. So at the collector, read `dropped_total`.
    """

    sink: str
    count: int
    dropped_total: int


class SpoolDamaged(Event, name="spool_damaged", module="log", level="error"):
    """A spool file could not be used. It was renamed, and the other files are still shipped."""

    path: str
    moved_to: str = field(name="set_aside")
    reason: str


class EventRefused(Event, name="event_refused", module="log", level="error", repeats=("sink", "reason")):
    """A collector rejected one event on every attempt but accepted others. The event is saved in `path`.

    If the rejected event is itself a report about a collector, such as this one, it is saved but not logged.
    """

    sink: str
    reason: str
    ts_of_refused: str
    event_of_refused: str
    path: str


class BatchPartlyRefused(Event, name="batch_partly_refused", module="log", level="error"):
    """A collector discarded `count` events of a batch, without saying which. The batch is in `path`."""

    sink: str
    reason: str
    count: int
    path: str


class CollectorWarned(
    Event, name="collector_warned", module="log", level="warning", repeats=("sink", "reason")
):
    """An OTLP collector accepted a batch, and added a warning. A warning is logged once until it changes."""

    sink: str
    reason: str


class OffsetUnsaved(Event, name="offset_unsaved", module="log", level="warning", repeats=("sink", "reason")):
    """A collector's position in the spool could not be saved. After a restart it may get events twice."""

    sink: str
    reason: str


class OffsetDamaged(Event, name="offset_damaged", module="log", level="warning", repeats=("sink",)):
    """A collector's saved position could not be read, so the whole spool is sent to it again."""

    sink: str
    path: str


class GreenletCrashed(
    Event, name="greenlet_crashed", module="process", level="error", repeats=("traceback",)
):
    """A bug crashed a part of the node; the exit status will be 1."""

    greenlet: str
    traceback: str


class HubError(Event, name="hub_error", module="process", level="error", repeats=("traceback",)):
    """A bug caused an error in the event loop; the exit status will be 1."""

    context: str
    traceback: str


class KeyExposed(Event, name="key_exposed", module="process", level="warning"):
    """Every user of this host can read a key file. The command in `mend` makes the file private."""

    setting: str
    path: str
    remedy: str = field(name="mend")


class OpenToAll(Event, name="open_to_all", module="process", level="warning"):
    """Anybody who can reach this node at `address` can become a member. `mend` says how to secure it."""

    address: Address
    remedy: str = field(name="mend")


class ResourceExhaustionBegan(
    Event, name="shortage_began", module="process", level="warning", repeats=("resource",)
):
    """A system resource is temporarily exhausted. This is not a crash: the node retries by itself."""

    resource: str = field(name="lacking")


class ResourceExhaustionEnded(Event, name="shortage_ended", module="process", repeats=("resource",)):
    """The exhausted resource has been available again for ten seconds."""

    resource: str = field(name="lacking")


class ServiceManagerUnreachable(
    Event, name="manager_unreachable", module="process", level="warning", repeats=("reason",)
):
    """The service manager did not accept a message. Logged again when the reason changes."""

    socket: str
    reason: str


class ParentProgramExited(Event, name="program_gone", module="process", level="warning"):
    """The program that started this node has exited: with `--until-eof`, standard input was closed.

    The node exits too, without announcing that it leaves, so its peers detect it as dead.
    """


class ProcessPaused(Event, name="process_paused", module="process", level="warning"):
    """The process did not run for about `for_s` seconds: it was stopped or starved, or its host suspended.

    Pauses of five seconds or more are logged. `for_s` may include up to three idle seconds before the pause.
    Peers may have declared this node dead meanwhile.
    """

    for_s: float


class StartFailed(Event, name="start_failed", module="process", level="error"):
    """The process could not start, and exits. A node that already runs at this address is not affected."""

    reason: str


class NodeStopped(Event, name="node_stopped", module="process"):
    """The node has shut down."""

    round: int
    exit_status: int
