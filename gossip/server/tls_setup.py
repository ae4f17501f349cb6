"""Load, reload and renew a node's TLS policy. The TLS modules are imported only if TLS is on."""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from gevent.event import Event as Flag

from gossip.common.config.loader import ConfigError
from gossip.common.util.slices import enable_time_slicing
from gossip.core.events import Event
from gossip.core.settings import SettingDifference, Settings, TlsSettings, list_role_tags
from gossip.core.wire.address import Address
from gossip.core.wire.binding import Binding
from gossip.server.reload_steps import Participant, SettingsUpdate

if TYPE_CHECKING:
    from gossip.server.net.tls.policy import BindingCheck, PreparedTls, TlsPolicy

_EXPIRY_CHECK_INTERVAL_S = 0.5  # some certificates last less than a minute


def load_tls(
    settings: TlsSettings,
    address: Address,
    emit: Callable[[Event], None],
    *,
    allow_invalid_dates: bool = False,
    check_binding: BindingCheck = lambda _: None,
) -> TlsPolicy | None:
    """Return the node's TLS policy, or None if TLS is off. Raise TlsFileError if a file cannot be used.

    `emit` receives events about the certificate. `allow_invalid_dates` accepts a certificate outside its
    validity period, because the clock may be wrong. `check_binding` is as in `TlsPolicy`.
    """
    if settings.mode == "off":
        return None
    from gossip.server.net.tls.policy import TlsPolicy

    return TlsPolicy(
        settings, address, emit, allow_invalid_dates=allow_invalid_dates, check_binding=check_binding
    )


def find_binding_conflict(settings: Settings, binding: Binding) -> str | None:
    """Return why a node with these settings cannot use a certificate with this binding, or None."""
    conflict = binding.explain_conflict(settings.node.name, settings.tags, list_role_tags(settings.checks))
    return conflict and f"{conflict}; remove the setting, or issue a new pass or certificate"


def watch_expiry(tls: TlsPolicy, stopping: Flag) -> None:
    """Run `TlsPolicy.check_expiry` regularly, with or without traffic. Blocks until `stopping` is set."""
    if not (tls.settings.cert or tls.settings.ca):  # secrets and passes never expire, so save the wake-ups
        return
    enable_time_slicing()  # for a large CRL
    while not stopping.wait(_EXPIRY_CHECK_INTERVAL_S):
        tls.check_expiry()


def build_tls_reload(tls: TlsPolicy) -> Participant:
    """Return the steps that read the TLS files again, and report the first change in their contents."""
    prepared: list[PreparedTls] = []

    def prepare(settings: Settings) -> None:
        prepared.append(tls.prepare(settings.tls, partial(find_binding_conflict, settings)))

    def switch(update: SettingsUpdate) -> None:
        before = tls.file_summaries
        tls.switch(prepared.pop())
        for key, after in tls.file_summaries.items():
            if after != before[key]:
                update.changes.append(SettingDifference(key, before[key], after))
                break

    return Participant(prepare=prepare, switch=switch, settle=prepared.clear)


def require_binding(tls: TlsPolicy, settings: Settings) -> None:
    """Raise ConfigError if `settings` contradict the name or tags that the certificate in use binds."""
    if conflict := find_binding_conflict(settings, tls.binding):
        raise ConfigError(conflict)
