"""The commands of docs/NGINX.md on four Debian hosts with real systemd, sshd and nginx.

Only the network and the webhook's URL are replaced. The output must be what the page shows, except for times.
"""

from __future__ import annotations

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from tests.support.alerts import webhook_receiver
from tests.support.deploy.containers import PACKAGES, ContainerHost, ContainerSite, container_hosts
from tests.support.deploy.shop import start_shop, steady_requests
from tests.support.doc_samples import sample
from tests.support.doc_sessions import Step, is_as_shown, pasted_steps
from tests.support.polling import wait_until
from tests.support.processes import ROOT

pytestmark = pytest.mark.long
WEBHOOK = "10.9.0.250:9000"  # on the operator's workstation
# Commands that only read. A reader repeats them until a change has arrived; all others must work at once.
QUERIES = ("gossipd services", "cat /", "curl ")
TIMES = re.compile(r"\d\d:\d\d UTC|\b\d+ (?:s|seconds|minutes?)\b")


def adapt(text: str) -> str:
    """Return a text of the manual with the addresses of the test's network."""
    return text.replace("10.0.0.", "10.9.0.").replace("https://alerts.example.org", f"http://{WEBHOOK}")


def matches(printed: str, shown: list[str]) -> bool:
    lines = [line for line in printed.splitlines() if line]
    return is_as_shown(lines, [TIMES.sub("...", line) for line in shown])


def follow_step(site: ContainerSite, where: str, step: Step) -> None:
    """Run a block of commands on the host that the guide calls `where`, and compare the output."""
    hosts = dict(zip(("lb-1", "web-1", "web-2", "web-3"), site, strict=True))
    run = site.run_as_operator if where == "your workstation" else hosts[where].run
    if step.commands.startswith(QUERIES):
        wait_until(
            lambda: matches(run(step.commands, None), step.shown),
            lambda: step.commands + run(step.commands, None),
        )
    else:
        printed = run(f"set -e\n{step.commands}")
        assert matches(printed, step.shown), step.commands + printed


def follow_section(site: ContainerSite, section: str) -> None:
    """Follow a section's steps, and wait for the alerts that it quotes."""
    for where, step in pasted_steps(section):
        follow_step(site, where, step)
    for quoted in re.findall(r"^> (.*)$", section, re.MULTILINE):
        wait_until(
            lambda quoted=quoted: matches(read_alerts(site)[-1]["text"], [quoted]),
            lambda: str(read_alerts(site)),
        )


def read_alerts(site: ContainerSite) -> list[dict[str, Any]]:
    return [json.loads(line) for line in (site.home / "alerts").read_text().splitlines()]


def wait_for_upstream(balancer: ContainerHost, *webs: ContainerHost) -> None:
    """Wait until the file that `follow` writes lists exactly these hosts."""
    upstream = balancer.root / "etc/nginx/conf.d/shop-upstream.conf"
    wait_until(
        lambda: re.findall(r"server (\S+):8080;", upstream.read_text()) == [web.ip for web in webs],
        lambda: upstream.read_text() + balancer.run("journalctl -u gossipd-follow"),
    )


def count_requests(web: ContainerHost) -> int:
    """Return how many requests of clients, not of the health check, the application has answered."""
    return web.run("journalctl -u shop -o cat").count('"GET / ')


def is_bypassed(drained: ContainerHost, other: ContainerHost) -> bool:
    """Return whether `drained` answers no request while `other` answers thirty."""
    before = count_requests(drained)
    target = count_requests(other) + 30
    wait_until(lambda: count_requests(other) >= target, f"requests to {other.name}")
    return count_requests(drained) == before


@contextmanager
def no_failed_request(balancer: ContainerHost) -> Iterator[dict[str, int]]:
    """Send requests during the block. None may fail, not even one that nginx then retries on another host."""
    errors = balancer.root / "var/log/nginx/error.log"
    errors.write_text("")
    with steady_requests(balancer, 80) as answers:
        yield answers
    assert {answer.split()[0] for answer in answers} == {"200"}, answers
    assert "upstream" not in errors.read_text()


@pytest.fixture
def site() -> Iterator[ContainerSite]:
    """What the guide requires: a host with nginx, three with the application, and a webhook."""
    with container_hosts(4, "400m", f"{PACKAGES},nginx") as site:
        _, *webs = site
        for web in webs:
            web.run("systemctl disable --now nginx")
            start_shop(web)
        command = [sys.executable, webhook_receiver.__file__, str(site.home / "alerts"), WEBHOOK]
        with subprocess.Popen([*site.netns_prefix(site.number), *command]) as webhook:
            try:
                yield site
            finally:
                webhook.kill()


def test_the_guide_works_as_shown_and_no_request_fails(site: ContainerSite) -> None:
    guide = adapt((ROOT / "docs" / "NGINX.md").read_text("utf-8"))
    _, install, connect, fail, repair, drain, deploy = re.split(r"\n## \d\. ", guide)
    balancer, web_1, web_2, web_3 = site
    follow_section(site, install)
    follow_section(site, connect)
    wait_until(lambda: balancer.run("curl -s 127.0.0.1").endswith(" old"), "the shop, not the default site")

    with steady_requests(balancer, 80) as answers:
        follow_section(site, fail)
        wait_for_upstream(balancer, web_1, web_3)
    assert {answer.split()[0] for answer in answers} == {"200"}, answers
    follow_section(site, repair)
    wait_for_upstream(balancer, web_1, web_2, web_3)

    with no_failed_request(balancer) as answers:
        begin, confirm, end = pasted_steps(drain)
        follow_step(site, *begin)
        follow_step(site, *confirm)
        wait_until(lambda: is_bypassed(web_3, web_1), "the end of the requests to web-3")
        web_3.run("systemctl restart shop")
        wait_until(lambda: web_3.run("curl -s 127.0.0.1:8080", None) == "m4 old", "the shop to start")
        follow_step(site, *end)
        wait_for_upstream(balancer, web_1, web_2, web_3)

        for web in (web_1, web_2, web_3):
            web.run("echo new >/srv/release")
        follow_section(site, deploy)
    assert {"200 m2 new", "200 m3 new", "200 m4 new"} <= answers.keys() and sum(answers.values()) > 500

    # The page only states these. `follow` outlasts its node, and drops a host whose node is stopped.
    with no_failed_request(balancer):
        balancer.run("systemctl stop gossipd")
        balancer.run("systemctl start gossipd")
        web_1.run("systemctl stop gossipd")
        wait_for_upstream(balancer, web_2, web_3)
        web_1.run("systemctl start gossipd")
        wait_for_upstream(balancer, web_1, web_2, web_3)

    alerts = read_alerts(site)
    assert [alert["event"] for alert in alerts] == ["test", "lost", "back"]
    documented = json.loads(adapt(sample("json", "ALERTS.md")))
    received = {key: value for key, value in alerts[1].items() if key not in ("at", "from")}
    assert matches(received["text"], [documented["text"]])
    assert received == documented | {"text": received["text"], "since": received["since"]}

    # The unit starts at boot, and catches up with what changed meanwhile.
    balancer.cut_power()
    web_2.run("gossipd drain")
    balancer.switch_on()
    wait_for_upstream(balancer, web_1, web_3)
