"""A program written for the released version. It uses a running node, whose address it gets, in every way."""

import json
import sys

import msgspec

from gossip import Cluster, MemberUpdated, UserEvent

# The program borrows the release's own codec for the control socket, an internal module.
from gossip.common.control.targets import connect_to_node
from gossip.server.control import protocol

(address,) = sys.argv[1:]
told = {}
with Cluster.attach(address) as cluster:
    told["members"] = sorted(member.name for member in cluster.members())
    events = cluster.events()
    cluster.set_state(7)
    cluster.set_tags(role="api", zone="eu")
    assert isinstance(next(events), MemberUpdated)
    told["me"] = [cluster.me.state, dict(cluster.me.tags)]
    told["owner"] = cluster.owner("user:42", role="api").name
    cluster.send_event("deploy", "v42", role="api")
    event = next(event for event in events if isinstance(event, UserEvent))
    told["event"] = [event.name, event.text]
    told["answers"] = [answer.problem for answer in cluster.ask("load", role="api")]

# What `attach` sends, and reads strictly.
read_answer = msgspec.json.Decoder(protocol.ServerMessage).decode
with connect_to_node(address) as sock, sock.makefile("rb") as lines:
    sock.settimeout(60)

    def read(kind):
        while not isinstance(answer := read_answer(lines.readline()), kind):
            pass
        return answer

    def ask(request, kind=protocol.ResultMessage):
        sock.sendall(protocol.encode_message(request))
        return read(kind)

    read(protocol.Hello)
    assert ask(protocol.RunRequest(1, "members --alive", live=True)).ok
    assert ask(protocol.RunRequest(2, ("state", "8"))).ok
    completions = ask(protocol.CompleteRequest(3, "memb"), protocol.CompletionsMessage)
    told["completed"] = [offer.text for offer in completions.offers]
    overview = ask(protocol.OverviewRequest(4), protocol.OverviewMessage)
    told["looked"] = msgspec.to_builtins(overview)["picture"]["state"]
    ask(protocol.FollowRequest(5, json=True))
    ask(protocol.TraceRequest(6, address))
    ask(protocol.RunRequest(7, "state 9"))
    logged = ask(protocol.RunRequest(8, "state 6"), protocol.EventMessage)
    told["happened"] = json.loads(bytes(logged.event))["event"]
    assert ask(protocol.RunRequest(9, "state 5"), protocol.TraceMessage).line
    assert ask(protocol.UntraceRequest(10)).ok
print(json.dumps(told))
