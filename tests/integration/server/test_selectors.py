"""The same words select the same hosts in every command."""

import json
import re
from itertools import permutations
from unittest.mock import patch

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import to_builtins
from msgspec.structs import replace

from gossip import Refused
from gossip.common.presentation.health_words import HEALTHY_WORDS, STATE_WORDS, STATES, find_health_words
from gossip.common.presentation.member_text import Label, format_label
from gossip.common.presentation.phrases import format_tombstone_counts
from gossip.common.usage.selector import parse_selector
from gossip.core.text import escape_for_chat
from gossip.core.views.models import HistoryEntry
from gossip.core.wire.health_tags import FailingCheck
from gossip.core.wire.record import matches_tags
from gossip.features.shell.watch_view import WatchState, filter_and_sort_rows
from gossip.ops.deploy.roll import _select_hosts
from gossip.ops.deploy.roll_options import build_parser, parse_arguments
from gossip.ops.deploy.roll_plan import read_members
from gossip.ops.follow.command import describe_idle_tags
from gossip.ops.follow.templates import Template, TemplateError
from gossip.server.commands import selection
from gossip.server.commands.arguments import resolve_host
from gossip.server.commands.line_completion import complete_line
from gossip.server.commands.overview import build_overview
from gossip.server.commands.registry import run_command
from gossip.testing import World
from tests.support.processes import ROOT
from tests.support.rows import decode_view
from tests.support.selections import (
    BY_STATE,
    BY_TAG,
    HOSTS,
    HOSTS_IN_STATES,
    build_node,
    build_node_with_states,
    join_names,
    list_selections,
)

DEAD = [replace(host, status="dead", blacklisted="refused", is_own=False) for host in HOSTS]


def as_options(words):
    return " ".join(f"--tag {word}" for word in words.split())


def list_names(node, line):
    return " ".join(sorted(row["name"] for row in json.loads(run_command(node, f"{line} --json").lines[0])))


def members(words):
    return list_names(build_node(), f"members {words}")


def build_node_with_history():
    node = build_node()
    node.history = [HistoryEntry(0, "joined", host.entry.address, host.name) for host in HOSTS]
    return node


def history(words):
    return list_names(build_node_with_history(), f"history {words}")


def watch(words, node=None):
    node = node or build_node()
    wanted = run_command(node, f"watch {words}").opens.partition(" ")[2]
    return join_names(filter_and_sort_rows(build_overview(node), WatchState(filter=wanted)))


def retire(words):
    node = build_node([], DEAD)
    run_command(node, f"retire {words}")
    return join_names(host for host in HOSTS for query in node.sent if host.address in query[1].split())


def ask(options):
    node = build_node()
    run_command(node, f"ask uptime {options}")
    return join_names(node.sent[0][2].select(HOSTS))


def roll(words):
    parser = build_parser()
    known = read_members(decode_view({"rows": to_builtins(HOSTS)}))
    try:
        args = parse_arguments(parser, [*words.split(), "--", "true"])
        return join_names(_select_hosts(parser, args, known, "")[1])
    except SystemExit:
        return ""


@pytest.fixture
def follow(tmp_path):
    (tmp_path / "names.j2").write_text(
        "{% for each in members | sort(attribute='name') %}{{ each.name }} {% endfor %}"
    )
    template = Template(str(tmp_path / "names.j2"), {})
    return lambda words, hosts=HOSTS: template.render(
        decode_view({"rows": to_builtins(hosts)}), words.split(), ""
    ).strip()


@pytest.mark.parametrize("command", [members, history, watch, retire, roll])
def test_a_command_passes_the_table(command):
    table = list_selections(command.__name__)
    assert [(words, command(words)) for words, _ in table] == table


@pytest.mark.parametrize(("words", "names"), BY_TAG)
def test_tag_options_pass_the_table(words, names, follow):
    options = as_options(words)
    assert members(options) == retire(options) == ask(options) == follow(words) == names


