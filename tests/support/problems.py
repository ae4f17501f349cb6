"""What `status` and the web UI say about a node's problems."""

import re

from gossip.features.web.cluster_feed import build_host_rows, summarize_cluster
from gossip.server.commands.registry import run_command
from gossip.server.problems.cluster_state import read_alerting_state
from gossip.server.problems.listing import find_host_problems, list_problems

_ERROR_LINE = re.compile(r"  error \(\w+\): (.*?)( This host is out of service\.)? Fix: .*")


def read_outages_in_status(node):
    """Return the sentences of the errors that `status` lists, without what alerts do not have."""
    lines = map(_ERROR_LINE.fullmatch, run_command(node, "status").lines)
    return " ".join(found[1] for found in lines if found)


def summarize_page(node, wall):
    """Return the summary at the top of the cluster page."""
    now = read_alerting_state(node, wall)
    problems = list_problems(node, find_host_problems(now))
    return summarize_cluster(now, build_host_rows(node, now, wall), [], problems)
