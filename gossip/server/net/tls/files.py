"""Read this node's certificate, its private key, the trusted CAs and their revocation lists.

They come from three PEM files, from the cluster secret, or from a pass (a node certificate issued in advance
from the secret). A node that has both PEM files and a secret presents the certificate in its files, and
trusts the CAs of both.

Only a node with PEM files imports `cryptography`; `issuer` explains why.
"""

import ssl
from collections.abc import Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from gossip.common.config.secret_file import PASS_PREFIX, ROTATION_UNFINISHED_MARK, parse_secrets
from gossip.common.util.text_file import SECRET_MAX, UnreadableError, read_pem, read_text
from gossip.core.settings import TlsSettings
from gossip.core.text import printable
from gossip.server.net.tls.certificates import TEXT_MAX, Crl, LoadedCertificate, is_newer_secret
from gossip.server.net.tls.errors import IssuerFailedError, TlsFileError
from gossip.server.net.tls.issuer import IssuerError, run_issuer
from gossip.server.net.tls.pem import CERTIFICATE_BEGIN, find_private_keys, normalize_pem

_CRL_BYTES_MAX: Final = 32 << 20  # about 600,000 entries in PEM


class Credentials(Struct, frozen=True):
    """The chain that this node presents, its private key in PEM, and the CAs that it trusts.

    An error message about the certificate starts with `origin` and ends with `expected`.

    A pass issued during a key rotation contains the CAs of both secrets. `retiring_cas` pairs the subject of
    the new CA with each old CA, which is trusted only until a peer presents a certificate of the new one.
    """

    origin: str
    expected: str
    chain: tuple[LoadedCertificate, ...]
    key: str
    cas: tuple[LoadedCertificate, ...]
    retiring_cas: tuple[tuple[str, LoadedCertificate], ...] = ()
    crls: tuple[Crl, ...] = ()

    @property
    def known_cas(self) -> list[bytes]:
        """The trusted CAs and this node's intermediate ones, in DER."""
        return [ca.der for ca in (*self.cas, *self.chain[1:])]


def read_credentials(settings: TlsSettings, host: str) -> Credentials:
    """Read all files named in `settings`. Raise TlsFileError, which names the file at fault.

    `host` is the node's advertised IP, for which it issues itself a certificate if it has the secret.
    """
    secrets = [credentials_from_secret(path, host) for path in settings.secret]
    credentials = secrets[0] if secrets and not settings.cert else _credentials_from_pem_files(settings)
    cas = [ca for each in (credentials, *secrets) for ca in each.cas]
    if settings.ca and not settings.cert:
        cas += _read_certificates("tls.ca", settings.ca, settings.mode)
    retiring_cas = tuple(pair for each in secrets for pair in each.retiring_cas)
    credentials = replace(credentials, cas=tuple(dict.fromkeys(cas)), retiring_cas=retiring_cas)
    return replace(credentials, crls=_read_crls(settings, credentials.known_cas))


def _credentials_from_pem_files(settings: TlsSettings) -> Credentials:
    """Read `tls.cert`, `tls.key` and `tls.ca`. Raise TlsFileError."""
    chain = _read_certificates("tls.cert", settings.cert, settings.mode, has_leaf=True)
    key = _read_private_key(settings)
    cas = _read_certificates("tls.ca", settings.ca, settings.mode)
    expected = f"expected a valid certificate from a CA in {_describe_setting('tls.ca', settings.ca)}"
    origin = _describe_setting("tls.cert", settings.cert)
    return Credentials(origin=origin, expected=expected, chain=chain, key=key, cas=cas)