@pytest.mark.parametrize(("words", "names"), BY_TAG)
def test_an_event_or_else_the_commands_that_it_suggests_reach_each_selected_host_once(words, names):
    node = build_node()
    result = run_command(node, f"event deploy {as_options(words)}")
    assert bool(node.sent) is result.ok
    for options in re.findall("with (--tag[^,]*)", result.lines[0]):
        assert run_command(node, f"event deploy {options}").ok
    assert (
        join_names(host for *_, tags in node.sent for host in HOSTS if matches_tags(host.tags, tags)) == names
    )


def test_a_part_of_a_name_selects_only_in_commands_that_list():
    assert members("web db") == history("web db") == watch("web db") == "db-1 web-1 web-2"
    assert roll("web db") == retire("web db") == ""


def test_a_word_about_health_is_no_alternative_to_a_name():
    assert members("web-1 dead") == history("web-1 dead") == ""
    node = build_node(HOSTS[:2], [DEAD[2], replace(DEAD[3], status="left", blacklisted="left")])
    assert list_names(node, "members web-1 web-2 dead") == "web-2"
    assert list_names(node, "members dead left") == "db-1 web-2"


@pytest.mark.parametrize("word", ["http", "port80", "disk-space", "1.4", "v42", "'state 9'"])
def test_a_condition_that_no_host_meets_selects_nobody(word):
    assert members(f"web {word}") == members(f"web-1 db-1 {word}") == watch(f"web {word}") == ""
    assert history(f"web {word}") == history(f"web-1 db-1 {word}") == ""


def test_the_name_of_a_check_lists_the_hosts_on_which_it_fails():
    failing = (FailingCheck("http", 1, "HTTP 503"),)
    unhealthy = replace(HOSTS[2], usable=False, unhealthy_reason="http fails: HTTP 503", failing=failing)
    assert list_names(build_node([*HOSTS[:2], unhealthy, HOSTS[3]]), "members web db http") == "web-2"


def test_a_word_about_health_is_no_part_of_a_name():
    node = build_node([HOSTS[0], replace(HOSTS[3], name="broker-1")], [DEAD[1]])
    assert list_names(node, "members web-1 ok") == ""
    assert list_names(node, "members web-1 lb-1 ok") == "lb-1"


@pytest.mark.parametrize("words", ["role!=db,zone=a", "role!=db,lb", "role!==db", "role!=“db”", "!=", "=db"])
def test_a_malformed_word_is_refused_instead_of_selecting_everybody(words):
    assert run_command(build_node(), f"members {words}").is_usage_error
    assert roll(words) == retire(words) == ""


@pytest.mark.parametrize(
    ("words", "note"),
    [
        ("role!=bd", "role!=bd excludes no member"),
        ("role=web role=bd", "no member matches role=bd"),
        ("web-1 web-9", "no member matches web-9"),
        ("web-1 10.0.0.99", "no member matches 10.0.0.99"),
        ("web-1 cache-*", "no member matches cache-*"),
    ],
)
def test_a_word_without_effect_is_reported(words, note, capsys):
    assert run_command(build_node(), f"members {words}").warning == note
    assert run_command(build_node(), f"members {words} --json").warning == note
    assert history(words) == members(words)
    assert run_command(build_node_with_history(), f"history {words}").warning == note
    if "=" in words:
        assert describe_idle_tags(decode_view({"rows": to_builtins(HOSTS)}), words.split()) == note
    assert roll(words) == members(words)
    assert note in capsys.readouterr().err


_NAME_WORDS = ("web-1", "web-2", "web-9", "web-*", "*-1", "10.0.*", "5009", "web", "db", "b-", "cache")
_TAG_WORDS = ("role=web", "role=w*", "role=*b", "role!=db", "zone=", "zone!=", "zone=a")
_WORDS = st.sampled_from([*_NAME_WORDS, *_TAG_WORDS, "healthy", "dead", "http"])


@given(st.lists(_WORDS, min_size=1, max_size=4).map(" ".join))
def test_a_command_acts_on_the_hosts_that_members_lists_or_refuses(words):
    listed = members(words)
    assert watch(words) == listed
    assert roll(words) in ("", listed)
    if retired := retire(words):
        assert retired == list_names(build_node([], DEAD), f"members {words}")


@pytest.mark.parametrize("words", ["web-1 web-2 healthy", "db-1 web", "web-1 cache"])
def test_roll_refuses_a_word_that_only_a_list_understands(words, capsys):
    assert roll(words) == ""
    assert f"no member is named {words.split()[-1]}" in capsys.readouterr().err


