"""Decide when a node reads its TLS files again without a reload, and when a renewal is late.

A certificate or CRL is due for renewal in the last third of its lifetime, for at most 14 days, and after its
expiry. While anything is due, the node polls the metadata of its files, which is cheap, and reads them once
they have changed. The delay therefore does not depend on the lifetime, which may be seconds or years.
"""

import os
from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime
from functools import partial
from typing import Final

from gossip.common.util.disk import DiskHungError, call_disk
from gossip.common.util.paths import expand_path
from gossip.core.settings import TlsSettings
from gossip.server.net.tls.certificates import Certificate
from gossip.server.net.tls.identity import TlsIdentity
from gossip.server.net.tls.trust_path import RENEWAL_PERIOD_MAX_S

DAY_S: Final = 86_400.0
_LATE_S: Final = 13 * DAY_S
_SHORT_LIFETIME_S: Final = 60 * DAY_S
_RETRY_MIN_S: Final = 1.0
_RETRY_MAX_S: Final = 600.0


def expires_soon(start: datetime, end: datetime, now: float) -> bool:
    """Return whether a validity period is nearly over, or over, at the Unix time `now`."""
    return end.timestamp() - now < min(RENEWAL_PERIOD_MAX_S, (end - start).total_seconds() / 3)


def is_renewal_late(cert: Certificate, now: float) -> bool:
    """Return whether a certificate deserves an alert at the Unix time `now`.

    This is the rule GossipdCertificateExpires of `gossipd.rules.yml`, which has the reasons.
    """
    lifetime_s = (cert.not_after - cert.not_before).total_seconds()
    warning_s = lifetime_s / 12 if lifetime_s <= _SHORT_LIFETIME_S else _LATE_S
    return cert.not_after.timestamp() - now < warning_s


def due_dates(identity: TlsIdentity, now: float) -> list[float]:
    """Return the expiry, as a Unix time, of each certificate and CRL that is due for renewal at `now`.

    A certificate that is not valid yet is due too, because peers refuse it.
    """
    periods = [
        (cert.not_before, cert.not_after) for cert in (*identity.chain, *identity.paths.find_last(now))
    ]
    premature = [end for start, end in periods if now < start.timestamp()]
    periods += [(crl.this_update, crl.next_update) for crl in identity.credentials.crls if crl.next_update]
    expiring = [end for start, end in periods if expires_soon(start, end, now)]
    return [end.timestamp() for end in (*premature, *expiring)]


def retry_delay_s(expiries: Sequence[float], now: float) -> float:
    """Return how long to wait before files that failed to load are tried again: less, the nearer an expiry.

    Unchanged files can become usable, for example when a new certificate's validity begins.
    """
    nearest_s = min(abs(expiry - now) for expiry in expiries)
    return min(max(nearest_s / 10, _RETRY_MIN_S), _RETRY_MAX_S)


class FileWatch:
    """Detect changes to the files in `settings`. Create it before reading them, so that no change is missed.

    Symbolic links are followed, because Kubernetes and certbot renew a file by redirecting a link.
    """

    def __init__(self, settings: TlsSettings) -> None:
        self._paths = [path for path in (settings.cert, settings.key, settings.ca, settings.crl) if path]
        self._polled: list[tuple[int, ...]] = []
        self.poll()
        self._reported = self._polled

    def poll(self) -> bool:
        """Return whether the files are as at the previous poll. If not, an issuer may still be writing."""
        previous = self._polled
        with suppress(DiskHungError):  # no change is known, so the loaded files stay in use
            self._polled = [call_disk(path, partial(_file_version, path)) for path in self._paths]
        return self._polled == previous

    def take_change(self) -> bool:
        """Return whether the latest poll found a change that this method has not reported yet."""
        is_changed = self._polled != self._reported
        self._reported = self._polled
        return is_changed


def _file_version(path: str) -> tuple[int, ...]:
    """Return a value that changes with a file's contents or permissions, or () if the file is missing."""
    try:
        status = os.stat(expand_path(path))
    except OSError, ValueError:  # ValueError: a NUL in the path
        return ()
    return status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns
