"""The commands of docs/NGINX.md on four Debian hosts with real systemd, sshd and nginx.

Only the network and the webhook's URL are replaced. The output must be what the page shows, except for times.
"""

import json
import re
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from tests.support.alerts import webhook_receiver
from tests.support.deploy.containers import PACKAGES, ContainerHost, ContainerSite, container_hosts
from tests.support.deploy.shop import start_shop, steady_requests
from tests.support.doc_samples import sample
from tests.support.doc_sessions import Step, is_as_shown, pasted_steps
from tests.support.polling import DEADLINE_S, wait_until
from tests.support.processes import ROOT

pytestmark = pytest.mark.long
WEBHOOK = "10.9.0.250:9000"  # on the operator's workstation
# Commands that only read. A reader repeats them until a change has arrived; all others must work at once.
QUERIES = ("gossipd services", "cat /", "curl ")
SETTINGS = "/etc/gossipd/gossipd.toml"
UPSTREAM = "/etc/nginx/conf.d/shop-upstream.conf"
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
    upstream = balancer.root / UPSTREAM.removeprefix("/")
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


@contextmanager
def guide_hosts(packages: str = "nginx") -> Iterator[ContainerSite]:
    """What the guide requires: a host with nginx, three with the application, and a webhook."""
    with container_hosts(4, "400m", f"{PACKAGES},{packages}") as site:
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


@pytest.fixture
def site() -> Iterator[ContainerSite]:
    with guide_hosts() as site:
        yield site


def read_sections() -> list[str]:
    """Return the guide's numbered sections."""
    return re.split(r"\n## \d\. ", adapt((ROOT / "docs" / "NGINX.md").read_text("utf-8")))[1:]


def set_up(site: ContainerSite) -> None:
    """Follow the guide until nginx serves the shop."""
    balancer, *_ = site
    for section in read_sections()[:2]:
        follow_section(site, section)
    wait_until(lambda: balancer.run("curl -s 127.0.0.1").endswith(" old"), "the shop, not the default site")


def test_the_guide_works_as_shown_and_no_request_fails(site: ContainerSite) -> None:
    fail, repair, drain, deploy = read_sections()[2:]
    balancer, web_1, web_2, web_3 = site
    set_up(site)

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

    # The page only states these. `follow` outlasts its node, and at first drops a host that left.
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


@contextmanager
def one_alert(site: ContainerSite, event: str, text: str, within_s: float = 60) -> Iterator[None]:
    """Require that the block causes one alert in time, which contains `text`."""
    before = len(read_alerts(site))
    yield
    wait_until(lambda: read_alerts(site)[before:], f"an alert with {text!r}", within_s)
    (alert,) = read_alerts(site)[before:]
    assert alert["event"] == event and text in alert["text"], alert


@contextmanager
def alerts_about(site: ContainerSite, event: str, *checks: str) -> Iterator[None]:
    """Require that the block causes alerts about exactly these checks or problems of lb-1, once each.

    Failures that begin together may share an alert. Prints the delays, which `pytest -rP` shows.
    """
    before = len(read_alerts(site))
    began = time.time()

    def list_reported() -> list[tuple[str, str, str]]:
        alerts = read_alerts(site)[before:]
        return [
            (alert["event"], each["name"], each["service"]) for alert in alerts for each in alert["machines"]
        ]

    yield
    within_s = 90 if event == "lost" else DEADLINE_S  # after a repeated failure, a recovery is held back
    wait_until(lambda: len(list_reported()) >= len(checks), lambda: str(read_alerts(site)), within_s)
    assert set(list_reported()) == {(event, "lb-1", check) for check in checks}, read_alerts(site)
    assert len(list_reported()) == len(checks), read_alerts(site)
    for alert in read_alerts(site)[before:]:
        print(f"after {alert['at'] - began:.0f} s: {alert['text']}")


def request_page(site: ContainerSite) -> str:
    """Return the HTTP status that a visitor gets, or "000" without a response."""
    balancer, *_ = site
    return site.run_as_operator(f"curl -s -m 30 -o /dev/null -w '%{{http_code}}' {balancer.ip}", None)


