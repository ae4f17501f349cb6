"""The start-up banner: where the node listens, and what a new user can do next."""

import os
import shlex
from collections.abc import Sequence

from gossip.common.config.files import ConfigPaths, as_path_list
from gossip.common.config.loader import get_setting_value, is_default_file_edited
from gossip.common.util.program import program_command
from gossip.core.settings import Settings
from gossip.core.text import printable
from gossip.core.wire.address import Address, is_loopback
from gossip.server.daemon import Daemon
from gossip.server.net.server import parse_listen_address


def startup_banner(daemon: Daemon, settings: Settings, paths: ConfigPaths) -> Sequence[str]:
    """Return the lines shown above the shell's first prompt. `paths` are the files that the node read."""
    address = daemon.address
    known_as = f", known as {address}" if settings.node.advertise else ""
    lines = [f"gossipd listens on {settings.node.listen}{known_as}, state {daemon.status().own.state}"]
    lines.append(f"settings from {printable(', '.join(as_path_list(paths)))}")
    lines.append(describe_exposure(settings))
    if settings.node.join:
        lines.append(f"joining {', '.join(settings.node.join)}")
    else:
        lines += ["join a second node:", f"  {join_command(program_command(), address, settings)}"]
    if settings.http.listen:
        lines.append(f"web UI:  {web_ui_url(settings)}")
    lines.append("help lists the commands; Ctrl-D stops the node")
    return lines


def describe_exposure(settings: Settings) -> str:
    """Describe which of gossip, HTTP and DNS other hosts can reach. A bare `:port` exposes only gossip."""
    listeners = {"gossip": settings.node.listen, "HTTP": settings.http.listen, "DNS": settings.dns.listen}
    is_exposed = {
        feature: not is_loopback(parse_listen_address(listen)[0])
        for feature, listen in listeners.items()
        if listen
    }
    exposed = " and ".join(feature for feature in is_exposed if is_exposed[feature])
    local = " or ".join(feature for feature in is_exposed if not is_exposed[feature])
    if not exposed:
        return "not reachable from other hosts"
    exception = f", but not {local}" if local else ""
    return f"reachable from other hosts: {exposed}{exception}"


def join_command(program: str, address: Address, settings: Settings) -> str:
    """Return a command line that starts a second node and joins it to the node at `address`."""
    servers = filter(None, [settings.http.listen, settings.dns.listen])
    taken = {parse_listen_address(listen)[1] for listen in servers}
    port = address.port
    while port == address.port or port in taken:
        port = port % 65_535 + 1
    second = str(Address(address.host, port)) if address.is_loopback else "ITS_IP:5001"
    words = ["--listen", second, "--join", str(address)]
    if is_default_file_edited():  # two nodes cannot share its name and ports
        words += ["-c", os.devnull]
    shared = ["node.cluster"]
    if settings.tls.cert and address.is_loopback:  # another host needs its own certificate
        shared += ["tls.mode", "tls.cert", "tls.key", "tls.ca"]
    for key in shared:
        if value := get_setting_value(settings, key):
            words += ["--set", f"{key}={value}"]
    for path in settings.tls.secret:
        words += ["--secret", path]
    return f"{program} {shlex.join(words)}"


def web_ui_url(settings: Settings) -> str:
    """Return the URL of the web UI. A wildcard in `http.listen` is replaced by the loopback address."""
    host, port = parse_listen_address(settings.http.listen)
    host = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(host, host)
    return f"http://{Address(host, port)}/"
