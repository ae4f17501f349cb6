"""Which settings apply at run time and which need a restart, with a second value for each of the former."""

from operator import attrgetter
from typing import Any

from gossip.common.config.loader import SETTINGS, with_values
from gossip.core.settings import Settings
from tests.support.config_helpers import declared_range

_NEEDS_RESTART = {
    "node": "listen advertise state cluster data_dir",
    "listener": "backlog",
    "tls": "secret mode cert key ca crl handshake_timeout_s hello_wait_s plain_again_s",
    "adversary": "on",
    "shell": "history keys complete_while_typing",
    "control": "socket",
    "http": "listen max_callers timeout_s",
    "dns": "listen domain",
    "log": "file format buffer_max_events rotate_max_bytes rotate_max_age_s rotate_keep spool_dir "
    "spool_max_bytes batch_max_events batch_max_bytes batch_wait_s ship_timeout_s retry_base_s retry_max_s",
}
NEEDS_RESTART = [f"{section}.{name}" for section, names in _NEEDS_RESTART.items() for name in names.split()]
NEEDS_RELOAD = ["hooks.run", "log.sinks"]
LIVE = [key for key in SETTINGS if key not in NEEDS_RESTART + NEEDS_RELOAD]  # `set` can change these
OTHER_VALUES = {
    "health.fail_open": True,
    "adversary.strategy": "forge",
    "adversary.victim": "127.0.0.1:10",
    "node.join": ("10.0.1.9:5001",),
    "node.name": "web-1",
    "gossip.allow": ("10.0.0.0/8",),
    "http.datacenter": "eu-west",
    "http.names": ("members.example.org",),
    "hooks.accept_from": ("10.0.0.0/24",),
    "log.fields": {"env": "prod"},
    "log.leave_out": ("pull_finished",),
    "log.levels": ("pull=debug",),
    "notify.urls": ("exec:true",),
}


def other_value(key: str) -> Any:
    """Return a valid value other than the default."""
    if key in OTHER_VALUES:
        return OTHER_VALUES[key]
    value = attrgetter(key)(Settings())
    choices = SETTINGS[key].choices
    if isinstance(value, bool):
        return not value
    if choices:
        return next(choice for choice in choices if choice != value)
    bounds = declared_range(key)
    assert bounds is not None
    step = 1 if isinstance(value, int) else value / 2
    return value + step if value + step <= bounds.high else value - step


def with_other_value(settings: Settings, key: str) -> Settings:
    return with_values(settings, [(key, other_value(key))])
