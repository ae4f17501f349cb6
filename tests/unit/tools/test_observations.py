"""The log parsers that `make race` and `make hosts` share."""

import pytest

from tools.observations import Observation, parse_gossipd_log, parse_serf_log

A, B, C = "127.0.0.1:21001", "127.0.0.1:21002", "127.0.0.1:21003"
OURS = b"""\
{"ts":"2026-12-17T08:51:30.094712Z","level":"info","event":"listener_started","node":"127.0.0.1:21002","id":"127.0.0.1:21002/1a283330aada0b8/1","listen":"127.0.0.1:21002","trust":"verify"}
{"ts":"2026-12-17T08:51:30.172083Z","level":"info","event":"pull_finished","node":"127.0.0.1:21002","id":"127.0.0.1:21002/1a283330aada0b8/3","peer":"127.0.0.1:21001","purpose":"join","duration_ms":4.05,"bytes":29,"lines":1,"taken":1,"rejected":{},"end":"empty_line","entries":1}
{"ts":"2026-12-17T08:51:30.172292Z","level":"info","event":"member_added","node":"127.0.0.1:21002","id":"127.0.0.1:21002/1a283330aada0b8/4","member":"127.0.0.1:21001","state":3,"timestamp":1797497489,"source":"join"}
{"ts":"2026-12-17T08:51:35.094712Z","event":"member_suspected","member":"127.0.0.1:21001","repeated":4}
{"ts":"2026-12-17T08:51:36.094712Z","event":"member_blacklisted","member":"127.0.0.1:21001","reason":"refused"}
{"ts":"2026-12-17T08:51:41.561895Z","level":"warning","event":"member_blacklisted","node":"127.0.0.1:21002","id":"127.0.0.1:21002/1a283330aada0b8/13","member":"127.0.0.1:21001","reason":"left","retry_in_s":9.495}
"""
KINSHIP = b"""\
{"ts": "2026-12-17T08:54:01.250000+00:00", "event": "listener_started", "member": "127.0.0.1:21003", "state": 0}
{"ts": "2026-12-17T08:54:02.500000+00:00", "event": "state_changed", "member": "127.0.0.1:21001", "state": 4}
"""  # noqa: E501
SERF = b"""\
==> Serf agent running!
    2026/12/23 04:04:53 [INFO] serf: EventMemberJoin: 127.0.0.1:21002 127.0.0.1
    2026/12/23 04:04:54 [INFO] agent: Received event: member-join
    2026/12/23 04:04:54 [INFO] serf: EventMemberJoin: 127.0.0.1:21001 127.0.0.1
    2026/12/23 04:04:55 [INFO] serf: EventMemberUpdate: 127.0.0.1:21001
    2026/12/23 04:05:04 [INFO] memberlist: Suspect 127.0.0.1:21001 has failed, no acks received
    2026/12/23 04:05:08 [INFO] serf: EventMemberFailed: 127.0.0.1:21001 127.0.0.1
    2026/12/23 04:05:09 [INFO] serf: EventMemberLeave: 127.0.0.1:21003 127.0.0.1
    2026/12/24 04:05:09 [INFO] serf: EventMemberReap: 127.0.0.1:21003
"""


def test_gossipds_log_gives_times_states_and_repeats():
    began = 1797497490.094712
    observations = list(parse_gossipd_log(B, OURS.splitlines()))
    assert observations == [
        Observation(began, B, "listener_started", B),
        Observation(pytest.approx(began + 0.07758, abs=1e-5), B, "member_added", A, state=3),
        Observation(began + 5, B, "member_suspected", A, times=4),
        Observation(began + 6, B, "member_blacklisted", A),
        Observation(pytest.approx(began + 11.467183, abs=1e-5), B, "member_left", A),
    ]
    assert [each.status for each in observations] == [None, "alive", "suspect", "dead", "left"]


def test_the_kinship_program_logs_like_gossipd():
    assert list(parse_gossipd_log(C, KINSHIP.splitlines())) == [
        Observation(1797497641.25, C, "listener_started", C, state=0),
        Observation(1797497642.5, C, "state_changed", A, state=4),
    ]


def test_serfs_log_is_dated_when_it_is_read():
    observations = list(parse_serf_log(B, SERF.splitlines(), 7.0))
    assert {(each.at, each.observer) for each in observations} == {(7.0, B)}
    assert [(each.event, each.member, each.status) for each in observations] == [
        ("listener_started", B, None),
        ("member_added", A, "alive"),
        ("state_changed", A, None),
        ("member_suspected", A, "suspect"),
        ("member_blacklisted", A, "dead"),
        ("member_left", C, "left"),
        ("member_forgotten", C, "unknown"),
    ]
