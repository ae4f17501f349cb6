"""Hooks: when they run, what they receive, and isolation from faulty programs and malicious members."""

import json
import resource
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import gevent
import pytest
from msgspec.structs import replace

from gossip.common.config.hooks import HEALTH_EVENTS, parse_hook, split_hooks
from gossip.common.util.same_program import _find_program
from gossip.core import events as ev
from gossip.core.host import DisplacedHost
from gossip.core.membership.feed import HostChange
from gossip.core.settings import HookSettings, Settings
from gossip.core.states import Cause
from gossip.core.user_messages import MAX_ANSWER_BYTES
from gossip.core.views.models import MemberView
from gossip.core.wire.health_tags import FailingCheck
from gossip.server.net.queries import QueryError
from tests.support.core import changes
from tests.support.hooked_node import OTHER, OWN, WEB, HookedNode
from tests.support.polling import wait_until
from tests.support.processes import ROOT


@pytest.fixture
def node(tmp_path: Path, closes_its_sockets: None) -> Iterator[HookedNode]:
    made = HookedNode(tmp_path)
    yield made
    if made.hooks is not None:
        made.hooks.close()


def refused(ask: Callable[[], object]) -> str:
    with pytest.raises(QueryError) as caught:
        ask()
    return str(caught.value)


# Parsing the settings.


@pytest.mark.parametrize(
    ("line", "events", "program"),
    [
        ("/opt/all", (), ("/opt/all",)),
        ("*=/opt/all", (), ("/opt/all",)),
        ("/opt/all --to=me", (), ("/opt/all", "--to=me")),
        ("member-failed=/opt/notify 'a b' c", ("member-failed",), ("/opt/notify", "a b", "c")),
        ("member-join,member-leave=x", ("member-join", "member-leave"), ("x",)),
        ("user:deploy,query=x a=b", ("user:deploy", "query"), ("x", "a=b")),
        ("query:load=sh -c 'uptime | cut -c1-9'", ("query:load",), ("sh", "-c", "uptime | cut -c1-9")),
    ],
)
def test_a_hook_is_written_as_for_serf(line: str, events: tuple[str, ...], program: tuple[str, ...]) -> None:
    hook = parse_hook(line)
    assert (hook.events, hook.program) == (events, program)


@pytest.mark.parametrize(
    "line", ["", "user=", "member-died=x", "user:=x", "member-join:web=x", "x 'y", "a\0b", "member-join"]
)
def test_a_wrong_line_says_what_is_wrong(line: str) -> None:
    with pytest.raises(ValueError, match=r"expected|quotation"):
        parse_hook(line)


# Triggers.


def test_a_handler_written_for_serf_runs_unchanged(node: HookedNode) -> None:
    handler = node.script(
        'echo "$SERF_EVENT/$SERF_SELF_NAME/$SERF_SELF_ROLE/$SERF_TAG_ZONE_NAME/$SERF_USER_EVENT" >> out\n'
        "while read line; do printf '%s\\n' \"$line\" >> out; done"
    )
    node.run(handler, accept_from=("10.0.0.0/24",))
    tags = {"role": "web", "zone": "us"}
    node.join(WEB, "web-02", tags)
    node.set(WEB, 7, "web-02", tags)
    node.publish(WEB)
    node.lose(WEB)
    node.join(OTHER)
    node.lose(OTHER, "left")
    node.send(WEB, "deploy", "v 42")
    node.wait(6)
    row, plain = "web-02\t10.0.0.2\tweb\trole=web,zone=us", f"{OTHER}\t10.0.0.3\t\t"
    assert node.read().splitlines() == [
        "member-join/web-01/web/eu/",
        row,
        "member-update/web-01/web/eu/",
        row,
        "member-failed/web-01/web/eu/",
        row,
        "member-join/web-01/web/eu/",
        plain.rstrip("\t"),  # `read` strips it
        "member-leave/web-01/web/eu/",
        plain.rstrip("\t"),
        "user/web-01/web/eu/deploy",
        "v 42",
    ]


