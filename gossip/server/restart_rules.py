"""Decide which changes of the settings must wait for a restart.

These are the settings marked `Restart`, with the exceptions that depend on other settings.
"""

from gossip.common.config.loader import find_setting_type, find_sink_conflicts, with_values
from gossip.common.config.sinks import has_log_file, needs_spool
from gossip.core.settings import SettingDifference, Settings, diff_settings
from gossip.core.views.models import NodeStatus

_COLLECTOR_SETTINGS = (
    "log.spool_dir",
    "log.spool_max_bytes",
    "log.batch_max_events",
    "log.batch_max_bytes",
    "log.batch_wait_s",
    "log.ship_timeout_s",
    "log.retry_base_s",
    "log.retry_max_s",
)
_ROTATION_SETTINGS = ("log.rotate_max_bytes", "log.rotate_max_age_s", "log.rotate_keep")


def find_applicable(current: Settings, wanted: Settings) -> Settings:
    """Return the `wanted` settings, but with the `current` value of each one that needs a restart."""
    changes = diff_settings(current, wanted)
    waiting = [(each.setting, each.previous) for each in changes if _needs_restart(each, current, wanted)]
    settings = with_values(wanted, waiting)
    if settings.log.sinks == current.log.sinks:
        return settings
    # A new `log.file` takes over from a sink or from standard output, but only at the restart.
    awaits_log_file = wanted.log.file and not current.log.file
    if awaits_log_file or any(find_sink_conflicts(settings)):
        # The sinks depend on a change that waits, such as a new `node.data_dir` for their spool.
        return find_applicable(current, with_values(wanted, [("log.sinks", current.log.sinks)]))
    return settings


def _needs_restart(change: SettingDifference, current: Settings, wanted: Settings) -> bool:
    key = change.setting
    if key == "tls.crl":
        return current.tls.mode == "off"
    if key == "tls.secret":
        keeps_a_secret = change.previous and change.value
        return not (keeps_a_secret or current.tls.cert)
    # The only sink of its kind is usually added or removed with its settings, such as `log.spool_dir`.
    if key in _COLLECTOR_SETTINGS:
        return needs_spool(current.log.sinks) == needs_spool(wanted.log.sinks)
    if key in _ROTATION_SETTINGS:
        after_reload = with_values(current, [("log.sinks", wanted.log.sinks)])  # `log.file` stays open
        return has_log_file(current.log) == has_log_file(after_reload.log)
    setting = find_setting_type(key)
    return setting is not None and setting.restart is not None


def is_applied_by_command(change: SettingDifference, status: NodeStatus) -> bool:
    """Return whether the command that `Restart.instead` names has put a waiting change into effect."""
    actual = {"node.state": status.own.state, "adversary.on": status.strategy is not None}
    return actual.get(change.setting) == change.value
