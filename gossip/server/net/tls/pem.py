"""Find the blocks of a PEM text, without looking into them."""

import re
from typing import Final

CERTIFICATE_BEGIN: Final = "-----BEGIN CERTIFICATE-----"
_BLOCK: Final = re.compile(r"-----BEGIN ([A-Z0-9 ]+)-----(.*?)-----END \1-----", re.DOTALL)


def normalize_pem(data: bytes) -> str:
    """Strip blank lines, indentation and non-ASCII bytes, which mail and editors add and OpenSSL rejects."""
    return "\n".join(filter(None, map(str.strip, data.decode("ascii", "ignore").splitlines())))


def find_private_keys(text: str) -> list[str]:
    """Return the private key blocks in a PEM text."""
    return [f"{found[0]}\n" for found in _BLOCK.finditer(text) if found[1].endswith("PRIVATE KEY")]


def find_certificates(text: str) -> list[str]:
    """Return the Base64 of each certificate. Raise ValueError if there is none, or if one is truncated."""
    found = [data for kind, data in _BLOCK.findall(text) if kind == "CERTIFICATE"]
    if not found or len(found) != text.count(CERTIFICATE_BEGIN):
        raise ValueError("no certificates in PEM")
    return found