def test_only_changes_run_a_hook(node: HookedNode) -> None:
    node.set(WEB)
    node.run(node.script("echo $GOSSIPD_EVENT $GOSSIPD_MEMBER_ADDRESS $GOSSIPD_REASON >> out"))
    node.publish(WEB)  # known from the snapshot, and unchanged
    node.take(
        HostChange(OTHER, Cause.DIED, None, changes.view_of(OTHER, status="misbehaving"))
    )  # never was a member
    node.set(OTHER, name="new")
    node.publish(OTHER, Cause.JOINED)
    node.publish(OTHER)  # already reported with the join
    node.lose(WEB, "timeout")
    node.take(HostChange(WEB, Cause.BLOCKED, None, changes.view_of(WEB, status="blocked"), "blocked"))
    del node.members[OTHER]
    node.publish(OTHER, Cause.EXCLUDED)
    node.wait(3)
    assert node.read() == (
        f"member-join {OTHER}\nmember-failed {WEB} timeout\nmember-leave {OTHER} not_allowed\n"
    )


def test_forgotten_member_triggers_member_reap(node: HookedNode) -> None:
    node.run(f"member-reap={node.script('cat')}")
    for member, name in ((WEB, "web-02"), (OTHER, "back")):
        node.join(member, name)
        node.lose(member)
    node.join(OTHER, "back")
    node.take(changes.forgotten(WEB))
    node.take(changes.forgotten(WEB))
    (ran,) = node.wait(1)
    assert isinstance(ran, ev.HookFinished) and ran.output == "web-02\\t10.0.0.2"


def test_each_hook_runs_one_program_at_a_time_in_order(node: HookedNode) -> None:
    waits = "while [ ! -e other ]; do sleep 0.01; done"  # for the other hook's program
    slow = node.script(f"read text; echo begin $text >> out; {waits}; echo end $text >> out")
    node.run(f"user:a={slow}", f"user:b=touch {node.folder}/other")
    for number in range(4):
        node.send(OWN, "a", str(number))
    node.send(OWN, "b")
    node.wait(5)
    assert node.read().split() == [word for n in "0123" for word in ("begin", n, "end", n)]
    assert {type(event) for event in node.told} == {ev.HookFinished}, "a hook waited for another one"


def test_queue_overflow_is_skipped_and_reported(node: HookedNode) -> None:
    hook = node.script("cat >> out")
    node.run(hook, queue_max=2)
    for number in range(5):
        node.send(OWN, "n", str(number))
    told = node.wait(5)
    assert told[:3] == [ev.HookSkipped(hook, "user:n", OWN, "queue_full")] * 3
    assert node.read().split() == ["0", "1"]


def test_an_event_without_a_free_descriptor_runs_its_program_later(node: HookedNode) -> None:
    node.run(node.script("cat >> out"))
    allowed = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (3, allowed[1]))
    try:
        node.send(OWN, "x", "late")
        wait_until(lambda: node.lacking == ["descriptors"], "the shortage")
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, allowed)
    node.wait(1)
    assert node.read() == "late\n"


ORPHAN = """
import ctypes, os
from gossip.common.util.child_process import reap_orphans, run_program

def run(text):
    return run_program(["sh", "-c", text], dict(os.environ), b"", 60.0, 100)

ctypes.CDLL(None).prctl(36, 1, 0, 0, 0)  # orphans become children of this process, as of process 1
reap_orphans()
_, left = run("sleep 0.1 & echo $!")
while os.path.exists(f"/proc/{int(left)}"):
    assert run("sleep 0.01; exit 3")[0] == "exit status 3"
"""


def test_process_1_reaps_orphans_and_still_knows_how_its_programs_end() -> None:
    subprocess.run([sys.executable, "-c", ORPHAN], cwd=ROOT, check=True, timeout=60)


# Faulty programs.


def test_a_program_that_takes_too_long_ends_with_its_children(node: HookedNode) -> None:
    hook = node.script("sleep 60 & echo $! > child; echo tired; wait")
    node.run(hook, timeout_s=1.0)
    node.send(OWN, "x")
    (failed,) = node.wait(1)
    assert isinstance(failed, ev.HookFailed)
    assert (failed.reason, failed.output) == ("took longer than 1 s", "tired")
    child = Path(f"/proc/{int(node.read('child'))}")
    wait_until(lambda: not child.exists() or ") Z " in (child / "stat").read_text(), "the end of the child")


def test_a_program_may_ignore_its_input_and_print_without_end(node: HookedNode) -> None:
    node.run("query=head -c 1000000 /dev/zero", accept_from=("10.0.0.2",))
    assert node.run("query=head -c 1000000 /dev/zero").answer_query(OWN, "x", "y" * 4000) == bytes(
        MAX_ANSWER_BYTES + 1  # the further byte marks the answer as cut
    )


