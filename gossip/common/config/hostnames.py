"""Validate the host names in settings and arguments."""

import re

_NAME = re.compile(r"(?=.{1,253}\.?\Z)[\w-]{1,63}(?:\.[\w-]{1,63})*\.?", re.ASCII)
_NAME_EXPECTED = (
    "expected a hostname of letters, digits, '-' and '_': at most 63 between dots, and at most 253 in all"
)
_IDNA_DEVIATIONS = re.compile("[ßẞς\u200c\u200d]")  # Python's IDNA 2003 maps these differently from browsers


def to_ascii_hostname(host: str) -> str:
    """Return a host name in its ASCII (IDNA) form; raise ValueError if it is invalid or ambiguous."""
    if _IDNA_DEVIATIONS.search(host):
        raise ValueError("expected the hostname as browsers send it, which begins with xn--")
    try:
        name = host if host.isascii() else host.encode("idna").decode("ascii")
    except UnicodeError:
        name = ""
    if not _NAME.fullmatch(name):
        raise ValueError(_NAME_EXPECTED)
    return name