def test_retire_refuses_overlapping_values_of_a_tag():
    node = build_node([], DEAD)
    assert "overlap" in run_command(node, "retire role=*b role=w*").lines[0]
    assert not node.sent


def test_a_literal_tag_is_literal_in_every_command():
    hosts = [replace(HOSTS[0], tags={"role": "w*"}), *HOSTS[1:]]
    node = build_node(hosts)
    assert list_names(node, "members role=w*") == watch("role=w*", node) == "lb-1"
    node = build_node([], [replace(DEAD[0], tags={"role": "w*"}), *DEAD[1:]])
    run_command(node, "retire role=w*")
    assert [query[1] for query in node.sent] == [DEAD[0].address]


def test_an_option_does_not_change_what_a_word_means():
    node = build_node([replace(HOSTS[0], name="db-10")], [DEAD[3]])
    assert list_names(node, "members --alive db-1") == ""


@pytest.mark.parametrize("words", ["role=web", "role=w*", "role=web role=cache"])
def test_a_check_that_affects_a_role_counts_however_follow_selects_the_role(words, follow):
    failing = (FailingCheck("shop", 1, "HTTP 503", ("role=web",)),)
    unhealthy = replace(HOSTS[2], usable=False, unhealthy_reason="shop fails", failing=failing)
    assert follow(words, [*HOSTS[:2], unhealthy]) == "web-1"


@pytest.mark.parametrize("operator", ["=", "==", "!="])
@pytest.mark.parametrize(
    "start", ["members a ", "history ", "watch a ", "retire ", "retire --tag ", "ask x --tag "]
)
def test_tab_completes_keys_and_values(start, operator):
    node = build_node(HOSTS, DEAD)
    assert [each.text for each in complete_line(node, f"{start}zo")] == ["zone=a", "zone=b"]
    assert [each.text for each in complete_line(node, f"{start}role{operator}w")] == [f"role{operator}web"]


@pytest.mark.parametrize("tags", [{"role": "w*"}, {"role": "=web"}, {"role!": "db"}])
def test_the_tags_of_the_library_stay_exact(tags):
    world = World()
    web = world.join(tags={"role": "web"})
    for send in (web.send_event, web.ask):
        with pytest.raises(Refused, match="no member has"):
            send("deploy", **tags)
    odd = world.join(tags=tags)
    assert [answer.address for answer in web.ask("load", **tags)] == [odd.me.address]


def test_watch_finds_tags_that_are_not_adjacent():
    node = build_node([HOSTS[1], replace(HOSTS[2], tags={"role": "web", "version": "1", "zone": "a"})])
    wanted = run_command(node, "watch role=web zone=a").opens.partition(" ")[2]
    assert join_names(filter_and_sort_rows(build_overview(node), WatchState(filter=wanted))) == "web-1 web-2"


def test_a_literal_tag_stays_literal_while_its_host_is_down():
    node = build_node(HOSTS[:3], [replace(DEAD[3], tags={"role": "w*"})])
    run_command(node, "ask uptime --tag role=w*")
    assert node.sent[0][2].select(HOSTS) == []


@pytest.mark.parametrize(("words", "names"), BY_STATE.items())
def test_a_state_selects_exactly_its_hosts(words, names):
    node = build_node_with_states()
    assert list_names(node, f"members {words}") == watch(words, node) == names


def test_status_keeps_the_released_keys_for_misbehaving_hosts():
    node = build_node_with_states()
    text = "\n".join(run_command(node, "status").lines)
    assert "1 misbehaving" in text and "1 blacklisted" in text
    assert "distrusted" not in text and "banned" not in text
    health = json.loads(run_command(node, "status --json").lines[0])["health"]
    assert health["distrusted"] == health["banned"] == 1
    assert not health.keys() & {"misbehaving", "blacklisted"}


@pytest.mark.parametrize("word", ["banned", "blacklisted", "misbehaving"])
def test_history_finds_a_ban_by_each_of_its_words(word):
    node = build_node()
    node.history.append("misbehaving", HOSTS[1].entry.address, 1000.0)
    node.history.append("dead", HOSTS[2].entry.address, 1000.0)
    entries = json.loads(run_command(node, f"history {word} --json").lines[0])
    assert [each["kind"] for each in entries] == ["misbehaving"]


