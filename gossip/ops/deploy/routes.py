"""Choose the ssh destination of each member, for `roll` and `inventory`.

A member's name proves nothing about the route to it: another cluster may have a host of the same name, and
members choose their own names. A name is therefore used only if the ssh config has settings for it and ssh
would connect to the member's own IP. A private IP proves nothing behind an unrelated jump host, so such a
route is tested with a login.
"""

import re
import shutil
import subprocess
from collections.abc import Mapping, Sequence, Set
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from fnmatch import translate
from ipaddress import ip_address
from pathlib import Path
from typing import Final, NamedTuple

from gossip.common.control.members import TemplateMember
from gossip.common.control.rows import ClusterView, read_view
from gossip.common.presentation.member_text import join_with_and
from gossip.common.util.terminal import print_note
from gossip.core.wire.address import Address
from gossip.ops.deploy import DeployError
from gossip.ops.deploy.bootstrap import resolve_names
from gossip.ops.deploy.fleet import Fleet
from gossip.ops.deploy.member_list import is_listed_node
from gossip.ops.deploy.ssh import Destination, destination_args

# Gets only the defaults of an ssh config. A name with a letter or hyphen would match patterns such as `*-*`.
_UNCONFIGURED_HOST: Final = "+" * 40
_SAFE_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*")  # as an ssh argument
_CONFIG_FILE: Final = re.compile(r"Reading configuration data (.+)")  # in the output of `ssh -v`
_CONDITION: Final = re.compile(r"(?im)^[ \t]*(host|match)[ \t=]+([^#\n]*)")
_TEST_LOGINS_MAX: Final = 3  # per jump host; some of its hosts may refuse the login


class _SshConfig(NamedTuple):
    """The effective ssh config for a destination."""

    hostname: str  # where ssh connects to
    port: str
    proxy: str  # the ProxyJump or ProxyCommand line, or ""
    settings: list[str]  # all lines, except those that only repeat the destination
    files: list[str]  # the config files that ssh has read


def choose_routes(
    members: Sequence[TemplateMember], at: str, view: ClusterView, fleet: Fleet
) -> dict[str, Destination]:
    """Return the ssh destination of each member, by member id. Raises DeployError.

    `at` is the destination at which a node supplied the member list `view`, or "". That host keeps this
    proven route, unless `at` names a pool of hosts. The others get its user and its port, unless their alias
    has a port of its own.
    """
    given = Destination.parse(at)
    defaults = _read_ssh_config(_UNCONFIGURED_HOST)
    names = {member.name for member in members if _SAFE_NAME.fullmatch(member.name)}
    configs = _read_special_configs(names, defaults)
    aliases = {name: config for name, config in configs.items() if config.settings != defaults.settings}
    addresses = _resolve_aliases(aliases, at, fleet)
    ip_configs = _read_special_configs({each.host for each in members if each.name in aliases}, defaults)
    at_config = _read_ssh_config(at) if at else None
    at_ip = Address.parse(view.own.address).host if at_config and not _is_pool(at_config.hostname) else ""
    routes = {
        member.id: given if member.host == at_ip else given._replace(host=member.host) for member in members
    }
    unproven: dict[str, dict[str, Destination]] = {}  # routes by jump host
    for member in members:
        alias = aliases.get(member.name)
        is_at_node = bool(at_ip) and member.id == view.own.address
        if is_at_node or not (alias and _leads_only_to(addresses[member.name], member.host)):
            continue
        route = Destination(given.user, member.name, given.port if alias.port == defaults.port else "")
        # The IP means the same host as in the member list if it is public, or if the alias takes the way
        # by which the list was fetched, or the way to the IP itself.
        if (
            ip_address(member.host).is_global
            or (at_config is not None and _shares_network(alias, at, at_config))
            or alias.proxy == ip_configs.get(member.host, defaults).proxy
        ):
            routes[member.id] = route
        else:
            unproven.setdefault(alias.proxy, {})[member.id] = route
    for candidates in unproven.values():
        if _reaches_members(candidates, view, fleet):
            routes |= candidates
        else:
            ignored = join_with_and([route.host for route in candidates.values()])
            print_note(f"ignoring the ssh config for {ignored}: a test login did not reach this cluster")
    return routes


def _shares_network(alias: _SshConfig, at: str, at_config: _SshConfig) -> bool:
    """Return whether an alias has the same jump host as `at`, or none like `at`, or jumps through `at`."""
    jump_host = Destination.parse(alias.proxy).host
    return alias.proxy == at_config.proxy or jump_host == Destination.parse(at).host