def test_background_children_survive_the_hook(node: HookedNode) -> None:
    left = "(until [ -e answered ]; do sleep 0.01; done; touch late) & echo done"
    assert node.run(f"query={node.script(left)}").answer_query(OWN, "x", "") == b"done\n"
    (node.folder / "answered").touch()
    wait_until((node.folder / "late").exists, "what was left behind")


@pytest.mark.parametrize(
    ("program", "reason"),
    [
        ("/nowhere/hook", "/nowhere/hook: No such file or directory"),
        ("sh -c 'echo oh; exit 3'", "exit status 3"),
        ("sh -c 'echo oh; kill -15 $$'", "ended by signal 15"),
    ],
)
def test_failure_is_reported(node: HookedNode, program: str, reason: str) -> None:
    hooks = node.run(f"query={program}")
    assert refused(lambda: hooks.answer_query(OWN, "x", "")) == f"its hook failed: {reason}"
    (failed,) = node.wait(1)
    assert isinstance(failed, ev.HookFailed) and failed.reason == reason


def test_closing_ends_what_runs(node: HookedNode) -> None:
    hooks = node.run(node.script("echo $$ > pid; exec sleep 60"))
    node.send(OWN, "x")
    wait_until(lambda: (node.folder / "pid").exists() and bool(node.read("pid")), "the program")
    hooks.close()
    assert not Path(f"/proc/{node.read('pid').strip()}").exists()


# Malicious members.


def test_a_hostile_name_breaks_neither_columns_nor_variables(node: HookedNode) -> None:
    node.run(node.script('cat > out; printf %s "$GOSSIPD_JSON" > json; env > env'))
    name, tags = "a\tb\nc\0d\x1b[2J\u2028=`id`$(id)", {"role": "x\ty\nz", "LD_PRELOAD=x\n": "\0"}
    node.join(WEB, name, tags)
    node.wait(1)
    assert node.read() == (
        "a\\tb\\nc\\x00d\\x1b[2J\\u2028=`id`$(id)\t10.0.0.2\tx\\ty\\nz\tLD_PRELOAD\\x3dx\\n=\\x00,role=x\\ty\\nz\n"
    )
    assert json.loads(node.read("json"))["member"] == {
        "address": str(WEB),
        "name": name,
        "state": 0,
        "tags": tags,
    }
    names = {line.partition("=")[0] for line in node.read("env").splitlines()}
    assert not any("LD_PRELOAD" in name for name in names)


def test_a_tag_cannot_look_like_two(node: HookedNode) -> None:
    node.run(node.script("cat > out"))
    node.join(WEB, "web", {"note": "x,role=db", "a,b=c": "d=e"})
    node.wait(1)
    assert node.read() == "web\t10.0.0.2\t\ta\\x2cb\\x3dc=d=e,note=x\\x2crole=db\n"


def test_frequent_updates_of_one_member_do_not_starve_others(node: HookedNode) -> None:
    for member in (WEB, OTHER):
        node.set(member)
    node.run(node.script("echo $GOSSIPD_EVENT $GOSSIPD_MEMBER_NAME >> out"), queue_max=5)

    def change(*names: int) -> None:
        for number in names:
            node.set(WEB, name=f"web-{number}")
            node.publish(WEB)

    change(*range(50))
    node.lose(OTHER)
    node.lose(WEB)
    node.join(WEB, "back")
    change(50)
    node.wait(5)
    assert node.read().splitlines() == [
        "member-update web-49",
        f"member-failed {OTHER}",
        "member-failed web-49",
        "member-join back",
        "member-update web-50",
    ]


def test_only_senders_in_accept_from_run_hooks(node: HookedNode) -> None:
    node.set(WEB, name="web-01")  # anybody can take this node's name
    hook = node.script("cat >> out; echo yes")
    hooks = node.run(hook)
    node.send(WEB, "deploy", "evil")
    assert refused(lambda: hooks.answer_query(WEB, "load", "evil")) == f"it accepts nothing from {WEB}"
    assert node.wait(2) == [
        ev.HookSkipped(hook, f"{on}", WEB, "not_accepted") for on in ("user:deploy", "query:load")
    ]
    node.settings.current = Settings(hooks=HookSettings(accept_from=("10.0.0.2/32",)))
    assert hooks.answer_query(WEB, "load", "good") == b"yes\n"
    assert refused(lambda: hooks.answer_query(OTHER, "load", "evil")) == f"it accepts nothing from {OTHER}"
    assert node.read() == "good\n"