def test_a_site_that_is_down_causes_one_alert(site: ContainerSite) -> None:
    balancer, *_ = site
    set_up(site)

    # Gossip still works, and each web server passes its own check.
    nft = [*site.netns_prefix(balancer.number), "nft"]
    rules = "type filter hook output priority 0; tcp dport 8080 drop;"
    with alerts_about(site, "lost", "site"):
        subprocess.run([*nft, f"table inet firewall {{ chain output {{ {rules} }}; }}"], check=True)
    assert request_page(site) in ("502", "504")
    with alerts_about(site, "back", "site"):
        subprocess.run([*nft, "delete table inet firewall"], check=True)
    assert request_page(site) == "200"

    with alerts_about(site, "lost", "site"):
        balancer.run("systemctl kill -s KILL nginx")
    assert request_page(site) == "000"
    assert "Health check site has been failing" in balancer.run("gossipd doctor", 1)
    with alerts_about(site, "back", "site"):
        balancer.run("systemctl start nginx")
    assert request_page(site) == "200"
    assert [alert["event"] for alert in read_alerts(site)] == ["test", "lost", "back", "lost", "back"]

    # The repair may need these commands, so neither may wait for the unhealthy balancer.
    balancer.run("systemctl stop nginx")
    wait_until(lambda: "site fails" in balancer.run("gossipd members"), "lb-1 to be unhealthy")
    site.run_as_operator("gossipd install --secret cluster.secret --machines machines --tag release=2")
    site.run_as_operator(f"gossipd roll role=web --at root@{balancer.ip} -- systemctl restart shop")


def test_a_broken_follow_is_harmless_and_causes_one_alert(site: ContainerSite) -> None:
    balancer, *webs = site
    set_up(site)
    balancer.run("gossipd files nginx.j2 >good.j2; cp good.j2 shop.j2")
    balancer.run(
        "sed -i 's,--template nginx,--template /root/shop.j2,' /etc/systemd/system/gossipd-follow.service"
    )
    # Neither a repeated installation nor a boot may lose the checks or cause an alert.
    site.run_as_operator("gossipd install --secret cluster.secret --machines machines")
    balancer.run("systemctl stop gossipd")
    balancer.cut_power()
    balancer.switch_on()
    wait_until(lambda: UPSTREAM in balancer.run("journalctl -b -u gossipd-follow"), "the first update")
    assert "member_ill" not in balancer.run("journalctl -b -u gossipd")

    drop_in = "/run/systemd/system/nginx.service.d"
    break_reload = f"mkdir {drop_in}; printf '[Service]\\nExecReload=\\nExecReload=false' >{drop_in}/a.conf"
    faults = {
        "has stopped reporting": ("systemctl stop gossipd-follow", "systemctl start gossipd-follow"),
        "or hangs": ("systemctl kill -s STOP gossipd-follow", "systemctl kill -s CONT gossipd-follow"),
        "is undefined": ("echo '{{ typo }}' >>shop.j2", "cp good.j2 shop.j2"),
        "--validate exited": ("sed -i 's/server /sever /' shop.j2", "cp good.j2 shop.j2"),
        "--exec exited": (
            f"{break_reload}; systemctl daemon-reload; echo '# new' >>shop.j2",
            f"rm -r {drop_in}; systemctl daemon-reload",
        ),
    }
    with steady_requests(balancer, 80) as answers:
        for reason, (cause, repair) in faults.items():
            with one_alert(site, "lost", reason):
                balancer.run(cause)
            assert reason in balancer.run("gossipd doctor", 1)
            wait_for_upstream(balancer, *webs)
            with one_alert(site, "back", "is passing again on lb-1"):
                balancer.run(repair)
                wait_until(lambda: "fails" not in balancer.run("gossipd checks", None), "the repair")
            # Under the same name, the next fault would count as flapping, and its recovery take minutes.
            balancer.run(f"sed -i 's/^upstream/&x/' {SETTINGS}; systemctl reload gossipd")
    assert {answer.split()[0] for answer in answers} == {"200"}, answers
    assert [alert["event"] for alert in read_alerts(site)] == ["test", *["lost", "back"] * len(faults)]


def test_a_new_balancer_gets_two_upstreams_and_follow_stops_during_an_update(site: ContainerSite) -> None:
    balancer, web_1, *webs = site
    follow_section(site, read_sections()[0])
    locations = "location / { proxy_pass http://shop; } location /api { proxy_pass http://api; }"
    balancer.run("cat >/etc/nginx/conf.d/shop.conf", text=f"server {{ listen 81; {locations} }}")
    balancer.run(
        "cd /etc/systemd/system; gossipd files gossipd-follow.service >gossipd-follow.service; "
        "sed 's/name=shop/name=api/; s/shop-upstream/api-upstream/' gossipd-follow.service >api.service; "
        "systemctl start gossipd-follow api"
    )
    wait_until(
        lambda: balancer.run("curl -s 127.0.0.1:81/api", None).endswith(" old"),
        lambda: balancer.run("journalctl -u gossipd-follow -u api"),
    )

    balancer.run("systemctl stop api")
    slow_nginx = '#!/bin/sh\ntouch /run/testing; sleep 3; exec /usr/sbin/nginx "$@"'
    balancer.run("cat >/usr/local/sbin/nginx; chmod +x /usr/local/sbin/nginx", text=slow_nginx)
    web_1.run("gossipd drain")
    balancer.run("until test -e /run/testing; do sleep 0.1; done; timeout 30 systemctl stop gossipd-follow")
    wait_for_upstream(balancer, *webs)
    balancer.run("test ! -e /etc/nginx/conf.d/.shop-upstream.conf.pending")