def _reaches_members(routes: Mapping[str, Destination], view: ClusterView, fleet: Fleet) -> bool:
    """Return whether a login by one of the first few `routes`, keyed by member id, finds its member."""

    def try_logins(member_ids: Sequence[str]) -> bool:
        for member_id in member_ids:
            route = routes[member_id]
            with suppress(DeployError), closing(fleet.connect(route.host, str(route))) as remote:
                reply = remote.request(node=member_id, request={"do": "look"})
                if "picture" in reply and is_listed_node(view, read_view(reply).own):
                    return True
        return False

    return fleet.run_parallel(try_logins, [[*routes][:_TEST_LOGINS_MAX]])[0]


def _read_special_configs(hosts: Set[str], defaults: _SshConfig) -> dict[str, _SshConfig]:
    """Return the ssh config of those `hosts` for which it may differ from the `defaults`.

    Only ssh can evaluate its config, but that takes a process per host, and most configs name few members.
    """
    if not defaults.settings:  # ssh is missing, or refuses its config
        return {}
    special = [*filter(_compile_host_patterns(defaults).match, hosts)]
    with ThreadPoolExecutor(8) as pool:
        return dict(zip(special, pool.map(_read_ssh_config, special), strict=True))


def _compile_host_patterns(defaults: _SshConfig) -> re.Pattern[str]:
    """Return a pattern for every host that the config may single out. In doubt, it matches all hosts."""
    any_host = re.compile("")
    if _UNCONFIGURED_HOST in str(defaults.settings) or "canonicalizehostname false" not in defaults.settings:
        return any_host  # the defaults depend on the name, as with `HostName %h.example.com`
    patterns = {_UNCONFIGURED_HOST}
    try:
        text = "\n".join(Path(file).read_text("utf-8", "replace") for file in defaults.files)
    except OSError:
        return any_host
    for keyword, line in _CONDITION.findall(text):
        words = {word.strip("!\"'") for word in line.lower().split()}
        if keyword.lower() == "host":
            patterns |= words - {"*"}
        elif not words <= {"all", "final", "canonical"}:  # `Match exec` may depend on anything
            return any_host
    return re.compile("|".join(map(translate, patterns)), re.IGNORECASE)


def _read_ssh_config(destination: str) -> _SshConfig:
    """Return what `ssh -G` prints for a destination. All fields are empty if ssh is missing or fails."""
    # ControlPath would differ for every host, because it contains the host's name or a hash of it.
    command = [
        shutil.which("ssh") or "true",
        "-G",
        "-v",
        "-oControlPath=none",
        *destination_args(destination),
    ]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, errors="replace")
    lines = done.stdout.splitlines()
    values = dict(line.partition(" ")[::2] for line in lines)
    return _SshConfig(
        hostname=values.get("hostname", ""),
        port=values.get("port", ""),
        proxy=values.get("proxyjump") or values.get("proxycommand", ""),
        settings=[line for line in lines if line.partition(" ")[2].lower() != destination.lower()],
        files=_CONFIG_FILE.findall(done.stderr),
    )


def _resolve_aliases(aliases: Mapping[str, _SshConfig], at: str, fleet: Fleet) -> dict[str, list[str]]:
    """Return the IPs of each alias's HostName.

    A jump host resolves names in its own network. If `at` is behind the same jump host as an alias, or is
    that jump host, then names that do not resolve here are resolved on `at`.
    """
    found = resolve_names(list({config.hostname for config in aliases.values() if config.hostname}))
    addresses = {name: found.get(config.hostname, []) for name, config in aliases.items()}
    unresolved = {name: config for name, config in aliases.items() if config.proxy and not addresses[name]}
    if not (at and unresolved):
        return addresses
    at_config = _read_ssh_config(at)
    inside = {
        name: config.hostname for name, config in unresolved.items() if _shares_network(config, at, at_config)
    }

    def resolve_remotely(destination: str) -> None:
        with closing(fleet.connect(destination, destination)) as remote:
            found = remote.request(resolve=list(inside.values()))["addresses"]
        addresses.update({name: found[hostname] for name, hostname in inside.items()})

    fleet.run_parallel(resolve_remotely, [at] if inside else [])
    return addresses


def _is_pool(hostname: str) -> bool:
    """Return whether a name has several IPs of one family, so that each login may reach a different host."""
    addresses = set(resolve_names([hostname])[hostname])
    return len(addresses) > len({":" in each for each in addresses})


def _leads_only_to(addresses: Sequence[str], ip: str) -> bool:
    """Return whether `ip` is the only one of `addresses` in its family. A host may have IPv4 and IPv6."""
    same_family = [each for each in addresses if (":" in each) == (":" in ip)]
    try:
        return {*map(ip_address, same_family)} == {ip_address(ip)}
    except ValueError:
        return False
