"""The certificates that docs/SECURITY.md creates are accepted by other TLS implementations too."""

import re
import ssl
import subprocess
from pathlib import Path

import pytest

from gossip.core.settings import TlsSettings
from gossip.server.net.tls.errors import TlsFileError
from tests.e2e.test_doc_commands import part
from tests.support.doc_sessions import needs
from tests.support.tls import HOST, TlsParty, stdlib_context

MAKING = part("docs/SECURITY.md", "A CA and certificates").partition("Name the files")[0]


def run_commands(directory: Path, text: str) -> None:
    typed = re.findall(r"^    \$ (.*)", text.replace("\\\n", " "), re.MULTILINE)
    subprocess.run(["sh", "-ec", "\n".join(typed)], cwd=directory, capture_output=True, check=True)


@needs("openssl")
def test_the_crl_revokes_the_certificate(tmp_path: Path) -> None:
    run_commands(tmp_path, MAKING + part("docs/SECURITY.md", "Revocation"))
    names = {"cert": "n1", "key": "n1-key", "ca": "ca", "crl": "crl"}
    settings = TlsSettings(
        mode="require", **{key: str(tmp_path / f"{name}.pem") for key, name in names.items()}
    )
    with pytest.raises(TlsFileError, match=r"CN=n1 \(serial \w+\) is revoked"):
        TlsParty(settings)


@needs("openssl")
def test_certificates_pass_strict_verification(tmp_path: Path) -> None:
    """The standard library's default contexts are strict."""
    run_commands(tmp_path, MAKING)
    files = {
        key: str(tmp_path / f"{name}.pem") for key, name in (("cert", "n1"), ("key", "n1-key"), ("ca", "ca"))
    }
    settings = TlsSettings(**files)
    answering, calling = (
        stdlib_context(settings, each) for each in (ssl.Purpose.CLIENT_AUTH, ssl.Purpose.SERVER_AUTH)
    )
    calling.check_hostname = True
    to_answerer, to_caller = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = [
        calling.wrap_bio(to_caller, to_answerer, server_hostname=HOST),
        answering.wrap_bio(to_answerer, to_caller, server_side=True),
    ]
    for end in 2 * ends:  # each side sends two flights
        try:
            end.do_handshake()
        except ssl.SSLWantReadError:
            continue
    assert all(end.getpeercert() for end in ends)