# Queries.


def test_the_first_output_is_the_answer(node: HookedNode) -> None:
    hooks = node.run("true", "query:up=sh -c 'echo $SERF_QUERY_NAME $SERF_EVENT; cat'", "query:none=true")
    assert hooks.answer_query(OWN, "up", "a b") == b"up query\na b\n"
    assert hooks.answer_query(OWN, "none", "") == b""


def test_queued_query_does_not_run_after_its_client_has_left(node: HookedNode) -> None:
    waits = "while [ ! -e go ]; do sleep 0.01; done"
    hooks = node.run(node.script(f"read text; echo $text >> out; {waits}"))
    asking = [gevent.spawn(hooks.answer_query, OWN, "x", text) for text in "abc"]
    wait_until(lambda: (node.folder / "out").exists(), "the first program")
    asking[1].kill()
    (node.folder / "go").touch()
    gevent.joinall(asking)
    assert node.read() == "a\nc\n"


def test_without_a_hook_there_is_no_answer(node: HookedNode) -> None:
    assert (
        refused(lambda: node.run("query:up=true").answer_query(OWN, "down", "")) == "it has no hook for down"
    )


def test_lamport_time_increases(node: HookedNode) -> None:
    node.run(node.script("echo $SERF_USER_LTIME >> out"))
    for _ in range(3):
        node.send(OWN, "x")
    node.wait(3)
    times = list(map(int, node.read().split()))
    assert times == sorted(set(times))


def test_deaths_are_deferred_during_a_partition(node: HookedNode) -> None:
    hook = node.script("echo $GOSSIPD_EVENT $GOSSIPD_MEMBER_NAME >> out")
    node.run(f"member-failed,member-join={hook}")
    node.join(WEB, "web")
    node.join(OTHER, "other")
    node.take(ev.PartitionDetected(3))
    node.lose(WEB)
    node.lose(OTHER)
    node.set(WEB, name="web")
    node.publish(WEB, Cause.RETURNED)
    node.take(ev.PartitionHealed(60.0))
    node.wait(3)
    assert node.read() == "member-join web\nmember-join other\nmember-failed other\n"


def test_flapping_member_runs_no_hook_until_stable(node: HookedNode) -> None:
    node.run(node.script("echo $GOSSIPD_EVENT $GOSSIPD_MEMBER_NAME >> out"))
    node.join(WEB, "web")
    node.lose(WEB)
    node.flapping_s = 1.0
    for _ in range(3):
        node.set(WEB, name="web")
        node.publish(WEB, Cause.RETURNED)
        node.lose(WEB)
    node.flapping_s = None
    node.take(ev.MemberStable(WEB, 60.0, "web"))  # unchanged since the last hook
    node.set(WEB, name="web")
    node.publish(WEB, Cause.RETURNED)
    node.wait(3)
    assert node.read() == "member-join web\nmember-failed web\nmember-join web\n"


@pytest.mark.parametrize("removal", [Cause.EXPIRED, Cause.RETIRED])
def test_a_death_held_back_by_a_partition_is_reported_before_the_member_is_forgotten(node, removal):
    hooks = node.run(f"member-failed={node.script('echo $GOSSIPD_MEMBER_NAME >> out')}")
    node.join(WEB, "web")
    node.take(ev.PartitionDetected(3))
    node.lose(WEB)
    node.take(changes.forgotten(WEB, removal))
    node.take(ev.PartitionHealed(60.0))
    node.wait(1)
    assert node.read() == "web\n"
    assert hooks.snapshot().hosts == {}


# Health.

ON_HEALTH = ",".join(HEALTH_EVENTS)
SHOP = FailingCheck("shop", 1, "HTTP 503")
CACHE = FailingCheck("cache", 1, "refused", ("redis", "role=cache"))
DISK = FailingCheck("disk", 1, "full", ())
PRINT_MEMBER = "echo $GOSSIPD_EVENT $GOSSIPD_MEMBER_ADDRESS >> out"


