"""Simulated nodes that send alerts, with access to each node's `status`, history and web summary.

The protocol, the notifier and all texts are the real ones. Only the clock, network and receiver are
simulated.
"""

import re
from collections.abc import Iterable, Mapping
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from gossip.common.config.loader import flatten_tables, load_settings
from gossip.common.util.program import FROM_PYTHON_OPTION
from gossip.core.effects import Instant
from gossip.core.views.history import History
from gossip.core.views.models import HistoryEntry
from gossip.core.wire.address import Address
from gossip.features.alerts import notifier as notifier_module
from gossip.features.alerts.delivery import MaybeDelivered, NotDelivered, Refused
from gossip.features.alerts.formatting import compose_alert
from gossip.features.alerts.notifier import Notifier
from gossip.lab.sim.network import isolate
from gossip.lab.sim.node import SimNode
from gossip.lab.sim.world import SimulatedWorld
from gossip.server.commands import show
from gossip.server.commands.registry import run_command
from tests.support.fake_node import FakeNodeApi
from tests.support.problems import read_outages_in_status, summarize_page

_CHAT = "exec:true"


class AlertingCluster:
    """Nodes named m1, m2 and so on, in racks of four. `posts` lists the alerts received, with their times.

    `left_after_s` gives that setting by node number; the others have 0. A receiver whose URL is in `refusing`
    gets no alert. One in `mute` hangs up without a response. `received` lists the kinds of alerts by URL.
    """

    def __init__(
        self,
        monkeypatch: pytest.MonkeyPatch,
        size: int,
        seed: int = 1,
        left_after_s: Mapping[int, float] | None = None,
        **names: str,
    ) -> None:
        self.left_after_s = {self.address(number): each for number, each in (left_after_s or {}).items()}
        self.world = SimulatedWorld(seed)
        self.posts: list[tuple[float, str]] = []
        self.refusing: set[str] = set()
        self.mute: set[str] = set()
        self.offline: set[Address] = set()  # these nodes can connect to no receiver
        self.received: dict[str, list[str]] = {}
        self.nodes: dict[Address, SimulatedNode] = {}
        self.names = names
        self._patch = monkeypatch
        self._clock: SimNode | None = None
        clock = SimpleNamespace(time=lambda: self.instant().wall, monotonic=lambda: self.instant().mono)
        monkeypatch.setattr(notifier_module, "time", clock)
        monkeypatch.setattr(notifier_module, "gevent", Mock(spawn_later=self._later))
        monkeypatch.setattr(show, "time", lambda: self.instant().wall)
        self.world.observe(lambda actor, event, _: self.nodes[actor.address].take(event))
        for number in range(1, size + 1):
            self.add(number)
            self.wait(0.2)
        self.wait(30)

    def add(self, number: int, address: str = "", name: str | None = None, **tags: str) -> None:
        name = self.names.get(f"m{number}", f"m{number}") if name is None else name
        rack = "abcdefgh"[(number - 1) // 4 % 8]
        tags = {"rack": rack, "role": "web"} | tags
        listen = address or f"10.0.0.{number}:5001"
        join = [str(each) for each in [*self.nodes][:3]]
        node = {"listen": listen, "name": name, "join": join, "data_dir": "/data"}
        settings = load_settings(
            options=flatten_tables(
                {"node": node, "tags": tags, "notify": {"urls": [_CHAT]}}, FROM_PYTHON_OPTION
            )
        )
        actor = self.world.add_node(settings, Address.parse(listen))
        self.start(actor)

    def start(self, actor: SimNode, saved: Any = None, entries: Iterable[HistoryEntry] = ()) -> None:
        self.nodes[actor.address] = SimulatedNode(self, actor, saved, entries)

    def instant(self) -> Instant:
        return self.world.read_clock(self._clock or next(iter(self.world.nodes.values())))

    def _later(self, after_s: float, do: Any) -> Mock:
        due = self.world.now + after_s
        self.world.call_at(due, do)
        return Mock(ready=lambda: self.world.now >= due)

    def post(self, sender: SimulatedNode, alert: Any, text: str) -> None:
        self.posts.append((self.world.now, text))

    # Faults.

    def wait(self, seconds: float) -> None:
        until = self.world.now + seconds
        while self.world.now < until:
            self.world.run_until(min(until, self.world.now + 0.5))
            for seen in [*self.nodes.values()]:
                seen.poll()

    def address(self, number: int) -> Address:
        return Address.parse(f"10.0.0.{number}:5001")

    def stop(self, *numbers: int) -> None:
        """Stop nodes gracefully, as `systemctl stop` does."""
        for number in numbers:
            self.do(number, "handle_stop")
            self.wait(0.5)
            actor = self.world.nodes[self.address(number)]
            actor.snapshot = actor.node.snapshot(self.world.read_clock(actor))  # the daemon saves as it stops
            self.kill(number, silent=False)

    def kill(self, *numbers: int, silent: bool = True) -> None:
        for number in numbers:
            self.world.kill(self.address(number), silent=silent)

    def revive(self, *numbers: int) -> None:
        for number in numbers:
            actor = self.world.restart(self.address(number), keep_snapshot=True)
            before = self.nodes[actor.address]
            self.start(actor, before.saved, before.history)

    def cut(self, *numbers: int) -> None:
        self.world.network.filters.append(isolate({self.address(number) for number in numbers}))
        self.world.streams.watch_for_silence()

    def heal(self) -> None:
        self.world.network.heal(self.world.now)

    def set_checks(self, number: int, **scopes: list[str]) -> None:
        """Give a node checks that affect only these services. `fail` reports their results."""
        live = self.world.nodes[self.address(number)].node.views._settings
        checks = {name: {"run": "exec:true", "affects": (*scope,)} for name, scope in scopes.items()}
        live.current = replace(live.current, checks=checks)

    def set_receivers(self, number: int, *urls: str, is_running: bool = True) -> None:
        """Change a node's `notify.urls`, by a reload or else for its next start."""
        actor = self.world.nodes[self.address(number)]
        actor.settings = replace(actor.settings, notify=replace(actor.settings.notify, urls=urls))
        if is_running:
            self.do(number, "apply_settings", actor.settings)
            self.nodes[actor.address].notifier.configure(urls, self.left_after_s.get(actor.address, 0.0))

    def do(self, number: int, what: str, *args: Any) -> None:
        actor = self.world.nodes[self.address(number)]
        self.world.apply_output(actor, getattr(actor.node, what)(*args, self.world.read_clock(actor)))

    def fail(self, number: int, **checks: str | None) -> None:
        for name, why in checks.items():
            self.do(number, "set_health_check_result", name, why)

    # Observations.

    def chat(self) -> list[str]:
        """Return the alerts without the role and address after a host's name, which `status` omits."""
        return [re.sub(r" \(role \w+, [\d.:]+\)", "", text) for _, text in self.posts]

    def status(self, at: int = 1) -> str:
        return read_outages_in_status(self.nodes[self.address(at)])

    def page(self, at: int = 1) -> str:
        console, wall = self.nodes[self.address(at)], self.instant().wall
        verdict = summarize_page(console, wall)
        return " ".join([verdict.headline, *verdict.detail])

    def history(self, at: int = 1) -> list[str]:
        return [
            " ".join(line.split()[1:]) for line in run_command(self.nodes[self.address(at)], "history").lines
        ]


class SimulatedNode(FakeNodeApi):
    """The API of a simulated node, with its notifier."""

    def __init__(
        self, site: AlertingCluster, actor: SimNode, saved: Any, entries: Iterable[HistoryEntry]
    ) -> None:
        super().__init__()
        self._site, self._actor, self._life = site, actor, actor.generation
        self.address, self.saved = actor.address, saved
        node = actor.node
        node.follow_hosts(self.now)
        last_record_of = node.membership.last_record_of
        self.history = History(actor.address, last_record_of, self.now.wall, [*entries])
        site._patch.setattr(notifier_module, "_Outbox", Outbox)
        self.notifier = Notifier(self, saved)
        self.notifier.configure(actor.settings.notify.urls, site.left_after_s.get(self.address, 0.0))

    @property
    def now(self) -> Instant:
        return self._site.world.read_clock(self._actor)

    @property
    def _views(self) -> Any:
        return self._actor.node.views

    def status(self) -> Any:
        return self._views.status() if hasattr(self, "_actor") else super().status()

    def members(self) -> Any:
        return self._views.members(self.now)

    def blacklist(self) -> Any:
        return self._views.tombstones(self.now)

    def absent(self) -> Any:
        return self._views.iter_absent(self.now)

    def member(self, address: Address) -> Any:
        return self._views.member(address, self.now)

    def count_members(self) -> Any:
        return self._views.count_members()

    def alert_senders(self, fingerprint: str) -> Any:
        return self._views.alert_senders(fingerprint)

    def explain(self, address: Address) -> Any:
        report, history = self._views.explain(address, self.now), self.history
        return replace(
            report, history=tuple(history.entries_for(address)), healthy_since=history.healthy_since(address)
        )

    def emit(self, event: Any) -> None:
        pass

    def send_to_notifiers(self, name: str, text: str) -> None:
        self._site.world.apply_output(self._actor, self._actor.node.send_notifier_event(name, text, self.now))

    def take(self, event: Any) -> None:
        self.history.handle_event(event, self.now.wall)
        self.notifier.handle_event(event)

    def poll(self) -> None:
        """Do the work of the outboxes' greenlets, in simulated time."""
        if not self._actor.alive or self._actor.generation != self._life:
            return
        self.saved = self.notifier.snapshot()
        for outbox in self.notifier._all_outboxes:
            self._poll_outbox(outbox)

    def _poll_outbox(self, outbox: Any) -> None:
        if outbox.sending is None:
            if outbox.scheduler.due_at > self.now.mono and not outbox.wakeup.is_set():
                return
            outbox.wakeup.clear()
            outbox._poll()
        elif self.now.mono >= outbox.sending[0]:
            (_, alert), outbox.sending = outbox.sending, None
            members = self.members()
            alert = outbox.scheduler.refresh(alert, self.now, outbox._cluster_view())
            if alert is not None and outbox.url in self._site.mute:
                outbox._broadcast_claim(outbox.scheduler.record_sent(alert, self.now, is_confirmed=False))
                outbox._record_failure(MaybeDelivered("no response"))
            elif alert is not None and outbox.url in self._site.refusing:
                outbox._record_failure(Refused("HTTP 500"))
            elif alert is not None and self.address in self._site.offline:
                outbox._record_failure(NotDelivered("the connection failed"))
            elif alert is not None:
                outbox.backoff.record_delivery(self.now.mono)
                tombstones = notifier_module.filter_former_members(self.blacklist())
                context = notifier_module.AlertContext(
                    members, self.now.wall, tombstones, lambda each: self.explain(each).history
                )
                message = compose_alert(alert, context)
                if message.fields["machines"]:
                    self._site.post(self, alert, message.text)
                    self._site.received.setdefault(outbox.url, []).append(alert.kind)
                outbox._broadcast_claim(outbox.scheduler.record_sent(alert, self.now, is_confirmed=True))


class Outbox(notifier_module._Outbox):
    def __init__(self, *args: Any, is_departure: bool) -> None:
        super().__init__(*args, is_departure=is_departure)
        self.sending: tuple[float, Any] | None = None

    def _send(self, alert: Any) -> None:
        self.sending = self._node.now.mono + alert.wait_s, alert
