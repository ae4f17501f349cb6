"""`members --health` selects by state or failing check, without guesses."""

import json
from itertools import product

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from gossip.common.presentation.health_words import STATE_WORDS
from gossip.core.views.models import HistoryEntry
from gossip.core.wire.health_tags import OTHER_CHECKS, FailingCheck
from gossip.server.commands.line_completion import complete_line
from gossip.server.commands.registry import run_command
from tests.support.selections import BY_STATE, HOSTS, HOSTS_IN_STATES, build_node, build_node_with_states


def list_names(node, options):
    result = run_command(node, f"members {options} --json")
    assert result.warning == ""
    return sorted(row["name"] for row in json.loads(result.lines[0]))


@pytest.mark.parametrize("word", [*sorted(STATE_WORDS), "quota"])
def test_a_word_selects_exactly_its_hosts(word):
    assert list_names(build_node_with_states(), f"--health {word}") == BY_STATE[word].split()


@pytest.mark.parametrize("word", ["web-1", "htt", "disk", "health", "healthz", "quotas"])
@pytest.mark.parametrize("build", [build_node, build_node_with_states])
def test_the_check_of_another_host_gets_a_warning_whatever_else_is_wrong(build, word):
    result = run_command(build(), f"members --health {word} --json")
    assert (result.ok, result.lines) == (True, ("[]",))
    assert result.warning.startswith(f"{word} is no health word")


@pytest.mark.parametrize(
    ("option", "word"), [*product(["--health", ""], ["failed", "down", "DEAD", "deead"])]
)
def test_a_word_that_resembles_a_state_never_reports_that_all_is_well(option, word):
    dead = replace(HOSTS[1], status="dead", blacklisted="refused")
    node = build_node(HOSTS[:1], [dead])
    result = run_command(node, f"members {option} {word} --json")
    assert not result.ok and f"{word} is no health word" in result.lines[0]
    assert run_command(node, f"members --tag role=lb {option} {word}").ok
    node.config.live.current = replace(node.config.current, checks={word: "exec:true"})
    assert list_names(node, f"{option} {word}") == []


def test_a_typo_in_the_name_of_a_check_gets_a_suggestion():
    result = run_command(build_node_with_states(), "members --health quotas")
    assert result.ok and result.warning.endswith("did you mean quota?")


def test_a_bare_word_may_be_a_group_without_hosts():
    result = run_command(build_node_with_states(), "members cache --json")
    assert (result.ok, result.lines, result.warning) == (True, ("[]",), "no member matches cache")


def test_a_check_that_has_failed_recently_is_known():
    node = build_node_with_states()
    node.history = [HistoryEntry(0, "ill", HOSTS[1].entry.address, failing={"disk": "full"})]
    assert list_names(node, "--health disk") == []


@pytest.mark.parametrize(
    "fields", [{"more_failing": 1}, {"failing": (FailingCheck(OTHER_CHECKS, 1, "", ("http",)),)}]
)
def test_a_host_that_cannot_name_its_failing_checks_may_fail_any(fields):
    node = build_node([HOSTS[0], replace(HOSTS[1], unhealthy_reason="fails", **fields)])
    node.config.live.current = replace(node.config.current, checks={"disk": "exec:true"})
    assert list_names(node, "--health disk") == ["web-1"]
    assert list_names(node, "--health dead") == []


@given(st.lists(st.sampled_from([*sorted(STATE_WORDS), "http", "quota", "disk"]), min_size=1, max_size=3))
def test_values_are_alternatives(words):
    hosts = [*HOSTS_IN_STATES, replace(HOSTS[2], name="dead"), replace(HOSTS[3], name="http-1")]
    options = [f"--health={word}" for word in words]
    node = build_node(hosts)
    node.config.live.current = replace(node.config.current, checks={"disk": "exec:true"})
    alone = [name for option in options for name in list_names(node, option)]
    assert {*list_names(node, " ".join(options))} == {*alone}


def test_a_script_waits_until_its_host_has_joined_and_is_healthy():
    hosts = [replace(HOSTS[0], name="db-10")]
    node = build_node(hosts)
    wait = "--name db-1 --health healthy"
    assert list_names(node, wait) == []
    hosts.append(replace(HOSTS[3], unhealthy_reason="db fails", failing=(FailingCheck("db", 1, ""),)))
    assert list_names(node, wait) == list_names(node, "db-1 --health healthy") == []
    assert list_names(node, "--tag role=db --health db --health healthy") == ["db-1"]
    hosts[1] = HOSTS[3]
    assert list_names(node, wait) == ["db-1"]
    assert list_names(node, f"{wait} --tag role=lb") == []


@pytest.mark.parametrize(
    ("word", "advice"),
    [
        ("dead,left", "--health dead --health left"),
        ("http*", "one exact word"),
        ("--json", "one exact word"),
        ("unhealty", "did you mean unhealthy?"),
        ("DEAD", "did you mean dead?"),
        ("unsteady", "did you mean flapping?"),
    ],
)
def test_a_typo_is_refused_unless_a_check_has_that_name(word, advice):
    node = build_node_with_states()
    result = run_command(node, ["members", "--health", word])
    assert not result.ok and advice in result.lines[0]
    node.config.live.current = replace(node.config.current, checks={word: "exec:true"})
    assert list_names(node, f"--health {word}") == []


@pytest.mark.parametrize(
    ("typed", "offers"),
    [
        ("--he", ["--health "]),
        ("--health dea", ["dead", "deadlock"]),
        ("--health dead --health=q", ["--health=quota"]),
        ("--health ce", ["cert"]),
        ("--health brok", []),
    ],
)
def test_tab_completes_states_and_checks(typed, offers):
    node = build_node_with_states()
    node.config.live.current = replace(node.config.current, checks={"cert": "exec:true"})
    assert [each.text for each in complete_line(node, f"members {typed}")] == offers