def credentials_from_secret(path: str, host: str) -> Credentials:
    """Read a file that holds cluster secrets or a pass. Raise TlsFileError.

    With secrets, get a key and certificate for the IP `host`.
    """
    origin = _describe_setting("tls.secret", path)
    expected = "expected what `gossipd secret` or `gossipd pass` printed"
    text = ""
    try:
        text = read_text(path, SECRET_MAX)
        secrets = () if PASS_PREFIX in text else parse_secrets(text)
        key, leaf, cas = run_issuer(text, host)
    except IssuerError as error:
        raise IssuerFailedError(f"{origin}: {error}") from None
    except (UnreadableError, ValueError) as error:
        why = (
            error
            if isinstance(error, UnreadableError) or PASS_PREFIX not in text
            else "is not a complete pass"
        )
        raise TlsFileError(f"{origin}: {why}; {expected}") from None
    issuer = leaf.parsed.issuer
    # While a rotation is unfinished the old CA stays trusted; `secret --rotate` issues a final pass later.
    keeps_old_cas = bool(secrets) or ROTATION_UNFINISHED_MARK in text
    retiring = [] if keeps_old_cas else [ca for ca in cas if is_newer_secret(issuer, ca.parsed.subject)]
    return Credentials(
        origin=origin,
        expected=expected,
        chain=(leaf,),
        key=key,
        cas=cas,
        retiring_cas=tuple((issuer, ca) for ca in retiring),
    )


def encode_pem(certificates: Sequence[LoadedCertificate]) -> str:
    """Return the certificates as concatenated PEM blocks."""
    return "".join(ssl.DER_cert_to_PEM_cert(each.der) for each in certificates)


def _read_certificates(
    name: str, path: str, mode: str, *, has_leaf: bool = False
) -> tuple[LoadedCertificate, ...]:
    """Read the certificates at `path`. Raise TlsFileError, which mentions the setting `name` and `mode`."""
    from gossip.server.net.tls.parsing import parse_certificates

    try:
        return parse_certificates(_read_pem_setting(name, path, mode), has_leaf=has_leaf)
    except ValueError as error:
        raise TlsFileError(
            f"{_describe_setting(name, path)}: {error}; expected {CERTIFICATE_BEGIN}"
        ) from None


def _read_crls(settings: TlsSettings, cas: Sequence[bytes]) -> tuple[Crl, ...]:
    """Read `tls.crl`, if it is set, and verify that `cas` (DER) signed its lists. Raise TlsFileError."""
    origin = _describe_setting("tls.crl", settings.crl)
    if not settings.ca:
        if settings.crl:
            raise TlsFileError(f"{origin}: a CRL needs tls.ca; to lock out a pass, rotate the secret instead")
        return ()
    # Imported even without a CRL: a reload may add one after an upgrade has replaced this package's files.
    from gossip.server.net.tls.revocation import parse_crls

    if not settings.crl:
        return ()
    try:
        data = read_pem(settings.crl, _CRL_BYTES_MAX)
        return parse_crls(data, normalize_pem(data), cas)
    except (UnreadableError, ValueError) as error:
        expected = (
            f"expected complete CRLs, in PEM or DER, from CAs in {_describe_setting('tls.ca', settings.ca)}"
        )
        raise TlsFileError(f"{origin}: {error}; {expected}") from None


def _read_private_key(settings: TlsSettings) -> str:
    """Return the first private key in `tls.key`. Raise TlsFileError if it is missing or encrypted."""
    origin = _describe_setting("tls.key", settings.key)
    keys = find_private_keys(_read_pem_setting("tls.key", settings.key, settings.mode))
    if not keys:
        block = "-----BEGIN PRIVATE KEY-----"
        raise TlsFileError(f"{origin}: no private key in PEM; expected {block}")
    if "ENCRYPTED" in keys[0]:
        raise TlsFileError(f"{origin}: is encrypted; expected a key without a password")
    return keys[0]


def _read_pem_setting(name: str, path: str, mode: str) -> str:
    """Return the normalised PEM text at `path`. Raise TlsFileError if the path is empty or unreadable."""
    if not path:
        raise TlsFileError(f'{name} = "": expected the path of a PEM file, for tls.mode = "{mode}"')
    try:
        return normalize_pem(read_pem(path))
    except UnreadableError as error:
        raise TlsFileError(f"{_describe_setting(name, path)}: {error}; expected a PEM file") from None


def _describe_setting(name: str, path: str) -> str:
    """Format `name = "path"` for the start of an error message."""
    return f'{name} = "{printable(path, TEXT_MAX)}"'
