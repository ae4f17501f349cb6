"""The members as other programs get to see them: templates, Ansible and `roll`. Pure."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from gossip.control.client import LIVE_STATUSES
from gossip.core.text import normalize_text
from gossip.core.wire.address import Address, parse_port

_HOSTNAME = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")


@dataclass(frozen=True)
class Member:
    """A member as templates see it.

    `id` is the address where it gossips. So is `address`, with its `host` and `port`, before `at_port`.
    `name` is its address if it has none: what is empty would let the next word take its place.
    `hostname` is its name if that is a valid one and nobody else has it, and otherwise made of its address.
    """

    id: str
    address: str
    host: str
    port: int
    name: str
    hostname: str
    tags: Mapping[str, str]
    state: int | None
    health: str
    is_usable: bool = True
    ill: str = ""
    drained: str | None = None


class MemberSelection(list[Member]):
    """Some members without those that can't be called from here or are unsteady, unless none would be left.

    `everyone` has them all, so that a part of a selection has its own last resort.
    """

    def __init__(self, everyone: Sequence[Member]) -> None:
        super().__init__([member for member in everyone if member.is_usable] or everyone)
        self.everyone = everyone


def members_from_view(view: Mapping[str, Any]) -> tuple[list[Member], list[Member]]:
    """Return the live members and the others that a picture of a node names, each by address."""
    rows = sorted(view["rows"], key=lambda row: Address.parse(row["address"]).sort_key)
    live = [row for row in rows if row["status"] in LIVE_STATUSES]
    return _members_from_rows(live), _members_from_rows(
        [row for row in rows if row["status"] not in LIVE_STATUSES]
    )


def _members_from_rows(rows: Sequence[Mapping[str, Any]]) -> list[Member]:
    addresses = [Address.parse(row["address"]) for row in rows]
    spare = ["node-" + re.sub(r"[.:]", "-", re.sub(r"[\[\]]", "", str(address))) for address in addresses]
    uses = Counter([*spare, *((row["name"] or "").lower() for row in rows)])
    members = []
    for row, address, hostname in zip(rows, addresses, spare, strict=True):
        name = (row["name"] or "").lower()
        members.append(
            Member(
                id=str(address),
                address=str(address),
                host=address.host,
                port=address.port,
                name=row["name"] or str(address),
                hostname=name if uses[name] == 1 and _HOSTNAME.fullmatch(name) else hostname,
                # Sorted, or another order would look like a change. An empty one is none, as in /sd.
                tags={tag: value for tag, value in sorted(row["tags"].items()) if value},
                state=row["state"],
                health=row["status"],
                is_usable=row["status"] not in LIVE_STATUSES or row.get("usable", True),
                ill=row.get("ill") or "",
                drained=row.get("drained"),
            )
        )
    return members


def tagged(members: Iterable[Member], *tags: str, **values: object) -> list[Member]:
    """Return the members with all these tags: `"canary"`, `"role=web"` or `role="web"`; `"x="`: without x."""
    wanted = [[normalize_text(part) for part in tag.partition("=")] for tag in tags]
    wanted += [[tag, "=", str(value)] for tag, value in values.items()]
    return MemberSelection(
        [
            member
            for member in (members.everyone if isinstance(members, MemberSelection) else members)
            if all(
                member.tags.get(tag, "") == value if sign else tag in member.tags
                for tag, sign, value in wanted
            )
        ]
    )


def at_port(members: Iterable[Member], tag: str) -> list[Member]:
    """Return the members with the port that this tag names instead of the one where they gossip.

    Those without the tag, or with anything else than a port in it, are left out.
    """
    ports = ((member, parse_port(member.tags.get(tag, ""))) for member in members)
    return [
        replace(member, port=port, address=str(Address(member.host, port)))
        for member, port in ports
        if port is not None
    ]


def labels(member: Member) -> dict[str, str]:
    """Return what Prometheus can use in relabelling, as the page /sd has it."""
    from gossip.core.views.models import build_prometheus_labels  # 25 ms and 2 MiB; few templates call this

    name = "" if member.name == member.id else member.name
    return build_prometheus_labels(member.id, name, member.state, member.health, member.tags)
