"""The tutorial and its next steps, followed by a user who has logged in to two new Debian hosts.

Only the two addresses are replaced. The hosts cannot reach a package index, so their image already has the
packages of the page's `apt-get` command, and pip installs from a directory of wheels.
"""

import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from tests.support.deploy.containers import ContainerHost, ContainerSite, container_hosts
from tests.support.doc_sessions import Reader, Step, pasted_steps
from tests.support.polling import wait_until
from tests.support.processes import ROOT
from tests.support.terminal.emulator import Terminal

TUTORIAL = (ROOT / "docs" / "TUTORIAL.md").read_text("utf-8")
SERVER_PACKAGES = "systemd systemd-sysv dbus libpam-systemd openssh-server sudo iproute2 procps"
NAMED_PACKAGES = [*re.findall(r"`sudo apt-get install (.*?)`", TUTORIAL), "curl haproxy"]
# Commands that only read. A reader repeats them until a change has arrived; all others must work at once.
QUERIES = ("dig ", "curl ", "gossipd members")


def download_wheels(directory: Path) -> None:
    """Download what `make install` needs with the hosts' Python."""
    pip = [sys.executable, "-m", "pip", "download", "-q", "--python-version=3.15", "--only-binary=:all:"]
    needed = ["-r", "requirements/dns.txt", "-r", "requirements/templates.txt", "hatchling", "editables"]
    subprocess.run([*pip, "--dest", directory, *needed], cwd=ROOT, check=True)


@contextmanager
def new_hosts(wheels: Path) -> Iterator[ContainerSite]:
    """Boot two hosts with the user ada. The first has the source code, and ssh access to the second."""
    packages = " ".join([SERVER_PACKAGES, *NAMED_PACKAGES]).replace(" ", ",")
    with container_hosts(2, packages=packages) as site:
        download_wheels(wheels)
        for host in site:
            host.add_user("ada")
            shutil.copytree(wheels, host.root / "srv/wheels")
            host.run("chmod -R a+rX /srv/wheels")
            host.run("cat >/etc/pip.conf", text="[global]\nno-index = true\nfind-links = /srv/wheels\n")
        first, second = site
        untracked = shutil.ignore_patterns(".*", "__pycache__", "dist", "try", "*.secret")
        shutil.copytree(ROOT, first.root / "home/ada/clone", ignore=untracked)
        shutil.copy(site.home / "key", first.root / "home/ada/.ssh/id_ed25519")
        host_key = second.run("cat /etc/ssh/ssh_host_ed25519_key.pub")
        first.run("cat >~ada/.ssh/known_hosts && chown -R ada: ~ada", text=f"{second.ip} {host_key}")
        yield site


@contextmanager
def log_in(host: ContainerHost) -> Iterator[Reader]:
    shell = "PS1=ready VIRTUAL_ENV_DISABLE_PROMPT=1 bash --norc --noediting -i"
    command = host.site.operator_command(f"exec ssh -t ada@{host.ip} {shell}")
    with closing(Terminal(host.site.home, command)) as terminal:
        terminal.wait_line("ready")
        yield Reader(terminal, Path("/home/ada"), host.root)


def quoted_in(page: str, start: str) -> str:
    """Return the only text in backquotes on a page that begins with `start`."""
    (found,) = re.findall(rf"`({start}[^`]*)`", (ROOT / "docs" / page).read_text("utf-8"))
    return found


def follow_next_steps(web_1: Reader, web_2: Reader) -> None:
    """Connect HAProxy, deploy as a user with sudo, and send an alert to a file, as other pages suggest."""
    requests = "curl -s 127.0.0.1:8080 127.0.0.1:8080"
    web_1.follow(Step(f"{quoted_in('DISCOVERY.md', '/usr/sbin/haproxy -f')} &> try/haproxy.log &", []))
    web_1.follow(Step(requests, ["Hello from web-1", "Hello from web-2"]))

    roll = "gossipd roll role=web -- 'sed -i s/Hello/Welcome/ ~/try-shop/index.html'"
    web_1.follow(Step(roll, ["...", " web-1 updated healthy", " web-2 updated healthy"]), may_repeat=False)

    receiver = quoted_in("ALERTS.md", "exec:tee")
    install = f"sudo .venv/bin/gossipd install --set 'notify.urls=[\"{receiver}\"]'"
    alerts = f"sudo cat {receiver.split()[-1]}"
    web_1.follow(Step(install, ["...", "web-1 joined the cluster"]), may_repeat=False)
    web_2.follow(Step("kill %python", []))
    web_1.follow(Step(requests, ["Welcome from web-1", "Welcome from web-1"]))
    web_1.follow(Step(alerts, ["Health check web has been failing on web-2 ..."]))
    web_2.follow(Step("python -m http.server -d ~/try-shop 8000 &> try/shop.log &", []))
    web_1.follow(Step(alerts, ["...", "... is passing again on web-2 ..."]))


def test_its_commands_print_what_it_shows(tmp_path: Path) -> None:
    with new_hosts(tmp_path) as (first, second), log_in(first) as web_1, log_in(second) as web_2:
        readers = {"web-1": [web_1], "web-2": [web_2], "both hosts": [web_1, web_2]}

        def follow(text: str) -> None:
            text = text.replace("10.0.0.5", first.ip).replace("10.0.0.6", second.ip)
            for where, step in pasted_steps(text):
                for reader in readers[where]:
                    reader.follow(step, may_repeat=step.commands.startswith(QUERIES))

        steps, clean_up = TUTORIAL.split("\n## Clean up\n")
        web_1.follow(Step("cd clone", []))
        follow(steps)
        assert second.run("stat -c %a ~ada/gossipd/try/cluster.secret") == "600\n"

        follow_next_steps(web_1, web_2)

        # Without a working server, discovery returns no host.
        dig = "dig +short @127.0.0.1 -p 5301 shop.service.gossip"
        web_1.follow(Step("kill %python", []))
        web_1.follow(Step(dig, [second.ip]))
        web_2.follow(Step("kill %python", []))
        web_1.follow(Step(f"{dig} | wc -l", ["0"]))

        follow(clean_up)
        servers = "ss -Hltn sport != :22"
        for host in (first, second):
            wait_until(lambda host=host: not host.run(servers), f"the end of the servers on {host.name}")
