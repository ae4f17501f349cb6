"""The names and routes under which members reach Ansible and ssh, and the completeness of their list."""

import errno
import os
import shutil
from collections.abc import Callable
from itertools import count
from pathlib import Path
from threading import Event
from typing import Any
from unittest.mock import Mock

import pytest

from gossip.common.control.members import TemplateMember, members_from_view
from gossip.common.control.rows import ClusterView
from gossip.ops.deploy import DeployError, bootstrap, member_list, routes
from gossip.ops.deploy.fleet import Fleet
from gossip.ops.deploy.inventory import build_inventory
from gossip.ops.deploy.ssh import Destination
from gossip.ops.follow.templates import Template
from tests.support.rows import decode_view


def view_of(*names: str, **tags: str) -> dict[str, Any]:
    rows = [
        {"address": f"10.0.0.{at}:5001", "name": name, "tags": tags, "state": 0, "status": "ok"}
        for at, name in enumerate(names, 1)
    ]
    return {"address": "10.0.0.1:5001", "members": len(rows), "rows": rows}


def members(*names: str, **tags: str) -> list[TemplateMember]:
    return members_from_view(decode_view(view_of(*names, **tags)))[0]


def inventory_names(*names: str) -> list[str]:
    found = members(*names)
    listed = build_inventory(found, {each.id: Destination("", each.host, "") for each in found})
    return list(listed["all"]["hosts"])


def ssh_names(*names: str) -> list[str]:
    lines = Template("ssh_config", {}).render(decode_view(view_of(*names)), (), "").splitlines()
    return [line.removeprefix("Host ") for line in lines if line.startswith("Host ")]


# Names.


@pytest.mark.parametrize(
    "name",
    [
        "localhost",
        "LocalHost",
        "localhost.",
        "localhost.localdomain",
        "a.localhost",
        "ip6-localhost",
        "localhost6",
        "127.0.0.1",
        "127.1",
        "10.0.0.9",
        "::1",
        "0",
        "*",
        "a b",
        "-oProxyCommand",
        "!a",
        "a,b",
    ],
)
def test_no_member_takes_over_a_special_name(name: str) -> None:
    assert inventory_names(name) == ssh_names(name) == ["node-10-0-0-1-5001"]


@pytest.mark.parametrize("name", ["web-1", "Web-1", "web_1", "db.example.com", "wéb", "all", "a" * 64])
def test_every_other_name_is_in_the_ssh_config(name: str) -> None:
    assert name in ssh_names(name)[0].split()


def test_inventory_uses_member_names_where_possible() -> None:
    assert inventory_names("Web-1", "db.lan", "x.lan", "X.lan", "all", "ungrouped") == [
        "Web-1",
        "db.lan",
        *(f"node-10-0-0-{at}-5001" for at in range(3, 7)),
    ]


def test_a_name_with_an_underscore_is_kept_unless_it_would_hide_a_group() -> None:
    found = members("web_2", "role_web", role="web")
    listed = build_inventory(found, {each.id: Destination("", each.host, "") for each in found})
    assert listed["role_web"]["hosts"] == ["web_2", "node-10-0-0-2-5001"]


def test_tags_cannot_inject_code_into_ansible() -> None:
    (liar,) = members("evil", ansible_ssh_common_args="-oProxyCommand=x", note="{{ lookup('pipe', 'x') }}")
    listed = build_inventory([liar], {liar.id: Destination("ada", "evil", "")})
    assert listed["_meta"]["hostvars"] == {
        "evil": {
            "ansible_host": "evil",
            "ansible_user": "ada",
            "gossipd_address": liar.id,
            "gossipd_state": 0,
            "gossipd_tags": {"ansible_ssh_common_args": "-oProxyCommand=x"},
        }
    }


# Routes.