def test_a_check_named_blacklist_narrows_the_list():
    mail = replace(HOSTS[1], failing=(FailingCheck("blacklist", 1),))
    node = build_node([HOSTS[0], mail, replace(HOSTS[2], failing=(FailingCheck("disk", 1),))])
    assert list_names(node, "members failing blacklist") == mail.name


def test_the_status_line_counts_a_blacklisted_host_as_status_does():
    assert format_tombstone_counts({"dead": 2, "misbehaving": 1}) == "2 dead, 1 blacklisted"


def test_every_printed_state_is_tested_completed_and_documented():
    assert {*map(format_label, Label)} <= STATES.keys() <= STATE_WORDS <= BY_STATE.keys()
    script = (ROOT / "gossip/features/web/static/selector.js").read_text()
    assert {*re.search('STATE_WORDS = "(.*?)"', script)[1].split()} == STATE_WORDS
    manual = (ROOT / "docs/SHELL.md").read_text()
    for word in STATES:
        assert f"`{word}`" in manual
        for start in ("members", "watch web"):
            assert word in [each.text for each in complete_line(build_node(), f"{start} {word[:3]}")]


def test_only_a_whole_name_takes_the_place_of_a_state():
    node = build_node([HOSTS[0], replace(HOSTS[1], name="mq-dead")], [DEAD[2]])
    assert list_names(node, "members dead") == watch("dead", node) == "web-2"
    node = build_node([HOSTS[0], replace(HOSTS[1], name="dead")], [DEAD[2]])
    assert list_names(node, "members dead") == watch("dead", node) == "dead"
    assert "does not select by health" in run_command(node, "members dead").warning


@given(
    known=st.sampled_from([host.name for host in HOSTS_IN_STATES]),
    unknown=st.sampled_from(["db-1", "cache", "db.example.org", "db-*", "10.9.9.9", "fd00::9", "6001"]),
    conditions=st.lists(
        st.sampled_from([*sorted(STATE_WORDS), "http", "zone!=a", "queue=dead", "mq-2"]), max_size=3
    ),
    position=st.integers(0, 3),
)
def test_a_question_about_health_never_passes_for_an_unknown_host(known, unknown, conditions, position):
    node = build_node_with_states()
    node.history = [HistoryEntry(0, "dead", host.entry.address, host.name) for host in HOSTS_IN_STATES]

    follows_state = not STATE_WORDS.isdisjoint(conditions[:position])
    is_about_trouble = HEALTHY_WORDS.isdisjoint(conditions) and (follows_state or "http" in conditions)
    with_unknown, with_known = (
        " ".join([*conditions[:position], name, *conditions[position:]]) for name in (unknown, known)
    )

    def selects_more(select):
        return not {*select(with_unknown).split()} <= {*select(with_known).split()}

    assert not selects_more(lambda words: list_names(node, f"history {words}"))
    if selects_more(lambda words: watch(words, node)):
        assert is_about_trouble
    if selects_more(lambda words: list_names(node, f"members {words}")):
        assert is_about_trouble
        assert unknown in run_command(node, f"members {with_unknown}").warning


@given(
    hosts=st.sampled_from(["", "*", "zone!=a"]),
    first=st.sampled_from(["http", "quota", "dead", "drained", "suspect"]),
    others=st.lists(st.sampled_from(["http", "quota", "disk", "dead", "left", "drained"]), max_size=3),
)
def test_a_question_about_trouble_lists_the_hosts_of_each_word(hosts, first, others):
    node = build_node_with_states()
    names = {name for word in (first, *others) for name in list_names(node, f"members {word}").split()}
    words = " ".join([hosts, first, *others])
    assert list_names(node, f"members {words}") == watch(words, node) == " ".join(sorted(names))


def fail_checks(host, *checks):
    failing = tuple(FailingCheck(check, 1, "") for check in checks)
    return replace(host, unhealthy_reason="a check fails", failing=failing)