@pytest.mark.parametrize(
    ("events", "is_run"),
    [("", False), ("*=", False), ("member-update=", False), ("*,member-unhealthy=", True)],
)
def test_only_a_hook_that_names_a_health_event_receives_it(events, is_run):
    (text,) = split_hooks(f"{events}x")
    hook = parse_hook(text)
    assert hook.matches("member-update") and not hook.matches("member-healthy")
    assert hook.matches("member-unhealthy") == is_run


def test_health_hooks_report_what_is_affected(node):
    node.set(WEB, name="web")
    script = 'echo "$GOSSIPD_EVENT/$GOSSIPD_CHECKS/$GOSSIPD_AFFECTS/$GOSSIPD_REASON/$(cut -f1)" >> out'
    node.run(f"{ON_HEALTH}={node.script(script)}")
    node.set_health(WEB, failing=(DISK,))  # advisory
    node.set_health(WEB, "a", failing=(DISK, CACHE))
    node.wait(1)
    node.set_health(WEB, "another reason", failing=(CACHE,))
    node.set_health(OWN, "b", failing=(CACHE, SHOP))
    node.set_health(WEB, "c", drained="")
    node.wait(3)
    node.set_health(WEB, "d", starting=(SHOP,), failing=(DISK,))
    node.wait(4)
    node.set_health(WEB, failing=(DISK,))
    node.wait(5)
    assert node.read().splitlines() == [
        "member-unhealthy/cache/redis,role=cache/a/web",
        "member-unhealthy/cache,shop/*/b/web-01",
        "member-drained//*/c/web",
        "member-starting/shop/*/d/web",
        "member-healthy////web",
    ]


def test_a_flapping_check_does_not_fill_the_queue(node):
    node.set(WEB)
    node.run(f"{ON_HEALTH}={node.script(PRINT_MEMBER)}", queue_max=2)
    for _ in range(20):
        node.set_health(WEB, "a", failing=(SHOP,))
        node.set_health(WEB)
    node.wait(1)
    assert node.read() == f"member-healthy {WEB}\n"


def test_a_member_that_joins_unhealthy_is_reported_as_both(node):
    node.run(f"member-join,{ON_HEALTH}={node.script(PRINT_MEMBER)}")
    node.members[WEB] = MemberView(str(WEB), 0, unhealthy_reason="a", failing=(SHOP,))
    node.publish(WEB, Cause.JOINED)
    node.take(ev.MemberUnhealthy(WEB, "a", 1))
    node.wait(2)
    assert node.read() == f"member-join {WEB}\nmember-unhealthy {WEB}\n"


@pytest.mark.parametrize("story", ["rejoins", "is replaced", "is replaced before it is missed"])
def test_an_unhealthy_host_that_comes_back_healthy_is_reported(node, story):
    node.set(WEB, name="web")
    node.run(f"{ON_HEALTH}={node.script(PRINT_MEMBER)}")
    node.set_health(WEB, "a", failing=(SHOP,))
    node.wait(1)
    new = WEB if story == "rejoins" else OTHER
    steps = [lambda: node.lose(WEB), lambda: node.join(new, "web")]
    for step in reversed(steps) if story.endswith("missed") else steps:
        step()
    node.wait(2)
    assert node.read().splitlines()[-1] == f"member-healthy {new}"


# A name that moves to another address.


@pytest.mark.parametrize(("reason", "event"), [("timeout", "member-failed"), ("left", "member-leave")])
def test_the_last_hook_for_a_replaced_name_is_a_join(node, reason, event):
    node.set(WEB, name="web")
    node.run(node.script(PRINT_MEMBER))
    node.join(OTHER, "web")
    node.lose(WEB, reason)
    node.take(changes.forgotten(WEB))
    node.lose(OTHER)
    node.wait(6)
    join = f"member-join {OTHER}"
    expected = [join, f"{event} {WEB}", join, f"member-reap {WEB}", join, f"member-failed {OTHER}"]
    assert node.read().splitlines() == expected


def test_a_deferred_death_of_a_replaced_host_is_followed_by_a_join(node):
    node.set(WEB, name="web")
    node.run(node.script(PRINT_MEMBER))
    node.flapping_s = 1.0
    node.lose(WEB)
    node.join(OTHER, "web")
    node.flapping_s = None
    node.take(ev.MemberStable(WEB, 60.0, "web"))
    node.wait(3)
    assert node.read().splitlines()[1:] == [f"member-failed {WEB}", f"member-join {OTHER}"]


