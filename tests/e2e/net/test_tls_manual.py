"""The certificates of docs/TLS.md satisfy other programs than ours, too."""

from __future__ import annotations

import re
import ssl
import subprocess
from pathlib import Path

from gossip.core.settings import TlsSettings
from tests.e2e.test_doc_commands import part
from tests.support.doc_sessions import needs
from tests.support.tls import HOST, stdlib_context


@needs("openssl")
def test_what_python_3_13_demands_is_in_the_certificates(tmp_path: Path) -> None:
    """It is strict by default, and other Pythons are if they are told to be."""
    making = part("docs/TLS.md", "A CA and certificates").partition("Name the files")[0]
    typed = re.findall(r"^    \$ (.*)", making.replace("\\\n", " "), re.MULTILINE)
    subprocess.run(["sh", "-ec", "\n".join(typed)], cwd=tmp_path, capture_output=True, check=True)
    files = {
        key: str(tmp_path / f"{name}.pem") for key, name in (("cert", "n1"), ("key", "n1-key"), ("ca", "ca"))
    }
    settings = TlsSettings(**files)
    answering, calling = (
        stdlib_context(settings, each) for each in (ssl.Purpose.CLIENT_AUTH, ssl.Purpose.SERVER_AUTH)
    )
    for context in (answering, calling):
        context.verify_flags |= ssl.VERIFY_X509_STRICT
    calling.check_hostname = True
    to_answerer, to_caller = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = [
        calling.wrap_bio(to_caller, to_answerer, server_hostname=HOST),
        answering.wrap_bio(to_answerer, to_caller, server_side=True),
    ]
    for end in 2 * ends:  # each says something twice
        try:
            end.do_handshake()
        except ssl.SSLWantReadError:
            continue
    assert all(end.getpeercert() for end in ends)
