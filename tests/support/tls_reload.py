"""Reload a TLS policy without a node, in the steps that a node takes."""

from gossip.common.config.errors import ConfigError
from gossip.core.settings import SettingDifference, Settings, TlsSettings
from gossip.server.net.tls.policy import TlsPolicy
from gossip.server.reload_steps import SettingsUpdate, run_steps
from gossip.server.tls_setup import build_tls_reload


def reload_tls(tls: TlsPolicy, settings: Settings) -> SettingDifference | None:
    """Return the change that the reload reports, if any. Raises ConfigError."""
    update = run_steps([build_tls_reload(tls)], lambda: SettingsUpdate(settings, []))
    return next(iter(update.changes), None)


def try_reload(tls: TlsPolicy, settings: TlsSettings) -> str | None:
    """Return why the reload was refused, or None."""
    try:
        reload_tls(tls, Settings(tls=settings))
    except ConfigError as error:
        return str(error)
    return None
