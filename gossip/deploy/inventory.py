"""The `gossipd inventory` subcommand for Ansible, and the member lookup that it shares with `roll`."""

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

USAGE = 2
NO_NODE = 3
_UNCONFIGURED_HOST: Final = "gossipd-no-machine"  # matches only the defaults of an ssh config
_HOSTNAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*", re.ASCII)  # safe as an ssh argument


def add_node_arguments(parser: CommandLineParser) -> None:
    """Add `--at` and `--socket`, which select the node that supplies the member list."""
    parser.add_argument("--at", metavar="HOST", default="", help="query the node on HOST over SSH")
    parser.add_argument("--socket", metavar="NODE", help="local node to query, if this host runs several")


def connect_local_node(selector: str | None, *, may_change: bool) -> ControlClient | None:
    """Connect to the control socket of a node on this host, or return None if that requires `sudo`.

    `selector` is a `--socket` value. With `may_change`, read-only access is not enough. Raises SocketError if
    no node or several nodes match.
    """
    try:
        sock = connect_to_node(selector)
    except SocketError as error:
        needs_sudo = sockets.may_use_service() and not os.access(SERVICE_SOCKET, os.W_OK)
        if needs_sudo and not isinstance(error, AmbiguousNodeError):
            return None
        raise
    if may_change and os.geteuid() and not credentials.has_write_access(sock):
        sock.close()
        return None
    return ControlClient(sock)


def fetch_cluster_view(at: str, socket: str | None, fleet: Fleet) -> dict[str, Any]:
    """Return a node's view of the cluster: the `picture` in its reply to the control request `look`.

    The node is on the ssh destination `at` or, if that is empty, on this host, where `socket` selects it and
    `sudo` is used if necessary. Raises SocketError or DeployError.
    """
    if not at and (node := connect_local_node(socket, may_change=False)):
        with closing(node):
            return dict(node.request(do="look")["picture"])
    reply: dict[str, Any] = {}
    name = at or "this host"

    def fetch(destination: str) -> None:
        with closing(fleet.connect(name, destination)) as remote:
            reply.update(remote.request(node="", request={"do": "look"}))

    fleet.run_parallel(fetch, [at])
    if "picture" not in reply:
        raise DeployError(f"{name}: {reply['problem']}")
    return dict(reply["picture"])


def ssh_destination(member: Member, at: str) -> str:
    """Return the ssh destination of a member.

    This is the member's name if the user's ssh config has settings for that name, such as a jump host, and
    otherwise its IP. A `USER@` prefix in `at` is applied to the result.
    """
    user, separator, _ = at.rpartition("@")
    if _HOSTNAME.fullmatch(member.name) and _ssh_config_for(member.name) != _ssh_config_for(
        _UNCONFIGURED_HOST
    ):
        return f"{user}{separator}{member.name}"
    return f"{user}{separator}{member.host}"


@cache
def _ssh_config_for(host: str) -> list[str]:
    """Return the effective ssh config for a host (`ssh -G`), without lines whose value is the host's name."""
    # ControlPath would differ for every host, because it contains the host's name or a hash of it.
    command = [shutil.which("ssh") or "true", "-G", "-oControlPath=none", "--", host]
    output = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True).stdout
    return [line for line in output.splitlines() if line.partition(" ")[2].lower() != host.lower()]


def inventory(argv: Sequence[str]) -> int:
    """Run `gossipd inventory`: print the live members as JSON, and return the exit status."""
    parser = CommandLineParser(
        prog="gossipd.py inventory",
        description="Print the live members as an Ansible inventory, with a group for each tag.",
        epilog="See docs/DISCOVERY.md for details.",
    )
    add_node_arguments(parser)
    parser.add_argument(
        "--list", action="store_true", help="print the whole inventory (the default; for Ansible)"
    )
    parser.add_argument("--host", metavar="NAME", help="print only this host's variables (for Ansible)")
    args = parser.parse_args(argv)
    try:
        live, _ = members_from_view(fetch_cluster_view(args.at, args.socket, Fleet(show_progress=False)))
    except (SocketError, DeployError) as error:
        print_error(error)
        return USAGE if isinstance(error, AmbiguousNodeError) else NO_NODE
    document = build_inventory(live, {member.id: ssh_destination(member, args.at) for member in live})
    if args.host is not None:
        document = document["_meta"]["hostvars"].get(args.host, {})
    print_lines([json.dumps(document)])
    return 0


def build_inventory(members: Sequence[Member], destinations: Mapping[str, str]) -> dict[str, Any]:
    """Return an Ansible dynamic inventory with a group for each tag. `destinations` is keyed by `Member.id`.

    Members choose their own tags, so tags are untrusted. A tag containing `{` is dropped, because Ansible
    evaluates templates. No tag becomes a top-level variable, because some variables name programs to run.
    """
    name_counts = Counter(member.name.lower() for member in members)
    groups: dict[str, Any] = {"all": {"hosts": []}}
    variables = {}
    for member in members:
        is_dotted = (
            "." in member.name and _HOSTNAME.fullmatch(member.name) and name_counts[member.name.lower()] == 1
        )
        inventory_name = (
            member.name if is_dotted or member.name.lower() == member.hostname else member.hostname
        )
        tags = {name: value for name, value in member.tags.items() if "{" not in name + value}
        user, _, host = destinations[member.id].rpartition("@")
        variables[inventory_name] = {
            "ansible_host": host,
            **({"ansible_user": user} if user else {}),
            "gossipd_address": member.id,
            "gossipd_state": member.state,
            "gossipd_tags": tags,
        }
        for group in ("all", *(re.sub(r"\W", "_", f"{name}_{value}") for name, value in tags.items())):
            groups.setdefault(group, {"hosts": []})["hosts"].append(inventory_name)
    return {**groups, "_meta": {"hostvars": variables}}
