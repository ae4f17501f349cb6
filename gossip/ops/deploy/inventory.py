"""The `gossipd inventory` subcommand, a dynamic inventory for Ansible."""

import json
import re
from collections.abc import Mapping, Sequence
from typing import Any, Final

from gossip.common.control.host_names import hostname_for_address
from gossip.common.control.members import TemplateMember, members_from_view
from gossip.common.control.sockets import SocketError
from gossip.common.presentation.outage_text import list_names
from gossip.common.usage.arguments import CommandLineParser
from gossip.common.util.terminal import print_lines, print_note
from gossip.core.text import printable
from gossip.ops.deploy import DeployError
from gossip.ops.deploy.fleet import Fleet
from gossip.ops.deploy.member_list import add_node_arguments, fetch_cluster_view, report_fetch_error
from gossip.ops.deploy.routes import choose_routes
from gossip.ops.deploy.ssh import Destination

_BUILT_IN_GROUPS: Final = ("all", "ungrouped")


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
    fleet = Fleet(show_progress=False)
    try:
        view = fetch_cluster_view(args.at, args.socket, fleet)
        live, former = members_from_view(view)
        document = build_inventory(live, choose_routes(live, args.at, view, fleet))
    except (SocketError, DeployError) as error:
        return report_fetch_error(error)
    if args.host is not None:
        document = document["_meta"]["hostvars"].get(args.host, {})
    elif serving := list_names([printable(member.name) for member in former if member.fallback]):
        print_note(f"warning: omitting {serving}, which only a fallback check keeps in service")
    print_lines([json.dumps(document)])
    return 0


def build_inventory(members: Sequence[TemplateMember], routes: Mapping[str, Destination]) -> dict[str, Any]:
    """Return an Ansible dynamic inventory with a group for each tag. `routes` is keyed by member id.

    Members choose their own tags, so tags are untrusted. A tag containing `{` is dropped, because Ansible
    evaluates templates. No tag becomes a top-level variable, because some variables name programs to run.
    """
    groups: dict[str, Any] = {"all": {"hosts": []}}
    variables = {}
    group_names = {*_BUILT_IN_GROUPS, *(_name_group(*tag) for each in members for tag in each.tags.items())}
    for member in members:
        inventory_name = member.name
        # A host with the name of a group would hide that group from patterns.
        if member.name not in member.aliases or member.name in group_names:
            inventory_name = hostname_for_address(member.id)
        tags = {name: value for name, value in member.tags.items() if "{" not in name + value}
        user, host, port = routes[member.id]
        variables[inventory_name] = {
            "ansible_host": host,
            **({"ansible_user": user} if user else {}),
            **({"ansible_port": int(port)} if port else {}),
            "gossipd_address": member.id,
            "gossipd_state": member.state,
            "gossipd_tags": tags,
        }
        for group in ("all", *(_name_group(name, value) for name, value in tags.items())):
            groups.setdefault(group, {"hosts": []})["hosts"].append(inventory_name)
    return {**groups, "_meta": {"hostvars": variables}}


def _name_group(tag: str, value: str) -> str:
    return re.sub(r"\W", "_", f"{tag}_{value}")
