"""Renew the pass (node certificate) of a host, for `install --secret` and `secret --rotate`.

A host has a pass because it is trusted less than the others. So it never receives the secret, and its file is
untrusted input: a new pass names only addresses that the operator has approved, either by signing the old
pass or on the command line. The same holds for its binding (see `issued_bindings`).
"""

import shlex
import socket
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import NamedTuple

from cryptography.hazmat.primitives.serialization import load_pem_private_key

from gossip.common.config.secret_file import PASS_PREFIX, ROTATION_UNFINISHED_COMMENT, Secret, parse_secrets
from gossip.core.text import printable
from gossip.core.wire.address import split_host_port
from gossip.core.wire.binding import UNBOUND, Binding
from gossip.ops.deploy import DeployError
from gossip.ops.deploy.issued_bindings import EARLIER_PASS_NOTE, IssuedBindings
from gossip.ops.deploy.ssh import BootstrapSession
from gossip.server.net.tls.certificates import TEXT_MAX, SecretName, parse_secret_name
from gossip.server.net.tls.parsing import PARSE_ERRORS, is_issued_by, load_certificate, split_pass
from gossip.server.net.tls.secret import derive_ca, identify_secret, issue_pass


class HostPass(NamedTuple):
    """A pass that is consistent in itself. Only `is_signed_with` shows that the operator issued it."""

    certificate: bytes  # in DER
    addresses: tuple[str, ...]
    secrets: tuple[SecretName, ...]  # those that it accepts, starting with the one that it claims as signer
    binding: Binding

    @classmethod
    def parse(cls, text: str) -> HostPass:
        """Read the text of a pass. Raises ValueError, whose message continues "the pass ...".

        The private key must match the certificate, because every peer of a node can copy its certificate.
        """
        try:
            key, leaf, cas = split_pass(text)
            public_key = load_pem_private_key(key.encode(), password=None).public_key()
            has_key = public_key == load_certificate(leaf.der).public_key()
        except PARSE_ERRORS:
            raise ValueError("is incomplete or damaged") from None
        addresses = (*sorted(leaf.parsed.ips), *leaf.parsed.dns)
        signer = parse_secret_name(leaf.parsed.issuer)
        if not (signer and addresses and any(is_issued_by(leaf.der, ca.der) for ca in cas)):
            raise ValueError("has been altered, or is not from `gossipd pass`")
        if not has_key:
            raise ValueError("lacks the private key of its certificate")
        accepted = filter(None, (parse_secret_name(ca.parsed.subject) for ca in cas))
        return cls(leaf.der, addresses, tuple(dict.fromkeys((signer, *accepted))), leaf.parsed.binding)

    def is_signed_with(self, secrets: Iterable[Secret]) -> bool:
        """Return whether the CA of one of `secrets` signed this pass."""
        return any(is_issued_by(self.certificate, derive_ca(secret).der) for secret in secrets)


class HostCredential(NamedTuple):
    """The secret or pass to install on a host, and a line for the user if it differs from the given file."""

    text: str
    note: str = ""


def accepted_secrets(text: str) -> Sequence[SecretName]:
    """Return the names of the secrets that a secret file or a pass accepts. Raises ValueError."""
    if PASS_PREFIX in text:
        return HostPass.parse(text).secrets
    return [identify_secret(secret) for secret in parse_secrets(text)]


def read_binding(text: str | None) -> Binding:
    """Return the binding of a pass, unverified. A secret or a damaged pass binds nothing."""
    with suppress(ValueError):
        return HostPass.parse(text or "").binding
    return UNBOUND


def reissue_pass(old: HostPass, secrets: Sequence[Secret]) -> str:
    """Return a pass with the addresses and binding of `old`. Like a secret file, it accepts all `secrets`."""
    text = issue_pass(old.addresses, secrets, binding=old.binding)
    return ROTATION_UNFINISHED_COMMENT + text if len(secrets) > 1 else text