def test_the_repeated_join_waits_for_a_separate_failure_hook(node):
    node.set(WEB, name="web")
    node.set(OTHER, name="web")
    slow = node.script(f"until [ -e go ]; do sleep 0.01; done; {PRINT_MEMBER}", "slow")
    node.run(f"member-failed={slow}", f"member-join={node.script(PRINT_MEMBER)}", "query=true")
    node.lose(WEB)
    node.hooks.answer_query(OWN, "x", "")  # gives the join hook time to run too early
    (node.folder / "go").touch()
    node.wait(3)
    assert node.read().splitlines() == [f"member-failed {WEB}", f"member-join {OTHER}"]


# Hosts that lose their address, and hosts that only the snapshot knows.

OLD = DisplacedHost(WEB, "old")
DISPLACEMENT = HostChange(OLD, Cause.DISPLACED, changes.view_of(WEB), changes.view_of(OLD, status="dead"))
_RECORD = 'echo "$GOSSIPD_EVENT $GOSSIPD_MEMBER_NAME" >> out'


def test_a_replacement_at_the_same_address_is_a_failure_and_then_a_join(node: HookedNode) -> None:
    node.set(WEB, name="old")
    slow = node.script(f"sleep 0.1; {_RECORD}", "slow")
    node.run(f"member-failed,member-reap={slow}", f"member-join,member-update={node.script(_RECORD)}")
    node.set(WEB, name="new")
    node.take(DISPLACEMENT)
    node.take(changes.departed(OLD, ev.ADDRESS_TAKEN))
    node.publish(WEB, Cause.JOINED)
    node.wait(2)
    node.take(changes.forgotten(OLD))
    node.wait(4)
    assert node.read().splitlines() == [
        "member-failed old",
        "member-join new",
        "member-reap old",
        "member-join new",
    ]


def test_a_newcomer_ends_the_deferral_for_a_flapping_predecessor(node: HookedNode) -> None:
    node.set(WEB, name="old")
    node.run(node.script(_RECORD))
    node.flapping_s = 1.0
    node.lose(WEB)
    node.set(WEB, name="new")
    node.take(DISPLACEMENT)
    node.publish(WEB, Cause.JOINED)
    node.wait(2)
    assert node.read().splitlines() == ["member-failed old", "member-join new"]


@pytest.mark.parametrize(
    "ending",
    [
        [changes.forgotten(WEB)],
        [
            DISPLACEMENT,
            changes.forgotten(OLD),
        ],
    ],
)
def test_a_missing_member_runs_no_hook(node: HookedNode, ending: list[ev.Event]) -> None:
    node.set(WEB, name="old")
    node.run(node.script(_RECORD))
    del node.members[WEB]
    node.take(replace(changes.departed(WEB, "timeout", unconfirmed=True), cause=Cause.WENT_MISSING))
    for event in ending:
        node.take(event)
    node.join(WEB, "new")
    node.wait(1)
    assert node.read() == "member-join new\n"


# Reloads.


@pytest.mark.parametrize("earlier", ["user=true", "member-reap=true"])
def test_a_new_hook_gets_only_later_changes(node, earlier):
    node.run(earlier)
    node.join(WEB, "web")
    node.set_health(WEB, "down")
    node.reload(earlier, "*,member-healthy,member-unhealthy=true")
    node.publish(WEB, Cause.ANSWERED)
    node.set_health(WEB)
    node.lose(WEB)
    assert [run.on for run in node.wait(2)] == ["member-healthy", "member-failed"]


def test_a_hook_that_is_edited_during_a_partition_gets_the_deferred_death(node):
    node.run("member-failed=true")
    node.join(WEB)
    node.take(ev.PartitionDetected(3))
    node.lose(WEB)
    node.reload("member-failed=echo new")
    node.take(ev.PartitionHealed(60.0))
    assert [(run.hook, run.on) for run in node.wait(1)] == [("member-failed=echo …", "member-failed")]


@pytest.mark.parametrize("returns", [False, True])
def test_a_removed_hook_finishes_its_run_and_skips_its_queue(node, returns):
    hook = node.script("echo start >>out; until [ -e go ]; do sleep 0.05; done; echo end >>out")
    node.run(hook)
    node.join(WEB)
    node.join(OTHER)
    wait_until((node.folder / "out").exists, "the first run")
    node.reload()
    assert node.told == [ev.HookSkipped(hook, "member-join", OTHER, "removed")]
    assert node.save() == ""
    if returns:
        node.reload(hook)
    node.lose(WEB)
    (node.folder / "go").touch()
    assert all(isinstance(run, ev.HookFinished) for run in node.wait(2 + returns)[1:])
    assert node.read() == "start\nend\n" * (1 + returns)


