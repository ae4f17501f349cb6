"""Decide whether a tag may say where a host is, as `rack=7` does, or says what it runs, as `http=8080` does.

The definitions of services cannot decide this: often only the load balancer has them, any node may send the
alert, and DNS can use any tag as a port. So the tag's name decides, and for an unfamiliar name its number.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final

from gossip.core.wire.address import parse_port

_WORKLOAD_TAGS: Final = ("role", "version")
_WORD: Final = re.compile(r"[a-z]+")
_PORT_WORD: Final = re.compile(r"port|https?|web|api|app|admin|grpc|metrics|tcp|udp|ssh|ftp|smtp|dns")
_LOCATION_WORD: Final = re.compile(
    r"rack|row|aisle|cage|cabinet|shelf|chassis|room|hall|floor|building|site|location|dc|datacent(er|re)"
    r"|zone|az|region|cell|pod|host|hypervisor|switch|vlan|pdu|store|branch|office|cluster|pool|asn"
)
# Ports below 80 are left out, because many numbered things count that far.
_WELL_KNOWN_PORTS: Final = frozenset(
    {80, 110, 123, 143, 161, 389, 443, 445, 465, 514, 587, 636, 873, 993, 995}
)
_FIRST_USER_PORT: Final = 1024


@lru_cache(maxsize=4096)
def may_be_location(name: str, value: str) -> bool:
    """Return whether hosts that share this tag may share a failure domain."""
    if name in _WORKLOAD_TAGS:
        return False
    number = parse_port(value)
    if number is None:
        return True
    for word in reversed(_WORD.findall(name.lower())):  # `site_port` is a port, and `web_rack` a rack
        if _LOCATION_WORD.fullmatch(word.removesuffix("id")):
            return True
        if _PORT_WORD.fullmatch(word):
            return False
    return number < _FIRST_USER_PORT and number not in _WELL_KNOWN_PORTS
