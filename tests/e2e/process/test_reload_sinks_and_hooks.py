"""Edit the file, reload, and read `status`, as an operator does to set up log shipping or a hook."""

import json

import pytest

from gossip.common.config.secret_file import format_secrets, generate_secret
from tests.support.log.failing_collector import FailingCollector, running_collector
from tests.support.polling import wait_until
from tests.support.processes import Node, free_ports


@pytest.fixture
def node(spawn, tmp_path):
    """A node whose `edit` replaces its settings, reloads them and returns the answer."""
    file = tmp_path / "my.toml"
    file.write_text("# nothing yet\n")
    file.chmod(0o600)
    node = spawn(Node, free_ports(1)[0], "--config", str(file))
    node.wait_event("control_opened")

    def edit(**values):
        lines = [f"{key.replace('__', '.')} = {json.dumps(value)}\n" for key, value in values.items()]
        file.write_text("".join(["# edited\n", *lines]))
        return "\n".join(node.ask("reload"))

    node.edit = edit
    return node


def list_problems(node):
    return [each["kind"] for each in json.loads(node.ask("status --json")[0])["problems"]]


def test_a_collector_is_added_and_corrected(node):
    common = {"log__spool_dir": "spool", "log__fields__env": "prod", "log__leave_out": ["own_state_set"]}
    assert "restart" not in node.edit(log__sinks=["stderr", FailingCollector().url], **common)
    node.ask("state 3")
    node.ask("event backlog")
    node.wait_event("shipping_failed", env="prod")
    assert list_problems(node) == ["log_sink"]
    with running_collector() as collector:
        node.edit(log__sinks=["stderr", collector.url], **common)
        assert list_problems(node) == []
        wait_until(lambda: any(each.get("name") == "backlog" for each in collector.accepted), "the backlog")
        assert node.stop() == 0
    assert not node.events("own_state_set")


def test_a_sink_that_cannot_be_opened_refuses_the_whole_reload(node):
    answer = node.edit(log__sinks=["file:missing/log"], hooks__run=["query=echo yes"], tags__role="web")
    assert "not reloaded" in answer and "missing/log" in answer
    node.wait_event("reload_refused")
    assert not node.events("setting_changed")
    assert "no hook" in "".join(node.ask("ask anything"))


def test_the_first_hook_gets_only_what_happens_after_the_reload(node, spawn):
    peer = spawn(Node, free_ports(1)[0], "--join", node.address)
    node.wait_event("member_added")
    node.edit(hooks__run=["member-join,member-leave=true"])
    assert peer.stop() == 0
    assert [run["on"] for run in node.wait_event("hook_finished")] == ["member-leave"]


def test_a_setting_that_needs_a_restart_is_listed_until_it_is_taken_back(node):
    node.edit(listener__backlog=99)
    assert list_problems(node) == ["restart_needed"]
    assert "listener.backlog needs a restart" in " ".join(node.ask("status"))
    node.edit()
    assert list_problems(node) == []


def test_only_an_accepted_reload_clears_a_failing_hook(spawn, tmp_path):
    secret = tmp_path / "secret"
    secret.touch(0o600)
    text = format_secrets([generate_secret()])
    secret.write_text(text)
    node = spawn(Node, free_ports(1)[0], "--secret", str(secret), "--set", "hooks.run=user=false")
    node.ask("event deploy")
    node.wait_event("hook_failed")
    secret.write_text("damaged")
    assert "not reloaded" in node.ask("reload")[0]
    assert "hook" in list_problems(node)
    secret.write_text(text)
    assert node.ask("reload") == ["nothing has changed"]
    assert "hook" not in list_problems(node)
