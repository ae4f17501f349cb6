"""A fake node for tests of hooks, which run real programs."""

import json
from collections.abc import Mapping
from pathlib import Path
from types import MappingProxyType

import msgspec
from msgspec.structs import replace

from gossip.core import events as ev
from gossip.core.membership.feed import HostChange
from gossip.core.settings import HookSettings, LiveSettings, NodeSettings, Settings
from gossip.core.states import Cause
from gossip.core.views.models import MemberView
from gossip.core.wire.address import Address
from gossip.features.hooks.dispatcher import Hooks
from tests.support.core import changes
from tests.support.polling import wait_until

OWN, WEB, OTHER = (Address.parse(f"10.0.0.{number}:5001") for number in (1, 2, 3))


class HookedNode:
    """A fake node that has only hooks and a member table."""

    address = OWN
    is_health_presumed = False

    def __init__(self, folder: Path) -> None:
        self.members = dict[Address, MemberView]()
        self.tombstones = {}
        self.data_dir = ""
        self.saves = []  # the hooks' state in each snapshot
        self.save_error = ""
        self.scheduled_saves = 0
        self.awaited = None
        self.told: list[ev.Event] = []
        self.folder = folder
        self.hooks: Hooks | None = None
        self.lacking: list[str] = []
        self.flapping_s: float | None = None  # of the member in each change
        self.set(OWN, 0, "web-01", {"role": "web", "zone.name": "eu"})

    def set(
        self, address: Address, state: int = 0, name: str = "", tags: Mapping[str, str] = MappingProxyType({})
    ) -> None:
        is_own = address == OWN
        self.members[address] = MemberView(
            str(address), state, 1, 0, 0, is_own=is_own, name=name, tags={**tags}
        )

    def run(self, *lines: str, **more: object) -> Hooks:
        hooks = HookSettings(run=lines, **more)
        self.settings = LiveSettings(Settings(hooks=hooks, node=NodeSettings(data_dir=self.data_dir)))
        self.hooks = Hooks(self.settings, self, json.loads(self.saves[-1]) if self.saves else None)
        return self.hooks

    def reload(self, *lines):
        current = self.settings.current
        self.settings.current = replace(current, hooks=replace(current.hooks, run=lines))
        self.hooks.apply_settings()

    def member(self, address):
        return self.members.get(address)

    def find_host(self, host):
        return self.members.get(host) or self.tombstones.get(host)

    def list_hosts(self):
        return [*(self.tombstones | self.members).values()]

    def find_awaited(self):
        return self.awaited

    def emit(self, event):
        self.told.append(event)

    def report_exhaustion(self, resource):
        self.lacking.append(resource)

    def try_save(self, within_s):
        return self.save()

    def save(self):
        if not self.save_error:
            self.saves.append(msgspec.json.encode(self.hooks.snapshot()))
        return self.save_error

    def schedule_save(self):
        self.scheduled_saves += 1

    def script(self, text: str, name: str = "hook") -> str:
        """Write a script for a shell, and return its path."""
        path = self.folder / name
        path.write_text(f"#!/bin/sh\ncd {self.folder}\n{text}\n")
        path.chmod(0o755)
        return str(path)

    def wait(self, count: int) -> list[ev.Event]:
        """Wait until this many programs ran, failed or were skipped."""
        wait_until(lambda: len(self.told) >= count, f"{count} runs")
        assert len(self.told) == count
        return self.told

    def read(self, name: str = "out") -> str:
        return (self.folder / name).read_text()

    # Membership changes.

    def join(self, address: Address, name: str = "", tags: Mapping[str, str] = MappingProxyType({})) -> None:
        self.set(address, 0, name, tags)
        self.publish(address, Cause.JOINED)

    def publish(self, address: Address, cause: Cause = Cause.UPDATED) -> None:
        before = None if cause is Cause.JOINED else changes.view_of(address, flapping_s=self.flapping_s)
        self.take(HostChange(address, cause, before, self.members.get(address)))

    def lose(self, address: Address, reason: str = "refused") -> None:
        del self.members[address]
        self.take(changes.departed(address, reason, flapping_s=self.flapping_s))

    def set_health(self, address: Address, ill: str | None = None, **fields: object) -> None:
        healthy = {"failing": (), "starting": (), "drained": None}
        self.members[address] = replace(self.members[address], unhealthy_reason=ill, **healthy | fields)
        if address != OWN:
            self.publish(address)
        self.take(ev.MemberUnhealthy(address, ill, 1) if ill else ev.MemberHealthy(address, 1))

    def send(self, sender: Address, name: str, text: str = "") -> None:
        self.take(ev.UserEventReceived(sender, name, text))

    def take(self, event: ev.Event) -> None:
        assert self.hooks is not None
        if isinstance(event, HostChange):
            self.tombstones.pop(event.host, None)
            if event.after is not None and event.after.tombstone_status:
                self.tombstones[event.host] = event.after
        self.hooks.handle_event(event)
