"""TODO: split from gossip/agent/reload.py."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from gossip.config.loader import ConfigError
from gossip.core.events import Event
from gossip.core.settings import Difference, Settings, TlsSettings
from gossip.core.wire.address import Address

if TYPE_CHECKING:
    from gossip.net.tls.policy import Tls


# The secret, or the certificate, key and CA. The libraries for TLS are imported only if it is on.


def read_tls(
    settings: TlsSettings, own: Address, emit: Callable[[Event], None], *, may_wait: bool = False
) -> Tls | None:
    """Read the files for TLS, or return None if it is off; raise ConfigError if one can't be used.

    `emit` gets events about the certificate, which needn't be valid yet if it `may_wait`: the clock may be
    wrong.
    """
    if settings.mode == "off":
        return None
    from gossip.net.tls.files import TlsFileError
    from gossip.net.tls.policy import Tls

    try:
        return Tls(settings, own, emit, may_wait=may_wait)
    except TlsFileError as error:
        raise ConfigError(str(error)) from None


def read_tls_again(tls: Tls, settings: Settings) -> str | Difference | None:
    """Read the files at a reload, and return what `Tuning.read_along` should."""
    before, problem = tls.contents, tls.reload(settings.tls)
    changes = (Difference(key, before[key], now) for key, now in tls.contents.items() if now != before[key])
    return problem or next(changes, None)
