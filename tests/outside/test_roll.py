"""`gossipd roll` behind a real HAProxy under constant load, and the same hosts as an Ansible inventory."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from tests.outside.programs import CACHE_DIR, debian, fetch_once
from tests.support.deploy.containers import ContainerHost, ContainerSite, container_hosts
from tests.support.deploy.shop import start_shop, steady_requests
from tests.support.doc_samples import shipped
from tests.support.polling import wait_until
from tests.support.terminal.emulator import Terminal

pytestmark = pytest.mark.long
ANSIBLE = "ansible-core==2.22.1"
RELEASE = "'echo {} | sudo tee /srv/release; sudo systemctl restart shop'"


@pytest.fixture(scope="module")
def site() -> Iterator[ContainerSite]:
    """Six hosts, of which the first is the load balancer for the next three."""
    with container_hosts(6, "400m") as site:
        one, *webs, five, six = site
        for web in webs[:3]:
            start_shop(web)
        rows = [f"ada@{one.ip} lb-1 role=lb dns.listen=:5301", f"ada@{five.ip} db-1", f"ada@{six.ip} db-2"]
        check = "checks.shop=http://127.0.0.1:8080/"
        rows += [f"ada@{web.ip} web-{at} role=web http=8080 {check}" for at, web in enumerate(webs[:3], 1)]
        for machine in site:
            machine.add_user("ada")
        (site.home / "machines").write_text("\n".join(rows))
        site.run_as_operator("gossipd secret >secret; gossipd install --secret secret --machines machines")
        yield site


@contextmanager
def balanced(site: ContainerSite) -> Iterator[None]:
    """Run HAProxy on the first host, configured as in docs/DISCOVERY.md."""
    haproxy, config = debian("haproxy"), site.home / "haproxy.cfg"
    config.write_text(shipped("haproxy-dns.cfg").replace("bind 127.0.0.1:8080", "bind :8080"))
    with (site.home / "haproxy.log").open("wb") as log:
        process = subprocess.Popen(
            [*site.netns_prefix(1), haproxy, "-db", "-f", config], stdout=log, stderr=log
        )
    try:
        all_serve = {f"200 m{number} old" for number in (2, 3, 4)}
        wait_until(lambda: {*served(site, "true")} == all_serve, (site.home / "haproxy.log").read_text)
        yield
    finally:
        process.kill()
        process.wait()


def served(site: ContainerSite, line: str, status: int = 0) -> dict[str, int]:
    """Return the responses that clients receive while the operator runs a command."""
    with steady_requests(next(iter(site)), 8080) as answers:
        said = site.run_as_operator(f"sleep 1; {line}; status=$?; sleep 1; exit $status", status)
    (site.home / "said").write_text(said)
    return answers


def releases(webs: list[ContainerHost]) -> list[str]:
    return [web.run("cat /srv/release").strip() for web in webs]


def test_no_request_fails_and_a_broken_release_reaches_only_one_host(site: ContainerSite) -> None:
    _, *webs = list(site)[:4]
    roll = f"gossipd roll role=web --at ada@{webs[1].ip}"
    with balanced(site):
        answers = served(site, f"{roll} -- {RELEASE.format('new')}")
        assert {answer.split()[0] for answer in answers} == {"200"}, answers
        assert releases(webs) == ["new", "new", "new"] and sum(answers.values()) > 500

        answers = served(site, f"{roll} --health-timeout-s 5 -- {RELEASE.format('broken')}", 1)
        assert {answer.split()[0] for answer in answers} == {"200"}, answers
        assert releases(webs) == ["broken", "new", "new"]
        said = (site.home / "said").read_text()
        assert "web-1  drained, restarted: health check shop failed: HTTP 500 (waited 5 s; " in said
        assert "web-1 remains drained; web-2 and web-3 were not updated. Resume with --from web-1." in said

        webs[0].run("echo new >/srv/release")
        webs[0].press_power_button()  # once it is off
        answers = served(site, f"{roll.replace('role=web', 'web-1')} -- sudo systemctl reboot")
        webs[0].wait_booted()
        assert {answer.split()[0] for answer in answers} == {"200"}, answers
        assert "web-1  drained, rebooted, healthy after " in (site.home / "said").read_text()
        assert "drained" not in webs[0].run("gossipd members")


def test_ansible_reaches_all_and_ssh_knows_their_names(site: ContainerSite) -> None:
    first = next(iter(site))
    home = CACHE_DIR / ANSIBLE.replace("==", "-")
    install = [home / "bin" / "pip", "install", "--quiet", "--disable-pip-version-check", ANSIBLE]
    fetch_once(home / "ready", [sys.executable, "-m", "venv", home], install, ["touch", home / "ready"])
    inventory = Path(site.home, "members")
    inventory.write_text(f'#!/bin/sh\nexec gossipd inventory --at ada@{first.ip} "$@"\n')
    inventory.chmod(0o755)
    assert site.run_as_operator(f"{home}/bin/ansible -i members all -m ping").count("SUCCESS") == 6
    assert site.run_as_operator(f"{home}/bin/ansible -i members role_web -m ping").count("SUCCESS") == 3

    site.run_as_operator(f"ssh root@{first.ip} gossipd follow --template ssh_config --output - >names")
    site.run_as_operator(f"cat ssh_config >all; echo 'Match all\n Include {site.home}/names' >>all")
    assert site.run_as_operator("ssh -F all ada@web-2 uname -n") == "m3\n"


def test_real_sudo_with_a_password_in_several_login_shells(tmp_path: Path) -> None:
    with container_hosts(2, "400m") as site:
        bash, tcsh = site
        bash.add_user("ada", "secret")
        tcsh.add_user("ada", "secret", "/usr/bin/tcsh")
        site.run_as_operator(
            f"gossipd install --set tls.mode=off --tag role=web root@{bash.ip} root@{tcsh.ip}"
        )

        def roll(arguments: str, status: int = 0) -> list[str]:
            line = f"exec gossipd roll --at ada@{bash.ip} --settle-s 0 {arguments}"
            with closing(Terminal(tmp_path, site.operator_command(line))) as terminal:
                terminal.wait_line(r".*\[sudo\] password for ada:")
                terminal.type("secret\r")
                wait_until(lambda: not terminal.read(), lambda: "\n".join(terminal.lines()), 200)
                assert terminal.wait_exit() == status, terminal.lines()
                assert sum(": [sudo] password" in each for each in terminal.lines()) == 1, terminal.lines()
                return terminal.lines()

        said = roll("role=web -- 'echo $0; sudo systemctl restart gossipd; sudo id -u; (nohup sleep 600 &)'")
        assert {"m1  | bash", "m2  | tcsh", "m1  | 0", "m2  | 0"} <= {*said}, said
        assert bash.run("pgrep -c -x sleep") == tcsh.run("pgrep -c -x sleep") == "1\n"
        assert "m2  | 0" in roll("m2 --tty -- sudo id -u")
        roll("m1 --timeout-s 3 -- sudo sleep 700", status=1)
        wait_until(lambda: not bash.run("pgrep -f 'sleep 70[0]'", status=None), "root's process to end")
        bash.press_power_button()  # once it is off
        said = roll("m1 -- 'sudo systemctl reboot; sleep 600'")
        assert any(line.startswith("m1  drained, rebooted, up after") for line in said), said
