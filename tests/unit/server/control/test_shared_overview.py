"""Concurrent `look` requests share an overview, but never one from before the request."""

import json

import gevent
from gevent.event import Event as Flag

from gossip.core.settings import GossipSettings, Settings
from gossip.server.control.shared_overview import SharedOverview
from tests.support.control_socket import DEADLINE_S, JoinedReadiness
from tests.support.fake_node import FakeNodeApi


def test_requests_during_a_build_share_the_next_one():
    node, may_finish = FakeNodeApi(), Flag()
    node.convergence = lambda: may_finish.wait() and None
    shared = SharedOverview(node, JoinedReadiness(), list)
    requests = [gevent.spawn(shared.encode_response, number) for number in range(50)]
    gevent.sleep(0)
    node.own = node.own._replace(state=9)
    may_finish.set()
    responses = [request.get(timeout=DEADLINE_S) for request in requests]
    messages = [json.loads(b"".join(parts)) for parts in responses]
    assert [message["id"] for message in messages] == [*range(50)]
    assert [message["picture"]["state"] for message in messages] == [3] + [9] * 49
    assert len({id(tail) for _, tail in responses}) == 2


def test_the_reply_explains_why_a_member_may_have_no_row():
    node = FakeNodeApi()
    node.config.live.current = Settings(gossip=GossipSettings(allow=("10.0.0.0/8",)))
    shared = SharedOverview(node, JoinedReadiness(), lambda: ["10.0.0.9:5001"])
    reply = json.loads(b"".join(shared.encode_response(1)))
    assert (reply["unverified"], reply["allow"]) == (["10.0.0.9:5001"], ["10.0.0.0/8"])


def test_an_empty_list_of_unverified_members_is_sent_too():
    shared = SharedOverview(FakeNodeApi(), JoinedReadiness(), list)
    assert json.loads(b"".join(shared.encode_response(1)))["unverified"] == []
