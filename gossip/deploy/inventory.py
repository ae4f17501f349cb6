"""The machines as a running node knows them: for `roll`, and by `gossipd inventory` for Ansible."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import closing
from functools import cache
from typing import Any, Final

from gossip.config.arguments import CommandLineParser
from gossip.control import credentials, sockets
from gossip.control.client import ControlClient
from gossip.control.sockets import SERVICE_SOCKET, AmbiguousNodeError, SocketError, connect_to_node
from gossip.deploy import DeployError
from gossip.deploy.fleet import Fleet
from gossip.discovery.members import Member, members_from_view
from gossip.util.terminal import print_error, print_lines

USAGE, NO_NODE = 2, 3
_UNCONFIGURED_HOST: Final = "gossipd-no-machine"  # a host that nobody's settings for ssh name
_HOSTNAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*", re.ASCII)  # no option, and nothing for a shell


def add_node_arguments(parser: CommandLineParser) -> None:
    parser.add_argument("--at", metavar="HOST", default="", help="ask the node there by ssh, not one here")
    parser.add_argument("--socket", metavar="NODE", help="a node of this machine, if several run here")


def connect_local_node(where: str | None, *, may_change: bool) -> ControlClient | None:
    """Connect to a node of this machine, or return None if the user needs `sudo` for that."""
    try:
        sock = connect_to_node(where)
    except SocketError as error:
        is_closed = sockets.may_use_service() and not os.access(SERVICE_SOCKET, os.W_OK)
        if is_closed and not isinstance(error, AmbiguousNodeError):
            return None
        raise
    if may_change and os.geteuid() and not credentials.has_write_access(sock):
        sock.close()
        return None
    return ControlClient(sock)


def fetch_cluster_view(at: str, socket: str | None, fleet: Fleet) -> dict[str, Any]:
    """Return what a node knows, on this machine or `at` another; raise SocketError or InstallError."""
    if not at and (node := connect_local_node(socket, may_change=False)):
        with closing(node):
            return dict(node.request(do="look")["picture"])
    found: dict[str, Any] = {}
    name = at or "this machine"

    def look(where: str) -> None:
        with closing(fleet.connect(name, where)) as remote:
            found.update(remote.request(node="", request={"do": "look"}))

    fleet.run_parallel(look, [at])
    if "picture" not in found:
        raise DeployError(f"{name}: {found['problem']}")
    return dict(found["picture"])


def ssh_destination(member: Member, at: str) -> str:
    """Return how ssh gets to a member.

    That is its name if the user's settings for ssh say something of it, such as a jump host, or else its IP.
    A user name in `at` counts for all machines.
    """
    is_known = _HOSTNAME.fullmatch(member.name) and _ssh_config_for(member.name) != _ssh_config_for(
        _UNCONFIGURED_HOST
    )
    return "".join([*at.rpartition("@")[:2], member.name if is_known else member.host])


@cache
def _ssh_config_for(host: str) -> list[str]:
    """Return what the user's settings for ssh say of a host, without its name."""
    # A path for shared connections names the host, or a hash of it.
    command = [shutil.which("ssh") or "true", "-G", "-oControlPath=none", "--", host]
    said = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True).stdout
    return [line for line in said.splitlines() if line.partition(" ")[2].lower() != host.lower()]


def inventory(argv: Sequence[str]) -> int:
    parser = CommandLineParser(
        prog="gossipd.py inventory",
        description="Print the live members as an inventory for Ansible, with a group for each tag.",
        epilog="docs/DISCOVERY.md has more.",
    )
    add_node_arguments(parser)
    parser.add_argument("--list", action="store_true", help="as Ansible calls it; it is the same without")
    parser.add_argument("--host", metavar="NAME", help="as Ansible calls it: only the variables of this one")
    args = parser.parse_args(argv)
    try:
        live, _ = members_from_view(fetch_cluster_view(args.at, args.socket, Fleet(show_progress=False)))
    except (SocketError, DeployError) as error:
        print_error(error)
        return USAGE if isinstance(error, AmbiguousNodeError) else NO_NODE
    listed = build_inventory(live, {member.id: ssh_destination(member, args.at) for member in live})
    print_lines([json.dumps(listed if args.host is None else listed["_meta"]["hostvars"].get(args.host, {}))])
    return 0


def build_inventory(members: Sequence[Member], destinations: Mapping[str, str]) -> dict[str, Any]:
    """Return the members as Ansible reads them.

    Ansible runs what stands in double braces, and members choose their tags: none with a brace is passed on.
    No tag is a variable of its own, as some variables name programs, too.
    """
    uses = Counter(member.name.lower() for member in members)
    groups: dict[str, Any] = {"all": {"hosts": []}}
    variables = {}
    for member in members:
        is_dotted = "." in member.name and _HOSTNAME.fullmatch(member.name) and uses[member.name.lower()] == 1
        called = member.name if is_dotted or member.name.lower() == member.hostname else member.hostname
        tags = {name: value for name, value in member.tags.items() if "{" not in name + value}
        user, _, host = destinations[member.id].rpartition("@")
        variables[called] = {
            "ansible_host": host,
            **({"ansible_user": user} if user else {}),
            "gossipd_address": member.id,
            "gossipd_state": member.state,
            "gossipd_tags": tags,
        }
        for group in ("all", *(re.sub(r"\W", "_", f"{name}_{value}") for name, value in tags.items())):
            groups.setdefault(group, {"hosts": []})["hosts"].append(called)
    return {**groups, "_meta": {"hostvars": variables}}
