"""Decide whether a tag may say where a host is, as `rack=7` does, or says what it runs, as `http=8080` does.

A number alone is no evidence of a port: `node=1204` is a place. A service's `port_tag` is evidence, but often
only the load balancer defines services, and any node may send the alert. So the tag's name counts too.
"""

import re
from functools import lru_cache
from typing import Final

from gossip.core.wire.address import parse_port

_WORKLOAD_TAGS: Final = ("role", "version")
# Apart from `http_alt` and the like, the last word decides: `site_port` is a port, and `web_rack` a rack.
_PORT_NAME: Final = re.compile(
    r"^http|(?<![a-z])(port|https?|web|api|app|admin|g?rpc|metrics|exporter|tcp|udp|tls|ssh|ftp|smtp|dns"
    r"|db|postgres(ql)?|mysql|mongo(db)?|redis|memcached|amqp|mqtt)(port)?[^a-z]*$"
)


@lru_cache(maxsize=4096)
def may_be_location(name: str, value: str, port_tags: frozenset[str]) -> bool:
    """Return whether hosts with this tag may share a failure domain. `port_tags` are those of services."""
    if name in _WORKLOAD_TAGS:
        return False
    names_port = name in port_tags or _PORT_NAME.search(name.lower())
    return not names_port or parse_port(value) is None