def credential_for_local_host(given: str, installed: str | None, file: str) -> HostCredential:
    """Return what to install in place of `installed`, where `given` is the text of the `--secret` `file`.

    This host can read the secret anyway, so a pass from an earlier secret is renewed for its own addresses.
    Raises DeployError if the installed pass is damaged or forged.
    """
    if installed is None or PASS_PREFIX not in installed:
        return HostCredential(given)
    if PASS_PREFIX in given:
        is_rebound = read_binding(given) != read_binding(installed)
        note = f"the new pass has another binding; {EARLIER_PASS_NOTE}"
        return HostCredential(given, note if is_rebound else "")
    secrets = parse_secrets(given)
    return _renew(_read_installed_pass(installed, secrets, file), installed, secrets)


def credential_for_remote_host(
    given: str, remote: BootstrapSession, file: str, approved: Sequence[str]
) -> HostCredential:
    """Return what to send to a host, where `given` is the text of the `--secret` `file`. Raises DeployError.

    A pass from an earlier secret cannot be verified. It is renewed only if all its addresses are among
    `approved` (ssh destinations or addresses from the operator), or are what those resolve to. If it has a
    binding, the operator's list must confirm that too.
    """
    if PASS_PREFIX in given:
        return HostCredential(given)
    reply = remote.request(new_secret="", over="")
    if "problem" in reply and "is_missing" not in reply:
        raise DeployError(
            f"cannot tell whether this host has a pass: {reply['problem']}; repair or delete it"
        )
    installed = reply.get("pass")
    issued = IssuedBindings(file)
    approved_hosts = _expand_hosts(approved)
    if not installed:
        issued.verify(approved_hosts, UNBOUND)
        return HostCredential(given)
    secrets = parse_secrets(given)
    host_pass = _read_installed_pass(installed, secrets, file)
    is_confirmed = issued.verify({*approved_hosts, *host_pass.addresses}, host_pass.binding)
    if not host_pass.is_signed_with(secrets):
        if not {*host_pass.addresses} <= approved_hosts:
            claimed = printable(", ".join(host_pass.addresses), TEXT_MAX)
            why = f"is from another secret, so its addresses ({claimed}) cannot be verified"
            raise _cannot_renew(why, file)
        if host_pass.binding and not is_confirmed:
            raise _cannot_renew("is from another secret, so its name and tags cannot be verified", file)
    return _renew(host_pass, installed, secrets)


def _read_installed_pass(text: str, secrets: Sequence[Secret], file: str) -> HostPass:
    """Parse a host's pass, and verify it if it claims to be from one of `secrets`. Raises DeployError."""
    try:
        host_pass = HostPass.parse(text)
    except ValueError as error:
        raise _cannot_renew(str(error), file) from None
    if host_pass.secrets[0] in map(identify_secret, secrets) and not host_pass.is_signed_with(secrets):
        raise _cannot_renew("is not signed with the secret that it names", file)
    return host_pass


def _renew(host_pass: HostPass, text: str, secrets: Sequence[Secret]) -> HostCredential:
    """Return a new pass with the same addresses and binding, or its own `text` if it is up to date."""
    addresses = printable(", ".join(host_pass.addresses), TEXT_MAX)
    if host_pass.secrets == tuple(map(identify_secret, secrets)):
        return HostCredential(text, f"this host keeps its pass for {addresses} and does not get the secret")
    note = f"this host has a pass, so it gets a new pass for {addresses} instead of the secret"
    return HostCredential(reissue_pass(host_pass, secrets), note)


def _cannot_renew(why: str, file: str) -> DeployError:
    issue = f"gossipd pass ADDRESS --secret {shlex.quote(file)} > host.pass"
    return DeployError(f"the pass on this host {why}; run `{issue}`, then install with `--secret host.pass`")


def _expand_hosts(destinations: Iterable[str]) -> set[str]:
    """Return the host in each `[USER@]HOST[:PORT]`, and the IPs that it resolves to."""
    hosts: set[str] = set()
    for destination in filter(None, destinations):
        host = destination.rpartition("@")[2].lower()
        with suppress(ValueError):  # a bare IPv6 address
            host = split_host_port(host)[0]
        host = host.strip("[]")
        hosts.add(host)
        with suppress(OSError, UnicodeError):  # an alias that only ssh knows
            hosts.update(str(found[4][0]) for found in socket.getaddrinfo(host, None))
    return hosts