def wait_for_service(site: ContainerSite, summary: str) -> None:
    """Wait until lb-1 gives this summary of the service, and each web server has then answered requests."""
    balancer, *webs = site
    wait_until(
        lambda: f": {summary}\n" in balancer.run("gossipd services"), lambda: balancer.run("gossipd services")
    )
    targets = {web: count_requests(web) + 100 for web in webs}
    wait_until(lambda: all(count_requests(web) >= targets[web] for web in webs), "requests to every server")


def test_the_site_survives_a_mistyped_setting_and_a_firewall(site: ContainerSite) -> None:
    balancer, *webs = site
    set_up(site)
    with no_failed_request(balancer):
        for web in webs:
            web.run(f"cp {SETTINGS} good.toml; printf '[helth]\\nevery_s = 5\\n' >>{SETTINGS}")
            web.run("systemctl restart gossipd", 1)
        wait_for_service(site, "3 of 3 healthy, 3 only by the fallback check")
        for web in webs:
            web.run(f"cp good.toml {SETTINGS}; systemctl start gossipd")
        wait_for_service(site, "3 of 3 healthy")

    nft = [*site.netns_prefix(balancer.number), "nft"]
    rules = "type filter hook input priority 0; tcp dport 5001 drop; tcp sport 5001 drop;"
    with no_failed_request(balancer):
        subprocess.run([*nft, f"table inet firewall {{ chain input {{ {rules} }}; }}"], check=True)
        wait_for_service(site, "3 of 3 healthy, 3 only by the fallback check")
        wait_until(lambda: read_alerts(site)[-1]["event"] == "lost", "an alert about the partition")
        balancer.run("systemctl restart gossipd")
        wait_for_service(site, "3 of 3 healthy, 3 only by the fallback check")

    # The list is not frozen meanwhile.
    webs[0].run("systemctl stop shop")
    wait_for_upstream(balancer, *webs[1:])
    webs[0].run("systemctl start shop")
    wait_for_upstream(balancer, *webs)

    with no_failed_request(balancer):
        subprocess.run([*nft, "delete table inet firewall"], check=True)
        wait_for_service(site, "3 of 3 healthy")


def test_a_mistyped_check_stops_the_installation_at_the_first_host(site: ContainerSite) -> None:
    balancer, *webs = site
    set_up(site)
    install = "gossipd install --secret cluster.secret --machines {} 2>&1"
    site.run_as_operator("sed s/127.0.0.1:8080/127.0.0.1:8008/ machines >mistyped")
    with no_failed_request(balancer):
        printed = site.run_as_operator(install.format("mistyped") + "; echo status $?")
        (broken,) = re.findall(".*health check shop fails after the restart: refuses connections", printed)
        assert "left unchanged" in printed and "status 1" in printed
        wait_for_upstream(balancer, *(web for web in webs if f"{web.ip} " not in broken))
        assert "fail" not in site.run_as_operator(install.format("machines"))
        wait_for_service(site, "3 of 3 healthy")