@pytest.fixture
def ssh_config(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The only config file of the `ssh` in PATH."""
    if shutil.which("ssh") is None:
        pytest.skip("needs ssh")
    (tmp_path / "config").touch()
    (tmp_path / "ssh").write_text(f'#!/bin/sh\nexec {shutil.which("ssh")} -F {tmp_path}/config "$@"\n')
    (tmp_path / "ssh").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.setattr(routes, "resolve_names", lambda names: {name: [name] for name in names})
    return tmp_path / "config"


def routes_for(picture: dict[str, Any], at: str) -> list[str]:
    view = decode_view(picture)
    return [*map(str, routes.choose_routes(members_from_view(view)[0], at, view, Fleet()).values())]


@pytest.mark.parametrize(
    ("config", "route"),
    [
        ("Host *\n ControlPath ~/.ssh/%C", "ada@10.0.0.2:2222"),
        ("Host web-2\n HostName 10.0.0.2", "ada@web-2:2222"),
        ("Host web-2\n HostName 10.0.0.2\n Port 23", "ada@web-2"),
        ("Host web-2\n HostName 10.9.9.2", "ada@10.0.0.2:2222"),
        ("Host web-*\n User root", "ada@10.0.0.2:2222"),
        ("Host *\n HostName %h.dual", "ada@web-2:2222"),
        ('HOST="web-?" # a comment\n HostName 10.0.0.2', "ada@web-2:2222"),
        ("Match originalhost a,web-2\n HostName 10.0.0.2", "ada@web-2:2222"),
        ("Host web-*\n HostName %h.dual", "ada@web-2:2222"),
        ("Host web-*\n HostName %h.pool", "ada@10.0.0.2:2222"),
        ("Host web-* lb\n ProxyJump gate", "ada@web-2:2222"),  # resolved on lb
        ("Host web-*\n ProxyJump lb", "ada@web-2:2222"),
        ("Host web-*\n ProxyJump production", "ada@10.0.0.2:2222"),
    ],
)
def test_an_alias_must_resolve_to_the_member(
    config: str, route: str, ssh_config: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    ssh_config.write_text(config)
    dns = {"web-2.dual": ["10.0.0.2", "fd00::2"], "web-2.pool": ["10.0.0.2", "10.0.0.3"], "web-2": []}
    monkeypatch.setattr(
        routes, "resolve_names", lambda names: {name: dns.get(name, [name]) for name in names}
    )
    inside = Mock(request=lambda resolve: {"addresses": {name: ["10.0.0.2"] for name in resolve}})
    monkeypatch.setattr(Fleet, "connect", lambda *_: inside)
    assert routes_for(view_of("first", "web-2"), "ada@lb:2222") == ["ada@lb:2222", route]


@pytest.mark.parametrize(("pattern", "name"), [("*-*", "a-2"), ("g*", "gw"), ("*_*", "a_2"), ("*.*", "a.b")])
def test_a_broad_pattern_counts_as_settings_for_a_name(pattern: str, name: str, ssh_config: Path) -> None:
    ssh_config.write_text(f"Host {pattern}\n HostName 10.0.0.2\n User deploy")
    assert routes_for(view_of("first", name), "") == ["10.0.0.1", name]


def test_ssh_runs_only_for_the_members_that_its_config_names(ssh_config, monkeypatch):
    included = ssh_config.with_name("included")
    included.write_text("Host web-2\n HostName 10.0.0.2")
    ssh_config.write_text(f"Include {included}\nHost *\n User ada\nMatch final all\n Compression yes")
    read = Mock(wraps=routes._read_ssh_config)
    monkeypatch.setattr(routes, "_read_ssh_config", read)
    found = routes_for(view_of(*(f"web-{number}" for number in range(1, 201))), "")
    assert found[:3] == ["10.0.0.1", "web-2", "10.0.0.3"]
    assert read.call_count == 2


@pytest.mark.parametrize(("started", "route"), [(1000, "web-2"), (2000, "10.0.0.2"), (None, "10.0.0.2")])
def test_a_private_ip_behind_another_jump_host_must_lead_to_the_member(
    started: int | None, route: str, ssh_config: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    ssh_config.write_text("Host web-2\n HostName 10.0.0.2\n ProxyJump gate")
    view = view_of("first", "web-2")
    view["rows"][1]["started"] = 1000
    there = Mock(request=lambda **_: {"picture": {"rows": [view["rows"][1] | {"started": started}]}})
    monkeypatch.setattr(Fleet, "connect", Mock(side_effect=[there if started else DeployError("denied")]))
    assert routes_for(view, "lb") == ["lb", route]


@pytest.mark.usefixtures("ssh_config")
def test_loopback_members_of_a_remote_host_are_not_looked_for_on_this_host() -> None:
    view = view_of("a", "b") | {"address": "127.0.0.1:5001"}
    for port, row in enumerate(view["rows"], 5001):
        row["address"] = f"127.0.0.1:{port}"
    assert routes_for(view, "ada@lab") == ["ada@lab", "ada@lab"]


@pytest.mark.parametrize("text", ["a", "ada@example.org@a:22", "fd00::7", "ada@[fd00::7]:22"])
def test_a_destination_survives_parsing(text: str) -> None:
    assert str(Destination.parse(text)) == str(Destination.parse(f"ssh://{text}")) == text


# Completeness.


@pytest.fixture
def wait_for_view(monkeypatch: pytest.MonkeyPatch) -> Callable[..., ClusterView]:
    """`wait_for_complete_view` for replies that come a second apart, of which the last one repeats."""
    monkeypatch.setattr(member_list, "time", Mock(monotonic=count().__next__))

    def wait(*replies: dict[str, Any]) -> ClusterView:
        look = Mock(side_effect=[*replies, *[replies[-1]] * 40])
        return member_list.wait_for_complete_view(look, Mock(Event, wait=lambda _: False))

    return wait


def test_a_joining_node_is_awaited_only_briefly(wait_for_view: Callable[..., ClusterView]) -> None:
    joining = {"picture": view_of("a"), "incomplete": "it is joining"}
    assert len(wait_for_view(joining, {"picture": view_of("a", "b")}).rows) == 2
    with pytest.raises(DeployError, match="incomplete: it is joining"):
        wait_for_view(joining)


@pytest.mark.parametrize("incomplete", [None, "probing"])
def test_the_wait_lasts_as_long_as_the_node_says(wait_for_view, incomplete):
    waiting = {"picture": view_of("a", "b"), "waiting": "probing", "incomplete": incomplete}
    assert (
        len(wait_for_view(*[waiting] * 200, {"picture": view_of("a", "b", "c"), "waiting": None}).rows) == 3
    )


def test_a_hosts_settings_may_have_a_byte_order_mark(tmp_path, monkeypatch):
    (tmp_path / "settings").write_text('node.listen = "10.0.0.7:6001"', "utf-8-sig")
    monkeypatch.setattr(bootstrap, "SETTINGS_FILE", str(tmp_path / "settings"))
    assert bootstrap.gather_facts("", "/")["known_as"] == "10.0.0.7:6001"


def test_a_host_with_musl_reports_no_glibc(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "confstr", Mock(side_effect=OSError(errno.EINVAL, "Invalid argument")))
    assert bootstrap.gather_facts("", "/")["libc"] == ""


@pytest.mark.skipif(shutil.which("ssh") is None, reason="needs ssh")
def test_a_round_robin_name_is_no_route_to_one_member(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(routes, "resolve_names", lambda names: dict.fromkeys(names, ("10.0.0.1", "10.0.0.2")))
    assert routes_for(view_of("first", "second"), "ada@web.role.gossip") == ["ada@10.0.0.1", "ada@10.0.0.2"]