def test_reloads_leave_an_unchanged_hook_alone_and_leak_no_greenlet(node, monkeypatch):
    node.run("user=true", queue_max=100)
    started = []
    monkeypatch.setattr(
        gevent, "spawn", lambda *args: started.append(gevent.Greenlet.spawn(*args)) or started[-1]
    )
    for number in range(100):
        node.send(OWN, str(number))
        node.reload(f"user:other{number}=true", "user=true")
    monkeypatch.undo()
    assert [run.on for run in node.wait(100)] == [f"user:{number}" for number in range(100)]
    assert [each.dead for each in started] == [True] * 99 + [False]


def test_a_hook_with_new_arguments_continues_its_queue(node):
    hook = node.script('echo "start $1" >>out; until [ -e go ]; do sleep 0.05; done; echo end >>out')
    node.run(f"{hook} old")
    node.join(WEB)
    node.join(OTHER)
    wait_until((node.folder / "out").exists, "the first run")
    node.reload(f"{hook} new")
    node.lose(WEB)
    assert node.save() == ""
    (node.folder / "go").touch()
    node.wait(3)
    assert node.read() == "start old\nend\n" + "start new\nend\n" * 2


@pytest.mark.parametrize("launcher", ["sh", "/bin/sh -e", "env A=b.c sh", "timeout 600.5 sh"])
@pytest.mark.parametrize(
    ("edited", "expected"), [("a.sh new", "a old\na new\na new\n"), ("b.sh old", "b old\n")]
)
def test_a_queue_stays_with_the_script_behind_a_launcher(node, launcher, edited, expected):
    wait = f"cd {node.folder}; touch started; until [ -e go ]; do sleep 0.05; done"
    (node.folder / "a.sh").write_text(f'{wait}; echo "a $1" >>a.sh.out')
    (node.folder / "b.sh").write_text(f'{wait}; echo "b $1" >>b.sh.out')
    node.run(f"{launcher} {node.folder}/a.sh old")
    node.join(WEB)
    node.join(OTHER)
    wait_until((node.folder / "started").exists, "the first run")
    node.reload(f"{launcher} {node.folder}/{edited}")
    node.lose(WEB)
    (node.folder / "go").touch()
    node.wait(3)
    assert (node.folder / f"{edited.split()[0]}.out").read_text() == expected


@pytest.mark.parametrize(
    ("old", "new", "is_same"),
    [
        ("env T=old /a.sh", "env T=new /a.sh", True),
        ("env /opt/a", "env T=/b.sh /opt/a", True),
        ("timeout 10 /a.sh", "timeout 20 /a.sh", True),
        ("timeout 10 curl http://a/x.php", "timeout 10 curl http://b/x.php", True),
        ("flock /old.lock /a.sh", "flock /new.lock /a.sh", True),
        ("sh -c 'cat >/a.log'", "sh -c 'cat >/b.log'", True),
        ("bash -ec /a.sh", "bash -ec '/a.sh && /b.sh'", True),
        ("/opt/run a.sh", "/opt/run b.sh", True),
        ("sh a.sh", "sh /opt/a.sh", True),
        ("flock /lock /a.sh", "flock /lock /b.sh", False),
        ("sudo /usr/bin/python3 a.py", "sudo /usr/bin/python3 b.py", False),
        ("sudo -u app /usr/local/bin/deploy", "sudo -u app /usr/local/bin/rollback", False),
    ],
)
def test_only_another_script_makes_an_edited_hook_a_new_one(old, new, is_same):
    assert (_find_program(parse_hook(old).program) == _find_program(parse_hook(new).program)) == is_same


def test_the_log_has_no_arguments_and_no_text_but_tells_hooks_apart(node: HookedNode) -> None:
    hook = node.script('echo "got $(cat)"')
    node.run(f"user={hook} Zq7-one", f"user={hook} Zq7-two", accept_from=("10.0.0.0/24",))
    node.join(WEB)
    node.send(WEB, "rotate", "Zq7 text")
    runs = node.wait(2)
    assert {run.hook for run in runs} == {f"user={hook} …", f"user={hook} … (2)"}
    assert {run.output for run in runs} == {"got …"}
