"""TLS for clients of third-party servers, such as webhook receivers and log collectors."""

import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import lru_cache
from typing import Any, NamedTuple

from gevent import ssl

from gossip.common.util.paths import expand_path
from gossip.common.util.standard_ssl import describe_replaced_ssl
from gossip.common.util.text_file import UnreadableError, read_pem
from gossip.core.redaction import redact_secrets


class TlsOptions(NamedTuple):
    """How to verify a server, and which certificate to present. Files are read for each connection."""

    server_name: str = ""  # sent by SNI and expected in the certificate; by default, the host
    ca_file: str = ""  # trusted instead of the system's CAs
    cert_file: str = ""
    key_file: str = ""  # by default, the key is in `cert_file`
    verify: bool = True


def start_tls(sock: Any, host: str, options: TlsOptions) -> Any:
    """Perform the client handshake for `host` on a connected socket, and return the TLS socket.

    Raises OSError, and then closes the socket.
    """
    try:
        # Certificates name neither the dot at the end of a name nor the interface of an IP.
        name = (options.server_name or host).partition("%")[0].rstrip(".")
        sock = client_context(options).wrap_socket(sock, server_hostname=name, do_handshake_on_connect=False)
        sock.do_handshake()
    except BaseException:  # including a timeout: the caller has no reference to the TLS socket yet
        sock.close()
        raise
    return sock


def disconnect(sock: Any) -> None:
    """Close any socket without blocking. A TLS socket first sends close_notify, if it still can."""
    if isinstance(sock, ssl.SSLSocket):
        with suppress(OSError, ValueError):  # ValueError: TLS has already ended
            sock.settimeout(0.0)  # do not wait for the server's close_notify
            sock.unwrap()
    sock.close()


def client_context(options: TlsOptions) -> ssl.SSLContext:
    """Return a TLS client context for `options`. Raises an OSError that names an unusable file."""
    if options.verify and not options.ca_file and not options.cert_file:
        bundle = ssl.get_default_verify_paths().cafile
        return _system_context(bundle, os.stat(bundle).st_mtime if bundle else 0.0)
    if options.ca_file and (replaced := describe_replaced_ssl(ssl.SSLContext)):
        raise UnusableFileError(errno.EINVAL, f"{options.ca_file}: {replaced}")
    context = _new_context()
    if not options.verify:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    elif options.ca_file:
        with name_file_in_errors(options.ca_file):
            # `cadata` must be ASCII, but the comments in a bundle need not be.
            context.load_verify_locations(cadata=read_pem(options.ca_file).decode("ascii", "ignore") or "-")
    else:
        context.load_default_certs()
    if options.cert_file:
        key_file = options.key_file or options.cert_file
        for path in (options.cert_file, key_file):
            with name_file_in_errors(path):
                read_pem(path)  # OpenSSL does not report which of the two it cannot open
        with name_file_in_errors(" with ".join(dict.fromkeys((options.cert_file, key_file)))):
            # A key with a password is an error: OpenSSL must not ask for it at the terminal.
            context.load_cert_chain(expand_path(options.cert_file), expand_path(key_file), str)
    return context


@lru_cache(maxsize=1)
def _system_context(bundle: str | None, mtime: float) -> ssl.SSLContext:
    """Load the system's CAs, which takes up to 35 ms. The arguments serve only as the cache key."""
    context = _new_context()
    context.load_default_certs()
    return context


def _new_context() -> ssl.SSLContext:
    """Return a client context without CAs. Every CA that is added counts, whether root or intermediate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # `create_default_context` may not return gevent's
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    return context


class UnusableFileError(OSError):
    """A file with a certificate or a credential cannot be used. `strerror` starts with its path."""


@contextmanager
def name_file_in_errors(path: str) -> Iterator[None]:
    """Re-raise an OSError or UnreadableError as an UnusableFileError for `path`."""
    try:
        yield
    except OSError as error:
        raise UnusableFileError(error.errno, f"{redact_secrets(path)}: {error.strerror or error}") from None
    except UnreadableError as error:
        raise UnusableFileError(errno.EINVAL, f"{redact_secrets(path)}: {error}") from None