@pytest.mark.parametrize("check", ["http", "health"])
@pytest.mark.parametrize("hosts", ["", "*", "web", "role=web", "--tag=role=web", "--name=web-*"])
def test_failing_hosts_stay_listed_while_a_second_check_passes_and_fails(hosts, check):
    for failing in ([check], [check, "disk"], ["disk"]):
        node = build_node([HOSTS[0], fail_checks(HOSTS[1], *failing), fail_checks(HOSTS[2], check)])
        for words in (*permutations([hosts, check, "disk"]), (hosts, "disk", check, "dead")):
            assert list_names(node, f"members {' '.join(words)}") == "web-1 web-2"


@pytest.mark.parametrize("words", [["healthy", "dead"] * 15, sorted(STATE_WORDS)])
def test_more_states_do_not_examine_a_host_more_often(words):
    with patch.object(selection, "find_health_words", wraps=find_health_words) as examine:
        assert members(" ".join(words)) == join_names(HOSTS)
    assert examine.call_count == len(HOSTS)


def test_an_unknown_name_may_be_the_first_letter_of_a_state():
    assert members("a healthy") == members("s healthy") == members("o cache") == ""


def test_two_groups_stay_whole_while_a_check_with_the_name_of_one_fails():
    failing = (FailingCheck("app", 1, ""), FailingCheck("db", 1, ""))
    node = build_node(
        [HOSTS[0], replace(HOSTS[1], unhealthy_reason="app fails", failing=failing), *HOSTS[2:]]
    )
    assert list_names(node, "members web db") == watch("web db", node) == "db-1 web-1 web-2"


@pytest.mark.parametrize("words", ["redis healthy", "ok redis"])
def test_an_advisory_check_does_not_stand_in_for_the_host_that_it_awaits(words):
    waiting = replace(HOSTS[0], failing=(FailingCheck("redis", 1, "", ()),))
    assert list_names(build_node([waiting]), f"members {words}") == ""
    joined = replace(HOSTS[1], name="redis-1")
    assert list_names(build_node([waiting, joined]), f"members {words}") == "redis-1"


@pytest.mark.parametrize("options", ["", "--json"])
def test_an_unknown_word_is_reported_if_one_of_several_problems_exists(options):
    node = build_node_with_states()
    for words in ("http disk", "disk http", "dead disk"):
        assert run_command(node, f"members {words} {options}").warning == "no member matches disk"
    assert list_names(node, "members disk dead") == ""
    warning = run_command(node, f"members disk dead {options}").warning
    assert warning.startswith("no member matches disk; the list omits other hosts") and "add '*'" in warning
    assert run_command(build_node(), f"members disk dead {options}").warning == "no member matches disk"
    for words in ("dead disk", "'*' disk dead", "failed dead"):
        assert list_names(node, f"members {words}") == "lost off"
    for words in ("db-1 healthy", "plain disk cert", "plain http"):
        assert run_command(node, f"members {words} {options}").warning == ""


def test_a_group_stays_listed_while_another_group_is_down():
    node = build_node(HOSTS[:3], [DEAD[3]])
    line = "members --alive web db healthy"
    assert list_names(node, line) == watch("web cache healthy", node) == "web-1 web-2"


def test_checks_are_alternatives_while_one_after_the_other_fails():
    hosts = [*HOSTS[:3]]
    for index, check, names in ((1, "http", "web-1"), (2, "disk", "web-1 web-2")):
        failing = (FailingCheck(check, 1, ""),)
        hosts[index] = replace(hosts[index], unhealthy_reason=f"{check} fails", failing=failing)
        node = build_node(hosts, [DEAD[3]])
        assert list_names(node, "members web http disk") == names
        node.config.live.current = replace(node.config.current, checks={"disk": "exec:true"})
        assert list_names(node, "members http disk") == names
        assert list_names(node, "members dead http disk") == f"db-1 {names}"


def test_a_check_is_no_alternative_to_healthy_or_unhealthy():
    unhealthy = replace(HOSTS[2], unhealthy_reason="http fails", failing=(FailingCheck("http", 1, ""),))
    node = build_node([*HOSTS[:2], unhealthy])
    node.config.live.current = replace(node.config.current, checks={"db": "exec:true"})
    assert list_names(node, "members web http healthy") == "web-1"
    for state in ("unhealthy", "failing"):
        assert list_names(node, f"members db {state}") == ""
        assert list_names(node, f"members db http {state}") == "web-2"
        assert run_command(node, f"members web cache {state}").warning == "no member matches cache"


