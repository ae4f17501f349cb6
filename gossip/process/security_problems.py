"""Keep the security warnings of the start-up in the list of problems until their causes end."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from contextlib import suppress

from gossip.common.util.program import adapt_references
from gossip.server.api import Problem, RunningNode
from gossip.server.check_config import SECURE_CLUSTER_HINT, is_open_to_all
from gossip.server.log.daemon_events import KeyExposed
from gossip.server.problems.own_problems import describe_exposed_key, describe_open_node


def find_security_problems(node: RunningNode, exposed: list[KeyExposed]) -> Iterator[Problem]:
    """Yield a problem for each `exposed` key that is still readable, and one if any host can join."""
    for key in exposed:
        with suppress(OSError):  # the file has been removed
            if os.stat(key.path).st_mode & stat.S_IROTH:
                yield describe_exposed_key(key.setting, key.path, key.remedy)
    if is_open_to_all(node.config.current):
        yield describe_open_node(node.address, adapt_references(SECURE_CLUSTER_HINT))
