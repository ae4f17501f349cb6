"""Unbound and BIND, with the bundled configurations, resolve the members' names."""

import os
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

import dns.message
import dns.query
import pytest
from dns.rcode import Rcode

from gossip.core.settings import DnsSettings
from gossip.features.dns import DnsServer
from tests.support.doc_samples import shipped
from tests.support.peers import ON_LOOPBACK, in_thread
from tests.support.polling import wait_until
from tests.support.processes import HOST, free_ports
from tests.unit.features.test_dns import member, zone_of

pytestmark = ON_LOOPBACK
MEMBERS = 150
PATH = f"{os.environ.get('PATH', os.defpath)}:/usr/sbin"


def unbound(folder: Path, port: int) -> str:
    own = f'username: ""\n chroot: ""\n directory: "{folder}"\n pidfile: "pid"\n use-syslog: no\n'
    return f"server:\n {own} interface: {HOST}\n port: {port}\n{shipped('unbound.conf')}"


def named(folder: Path, port: int) -> str:
    own = f'directory "{folder}"; pid-file "pid"; session-keyfile "key"; listen-on-v6 {{ none; }};'
    options = f"options {{ {own} listen-on port {port} {{ {HOST}; }};"
    return f"controls {{ }};\n{shipped('named.conf').replace('options {', options)}"


@pytest.mark.parametrize(
    ("program", "arguments", "config"), [("unbound", "-d -c", unbound), ("named", "-g -n 1 -c", named)]
)
def test_a_resolver_passes_on_all_members(
    program: str, arguments: str, config: Callable[[Path, int], str], tmp_path: Path
) -> None:
    path = shutil.which(program, path=PATH)
    if path is None:
        pytest.skip(f"needs {program}; .ci/run installs it on Debian")
    behind, port = free_ports(2)
    members = [member(f"10.0.0.{number}:5001", role="web") for number in range(MEMBERS)]
    server = DnsServer(zone_of(*members), DnsSettings(listen=f"{HOST}:{behind}"))
    server.start()
    (tmp_path / "conf").write_text(config(tmp_path, port).replace("5301", str(behind)))
    question = dns.message.make_query("web.role.gossip", "A")

    def found() -> int:
        try:
            answer = in_thread(dns.query.tcp, question, HOST, 5, port)
        except OSError:  # it hasn't started yet
            return 0
        return len(answer.answer[0]) if answer.rcode() == Rcode.NOERROR and answer.answer else 0

    with (tmp_path / "log").open("wb") as log:
        running = subprocess.Popen([path, *arguments.split(), tmp_path / "conf"], stdout=log, stderr=log)
    try:
        wait_until(lambda: found() == MEMBERS, f"all members from {program}")
    finally:
        running.kill()
        running.wait()
        server.close()
