"""Outage scenarios for twelve hosts in three racks, each with the alerts that it should cause."""

import json
import os
import re
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from datetime import datetime
from math import inf
from typing import NamedTuple

from gossip.core.wire.address import Address
from gossip.features.alerts.scheduler import rank_senders
from tests.support.alerts import webhook_receiver
from tests.support.hosts.network import Host, HostNetwork
from tests.support.polling import wait_until
from tests.support.processes import settings

_SIZE = 12
_RACK = 4
_HOST_DOWN = r"web-7 \(\S+\) has been dead"
_FOUND = ("member_blacklisted", "member_ill")


class HostCluster:
    """Twelve hosts whose nodes send alerts, and one host for the webhook receiver."""

    def __init__(self, lan: HostNetwork) -> None:
        self.lan = lan
        (self.chat_host,) = lan.add(1)
        self._posts = lan.home / "chat"
        self._posts.touch()
        self._chat: subprocess.Popen[bytes] | None = None
        self.open_chat()
        self.hosts = lan.add(_SIZE)
        self.began = 0.0

    def open_chat(self) -> None:
        where = ("ip", "netns", "exec", f"h{self.chat_host.number}")
        path = f"{os.environ.get('PATH', '')}:/usr/sbin:/sbin"
        command = [*self.lan.inside, *where, sys.executable, webhook_receiver.__file__, str(self._posts)]
        self._chat = subprocess.Popen([*command, f"{self.chat_host.ip}:9000"], env={"PATH": path})

    def close_chat(self) -> None:
        if self._chat is not None:
            self._chat.kill()
            self._chat.wait()

    def start(self, *liars: Host) -> None:
        """Start all nodes. The `liars` claim deliveries, but their alerts are discarded.

        They need the same URL as the others, because each receiver has its own senders.
        """
        for host in liars:
            self._posts.with_suffix(f".ignore-{host.ip}").touch()
        for host in self.hosts:
            self.run(host)
        self.lan.wait_all_agree()
        self.began = time.time()

    def run(self, host: Host) -> None:
        rack = "abc"[self.hosts.index(host) // _RACK]
        ill = f"exec:test ! -e {host.home}/ill"
        urls, data = f"http://{self.chat_host.ip}:9000/hook", host.home / "data"
        own = settings(notify__urls=urls, checks__web=ill, node__data_dir=data)
        host.run(self.hosts[0], "--name", f"web-{host.number}", "--tag", f"rack={rack}", *own)

    def senders(self, *but: Host) -> list[Host]:
        """Return the living hosts in the order in which they would send now."""
        by_address = {Address.parse(host.address): host for host in self.hosts if host not in but}
        return [by_address[address] for address in rank_senders([*by_address], time.time())]

    def messages(self) -> list[dict[str, object]]:
        """Return the alerts received since the outage began."""
        posts = map(json.loads, self._posts.read_text().splitlines())
        return [each for each in posts if each["at"] >= self.began]

    def found_at(self) -> float:
        """Return when any node first detected a failure."""
        first = inf
        for log in self.lan.home.glob("*/*.log"):
            for line in log.read_text().splitlines():
                if any(f'"event":"{name}"' in line for name in _FOUND):
                    at = datetime.fromisoformat(json.loads(line)["ts"]).timestamp()
                    first = min(first, at) if at >= self.began else first
        return first


class OutageScenario(NamedTuple):
    """A fault, and the number of `messages` expected within `for_s` seconds, each matching `expected_text`.

    `recovery_messages` is the number of recovery alerts required in addition. If it is 0, they are ignored.
    """

    name: str
    what: str
    inject: Callable[[HostCluster], None]
    expected_text: str
    messages: int = 1
    for_s: float = 45.0
    recovery_messages: int = 0


def kill_process(site: HostCluster) -> None:
    site.start()
    site.hosts[5].kill()


def disconnect_host(site: HostCluster) -> None:
    site.start()
    site.lan.partition([site.hosts[5]])


def partition_rack(site: HostCluster) -> None:
    site.start()
    site.lan.partition(site.hosts[_RACK : 2 * _RACK])


def partition_half(site: HostCluster) -> None:
    site.start()
    site.lan.partition(site.hosts[: _SIZE // 2], site.hosts[_SIZE // 2 :])


def partition_half_for_a_minute(site: HostCluster) -> None:
    partition_half(site)
    time.sleep(60)
    site.lan.heal()


def partition_half_from_receiver(site: HostCluster) -> None:
    """Only the other half can send messages."""
    site.start()
    site.lan.partition(site.hosts[: _SIZE // 2])
    time.sleep(60)
    site.lan.heal()


def partition_majority_from_receiver(site: HostCluster) -> None:
    """Only a rack can send messages."""
    site.start()
    site.lan.partition(site.hosts[_RACK:], [*site.hosts[:_RACK], site.chat_host])
    time.sleep(60)
    site.lan.heal()


def fail_service(site: HostCluster) -> None:
    site.start()
    for host in site.hosts[::5]:
        (host.home / "ill").touch()


def restart_gracefully(site: HostCluster) -> None:
    site.start()
    site.hosts[5].stop()
    time.sleep(10)
    site.run(site.hosts[5])


def break_link(site: HostCluster) -> None:
    site.start()
    site.lan.partition([site.hosts[5]], [site.hosts[9]])


def flap(site: HostCluster) -> None:
    site.start()
    for _ in range(4):
        site.lan.partition([site.hosts[5]])
        time.sleep(12)
        site.lan.heal()
        time.sleep(12)


def flap_then_recover(site: HostCluster) -> None:
    flap(site)


def restart_all_others(site: HostCluster) -> None:
    site.start()
    victim, others = site.hosts[5], [host for host in site.hosts if host is not site.hosts[5]]
    site.lan.partition([victim])
    wait_until(lambda: len(site.messages()) > 0, site.lan.observations.format_summary)
    for host in others:
        host.stop()
    for host in others:
        site.run(host)
    time.sleep(30)
    site.lan.heal()


def kill_first_sender(site: HostCluster) -> None:
    site.start()
    site.hosts[5].kill()
    dead = site.hosts[5].address
    wait_until(
        lambda: len(site.lan.observations.find("dead", members=[dead])) > 0,
        site.lan.observations.format_summary,
    )
    site.senders(site.hosts[5])[0].kill()


def stop_receiver(site: HostCluster) -> None:
    site.start()
    site.close_chat()
    site.hosts[5].kill()
    time.sleep(30)
    site.open_chat()


def make_first_sender_lie(site: HostCluster) -> None:
    victim = site.hosts[5]
    site.start(site.senders(victim)[0])
    victim.kill()


def freeze_process(site: HostCluster) -> None:
    site.start()
    site.hosts[5].freeze()
    time.sleep(15)
    site.hosts[5].thaw()


OUTAGES = (
    OutageScenario("process", "a process is killed", kill_process, _HOST_DOWN),
    OutageScenario("machine", "a host is offline", disconnect_host, _HOST_DOWN),
    OutageScenario("rack", "a rack is partitioned", partition_rack, "Rack b has been unresponsive"),
    OutageScenario(
        "half",
        "half of the network is partitioned from the other",
        partition_half,
        "unable to reach 6 other hosts",
        2,
    ),
    OutageScenario(
        "half-minute",
        "half is partitioned from the other for 60 s",
        partition_half_for_a_minute,
        "unable to reach 6 other hosts",
        2,
        60,
        1,
    ),
    OutageScenario(
        "half-chat",
        "half is partitioned from the other and the receiver for 60 s",
        partition_half_from_receiver,
        "unable to reach",
        1,
        60,
        1,
    ),
    OutageScenario(
        "most-chat",
        "two racks are partitioned from the third and the receiver for 60 s",
        partition_majority_from_receiver,
        "unable to reach",
        1,
        60,
        1,
    ),
    OutageScenario(
        "service",
        "a health check fails on three hosts",
        fail_service,
        "web has been failing on 3 of 12",
        for_s=60,
    ),
    OutageScenario("restart", "a host restarts gracefully", restart_gracefully, "", 0),
    OutageScenario("link", "one link is broken", break_link, "", 0),
    OutageScenario("flapping", "a host flaps", flap, "web-7", for_s=20),
    OutageScenario("steady", "a host flaps and then recovers", flap_then_recover, "web-7", 1, 300, 1),
    OutageScenario(
        "restarts",
        "all others restart while a host is offline",
        restart_all_others,
        _HOST_DOWN,
        1,
        60,
        1,
    ),
    OutageScenario("speaker", "the first sender dies", kill_first_sender, "web-7"),
    OutageScenario("chat", "the receiver is down for 30 s", stop_receiver, _HOST_DOWN),
    OutageScenario(
        "liar", "the first sender falsely claims delivery", make_first_sender_lie, _HOST_DOWN, for_s=330
    ),
    OutageScenario("freeze", "a process is frozen for 15 s", freeze_process, _HOST_DOWN),
)


class ScenarioOutcome(NamedTuple):
    """The number of alerts, how many of them named the cause, and the delay of the first after detection."""

    messages: int
    right: int
    after_s: float
    texts: Sequence[str]


def run_scenario(lan: HostNetwork, outage: OutageScenario, *, stop_early: bool = False) -> ScenarioOutcome:
    """Inject a fault and return the outcome. With `stop_early`, return as soon as the alerts have arrived."""
    site = HostCluster(lan)
    try:
        outage.inject(site)
        if stop_early:
            wait_until(lambda: len(site.messages()) >= outage.messages, site.lan.observations.format_summary)
        else:
            time.sleep(outage.for_s)
        messages = [each for each in site.messages() if each["event"] != "back" or outage.recovery_messages]
        texts = [str(each["text"]) for each in site.messages()]
        right = sum(
            each["event"] == "back" or bool(re.search(outage.expected_text, str(each["text"])))
            for each in messages
        )
        after_s = float(str(messages[0]["at"])) - site.found_at() if messages else inf
        return ScenarioOutcome(len(messages), right, after_s, texts)
    finally:
        site.close_chat()
