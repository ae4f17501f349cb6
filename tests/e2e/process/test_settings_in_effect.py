"""`set` and a start tell the truth about the values that a real node uses, and where they came from."""

import json
from pathlib import Path

from tests.support import launch
from tests.support.processes import GOSSIPD, Node, Spawn, environment, free_ports, settings


def show(node: Node, key: str) -> tuple[object, str | None]:
    (row,) = json.loads(node.ask(f"set {key} --json")[0])
    return row["value"], row["source"]


def test_set_names_the_source_that_counts(spawn: Spawn, tmp_path: Path) -> None:
    base = tmp_path / "base.toml"
    site = tmp_path / "site.toml"
    base.write_text('streams.dialled = 2\nlog.fields.env = "prod"\nlog.buffer_max_events = 500')
    site.write_text("streams.dialled = 3")
    node = spawn(Node, free_ports(1)[0], "-c", str(base), "-c", str(site))
    assert node.ask("set streams.dialled")[1] == f"source: {site}"
    assert show(node, "log.fields")[1] == str(base)
    assert show(node, "gossip.trust") == ("verify", None)
    node.ask("set streams.dialled 5")
    assert show(node, "streams.dialled") == (5, "`set`")
    site.write_text("log.buffer_max_events = 600")
    node.ask("reload")
    assert show(node, "streams.dialled") == (2, str(base))
    assert show(node, "log.buffer_max_events") == (500, str(base)), "the new value waits for a restart"


def test_values_from_the_shell_are_shown_reported_at_a_start_and_replaced(
    spawn: Spawn, tmp_path: Path
) -> None:
    options = (free_ports(1)[0], "--tag", "role=web", *settings(node__data_dir=tmp_path / "data"))
    node = spawn(Node, *options)
    node.ask("tags role=canary allow=10.0.0.0/8\nstate 7")
    assert node.stop() == 0

    node = spawn(Node, *options)
    assert show(node, "tags.role") == ("canary", "the command tags, overrules web from --tag")
    assert show(node, "tags.allow") == ("10.0.0.0/8", "the command tags")
    assert show(node, "node.state") == (7, "the command state, overrules 0 from --state")
    node.wait_event("config_warning", 2)
    assert "overrules web from --tag; `tags role=web` restores" in node.log()
    assert "overrules 0 from --state; `state 0` restores" in node.log()
    doctor = launch.run([*GOSSIPD, "doctor", node.address, "--json"], env=environment(tmp_path))
    assert json.loads(doctor.stdout)["runs"], "in a file, the tag allow would be an error"
    assert node.ask("set tags.role web") == ["tags.role: canary -> web"]
    assert node.ask('set tags.allow ""') == ['tags.allow: 10.0.0.0/8 -> ""']
    node.kill()
    assert spawn(Node, *options).ask("tags") == ["role=web"]


def test_a_change_names_the_tags_that_no_longer_fit(spawn: Spawn) -> None:
    node = spawn(Node, free_ports(1)[0])
    node.ask(f"tags note={'x' * 300}")
    assert "warning: tags.note: undid the shell's change" in node.ask(f"set tags.more {'y' * 300}")[-1]


def test_a_removed_tag_and_a_refusal_show_the_value_in_effect(spawn: Spawn) -> None:
    node = spawn(Node, free_ports(1)[0], "--tag", "zone=a")
    node.ask("tags zone=\nstate 5")
    assert show(node, "tags.zone") == show(node, "tags") == ("", "the command tags, overrules a from --tag")
    assert "it is 5 " in node.ask("set node.state 3")[0]