def test_the_balancer_reports_what_it_knows(site: ContainerSite) -> None:
    balancer, *webs = site
    set_up(site)

    def run_on_webs(line: str, status: int = 0) -> None:
        for web in webs:
            web.run(line, status)

    with one_alert(
        site, "lost", "lb-1: the fallback check of service shop fails on healthy instances (HTTP 400)"
    ):
        run_on_webs("touch /srv/public-name-only")
        assert "#name=HOST" in balancer.run("gossipd doctor", 1)
    with one_alert(site, "back", "lb-1: the fallback check of service shop no longer fails"):
        balancer.run(f"sed -i 's,}}/health,&#name=shop,' {SETTINGS}; systemctl reload gossipd")

    with one_alert(site, "lost", "lb-1: service shop depends on its fallback check", 90):
        run_on_webs(f"cp {SETTINGS} good.toml; printf '[helth]\\nevery_s = 5\\n' >>{SETTINGS}")
        run_on_webs("systemctl restart gossipd", 1)
    with one_alert(site, "back", "lb-1: service shop no longer depends"):
        run_on_webs(f"cp good.toml {SETTINGS}; systemctl start gossipd")

    drop_in = "/run/systemd/system/gossipd.service.d"
    run_on_webs(
        f"mkdir {drop_in}; printf '[Service]\\nRestart=no' >{drop_in}/a.conf; systemctl daemon-reload"
    )
    with one_alert(site, "lost", "The hosts are still up"):
        run_on_webs("systemctl kill -s KILL gossipd")
    with alerts_about(site, "lost", "gossipd:service_unhealthy:shop", "site"):
        run_on_webs("systemctl stop shop")
    with alerts_about(site, "back", "gossipd:service_unhealthy:shop", "site"):
        run_on_webs("systemctl start shop")
    texts = " ".join(alert["text"] for alert in read_alerts(site))
    assert "lb-1: service shop has no healthy instance" in texts
    assert "lb-1: service shop no longer lacks a healthy instance" in texts


def let_rounds_pass(host: ContainerHost, count: int) -> None:
    """Wait while a node completes `count` gossip rounds of three seconds."""

    def read_round() -> int:
        return json.loads(host.run("gossipd status --brief --json", None))["round"]

    last = read_round() + count
    wait_until(lambda: read_round() >= last, f"{count} rounds", 60 + 3 * count)


def test_ordinary_work_causes_no_alert(site: ContainerSite) -> None:
    balancer, *webs = site
    set_up(site)
    site.run_as_operator("gossipd install --secret cluster.secret --machines machines --tag release=2")
    balancer.run("systemctl restart gossipd gossipd-follow")
    wait_for_upstream(balancer, *webs)

    balancer.run("systemctl restart nginx")
    balancer.shut_down()
    balancer.switch_on()
    wait_until(lambda: request_page(site) == "200", "the site after lb-1's reboot")

    webs[0].run("systemctl stop gossipd shop")
    webs[0].cut_power()
    let_rounds_pass(balancer, 10)
    webs[0].switch_on()
    wait_for_upstream(balancer, *webs)

    site.run_as_operator(f"gossipd roll role=web --at root@{balancer.ip} -- systemctl restart shop")
    for web in webs[:2]:
        web.run("gossipd drain")
    let_rounds_pass(balancer, 10)
    webs[0].run("gossipd undrain")
    slow_deploy = "sh -c 'systemctl stop shop; sleep 30; systemctl start shop'"
    site.run_as_operator(f"gossipd roll web-1 --at root@{balancer.ip} -- {slow_deploy}")
    webs[1].run("gossipd undrain")

    for host in (*webs, balancer):
        host.run("systemctl stop gossipd")
    for host in site:
        host.cut_power()
    balancer.switch_on()
    let_rounds_pass(balancer, 28)  # the check `site` fails for longer than the default `health.startup_s`
    for web in webs:
        web.switch_on()
    wait_for_upstream(balancer, *webs)
    let_rounds_pass(balancer, 10)
    assert [alert["event"] for alert in read_alerts(site)] == ["test"], read_alerts(site)

    for web in webs:  # this is no ordinary work, because it takes the site down
        web.run("gossipd drain")
    wait_until(lambda: len(read_alerts(site)) > 1, "the alert")
    assert read_alerts(site)[1]["text"].startswith("Health check site has been failing on lb-1")


def test_removing_and_adding_a_web_server_causes_no_alert(site: ContainerSite) -> None:
    balancer, *webs = site
    set_up(site)
    removal = read_sections()[-1].partition("\n## Removing a web server\n")[2]
    uninstall, retire, replace_seeds = re.findall(r"^ {7}(gossipd (?:.*\\\n)*.*)", removal, re.MULTILINE)
    with no_failed_request(balancer):
        webs[2].run("gossipd drain")
        wait_for_upstream(balancer, *webs[:2])
        site.run_as_operator(uninstall)
        balancer.run(retire)
        site.run_as_operator("grep web-3 machines >removed; sed -i /web-3/d machines")
        site.run_as_operator(replace_seeds)
        wait_for_upstream(balancer, *webs[:2])

        site.run_as_operator("cat removed >>machines")
        site.run_as_operator("gossipd install --secret cluster.secret --machines machines")
        wait_for_service(site, "3 of 3 healthy")
    let_rounds_pass(balancer, 10)
    assert [alert["event"] for alert in read_alerts(site)] == ["test"], read_alerts(site)