def test_the_name_option_waits_for_exactly_one_host():
    node = build_node([replace(HOSTS[0], name="db-10")])
    assert list_names(node, "members --name db-1 healthy") == ""
    assert list_names(node, "members --name db-10 healthy") == "db-10"


def test_history_takes_states_as_alternatives():
    node = build_node()
    node.history = [
        HistoryEntry(0, kind, host.entry.address, host.name, failing={"http": ""} if kind == "ill" else {})
        for kind, host in zip(["joined", "dead", "left", "ill"], HOSTS, strict=True)
    ]
    assert list_names(node, "history dead left") == "web-1 web-2"
    assert list_names(node, "history unhealthy") == "db-1"
    assert "no changes that match" in run_command(node, "history cache dead").lines[0]


@pytest.mark.parametrize("value", ["db|lb", "(db|lb)", "^(db|lb)$", "d.*|l.*"])
def test_commands_that_act_refuse_alternatives_as_serf_writes_them(value, follow):
    word = f"role!={value}"
    node = build_node(HOSTS[:2], DEAD[2:])
    for line in (["retire"], ["ask", "load", "--tag"], ["event", "deploy", "--tag"]):
        assert "as in role!=db role!=lb" in run_command(node, [*line, word]).lines[0]
    assert not node.sent and roll(word) == ""
    with pytest.raises(TemplateError, match="excludes no member"):
        follow(word)
    assert "excludes no member" in run_command(node, ["members", word]).lines[0]


def test_a_value_with_a_bar_can_be_excluded_even_while_its_host_is_down(follow):
    tags = {"role": "db|lb"}
    assert follow("role!=db|lb", [HOSTS[0], replace(HOSTS[1], tags=tags)]) == "lb-1"
    node = build_node(HOSTS[:1], [replace(DEAD[1], tags=tags)])
    run_command(node, ["ask", "load", "--tag", "role!=db|lb"])
    assert node.sent


def test_watch_searches_the_text_of_rows_if_unknown_words_select_nobody():
    tags = {"role": "postgres", "zone": "eu-west", "queue": "dead"}
    node = build_node([HOSTS[0], replace(HOSTS[1], tags=tags)], [replace(DEAD[3], tags={"role": "postgres"})])
    assert watch("postgres", node) == "db-1 web-1"
    assert watch("eu-west", node) == watch("postgres eu", node) == watch("web postgres", node) == "web-1"
    assert watch("postgres dead", node) == "db-1"
    assert (watch("zone=eu*", node), watch("zone=eu", node)) == ("web-1", "")  # as in `roll`
    assert watch("mysql", node) == watch("eu-west dead", node) == ""


@pytest.mark.parametrize("options", ["", "--json"])
def test_an_unknown_word_that_empties_the_history_is_reported(options):
    node = build_node()
    node.history = [HistoryEntry(0, "dead", HOSTS[1].entry.address, "web-1", detail="refused")]

    def warn(words):
        return run_command(node, f"history {words} {options}").warning

    assert warn("failed").endswith("did you mean dead?") and warn("down").endswith("did you mean dead?")
    assert warn("crashed").startswith("crashed is no member") and warn("disk dead").startswith("disk is no")
    assert warn("dead") == warn("left") == warn("restarted") == warn("web-2") == warn("web-2 refused") == ""


@pytest.mark.parametrize(
    "name", ["web.example.org", "_web@eu", "w*", "ip-10-120-130-140.eu-central-1.compute.internal"]
)
def test_a_name_copied_from_an_alert_selects_its_member(name):
    hosts = [*HOSTS[:-1], replace(HOSTS[-1], name=name)]
    node = build_node()
    copied = escape_for_chat(name)
    assert copied != name
    with patch.object(node, "members", return_value=hosts):
        assert list_names(node, f"members {copied}") == list_names(node, f"members --name {copied}") == name
        assert resolve_host(node, copied) == hosts[-1].host_id
    assert parse_selector([copied]).select(hosts) == hosts[-1:]  # as `roll` does
