"""Find out what the sources in nsswitch.conf(5) other than DNS do to the results of `getaddrinfo`.

glibc reports the verdict of the last source. With `hosts: files dns myhostname`, as on RHEL, that verdict is
"no such name" even if no name server answered. res_search(3) asks only DNS, with the same name servers and
search list. Python has no binding for res_search, so this module calls it through ctypes.
"""

import re
from pathlib import Path

_NSSWITCH = Path("/etc/nsswitch.conf")
_DNS_SOURCES = frozenset({"dns", "resolve"})
_OWN_NAME_SOURCES = frozenset({"myhostname", "resolve"})
_CLASS_IN = 1
_TYPE_A = 1
_DENIALS = (1, 4)  # HOST_NOT_FOUND and NO_DATA, as values of h_errno
_ANSWER_BYTES = 512


def is_hidden_outage(host: str) -> bool:
    """Return whether the "no such name" of `getaddrinfo` came from no name server. Blocks; use a thread."""
    sources = _list_sources()
    is_dns_overruled = not _DNS_SOURCES.isdisjoint(sources) and sources[-1] not in _DNS_SOURCES
    return is_dns_overruled and not _is_denied_by_dns(host)


def may_synthesize_own_name() -> bool:
    """Return whether this host may resolve its own name to the IPs of its interfaces, without DNS."""
    return not _OWN_NAME_SOURCES.isdisjoint(_list_sources())


def _list_sources() -> list[str]:
    """Return the sources of host names, in the order in which the C library asks them."""
    try:
        text = _NSSWITCH.read_text("ascii", "replace")
    except OSError:
        return []
    line = re.search(r"^\s*hosts\s*:([^#\n]*)", text, re.MULTILINE)
    return re.sub(r"\[.*?\]", " ", line[1]).split() if line else []


def _is_denied_by_dns(host: str) -> bool:
    """Return whether a name server says that `host` has no address. False if this C library cannot ask."""
    import ctypes  # deferred: most nodes never get here

    try:
        library = ctypes.CDLL("libresolv.so.2")
        # Before glibc 2.34, resolv.h mapped res_search to the second name. netdb.h defines h_errno as a call.
        search = getattr(library, "res_search", None) or library["__res_search"]
        locate_h_errno = library["__h_errno_location"]
    except OSError, AttributeError:
        return False
    locate_h_errno.restype = ctypes.POINTER(ctypes.c_int)
    answer = ctypes.create_string_buffer(_ANSWER_BYTES)
    length: int = search(host.encode("idna"), _CLASS_IN, _TYPE_A, answer, _ANSWER_BYTES)
    return length < 0 and locate_h_errno()[0] in _DENIALS
