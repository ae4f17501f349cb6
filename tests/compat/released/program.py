"""A program written for the released version. It uses a running node, whose address it gets, in every way."""

import json
import sys

import msgspec

from gossip import Cluster, MemberUpdated, UserEvent

# The program borrows the release's own codec for the control socket, an internal module.
try:  # up to 0.5.1
    from gossip.shell.control.protocol import Answer, Complete, Follow, Happened, Hello, Look, Looked, Offers
    from gossip.shell.control.protocol import Outcome, Run, Trace, Traced, Untrace, encode
    from gossip.shell.control.sockets import reach
except ModuleNotFoundError:  # 0.7.0 and later
    try:  # up to 0.9.0
        from gossip.control import protocol, sockets
    except ModuleNotFoundError:
        from gossip.common.control import sockets
        from gossip.server.control import protocol
    Complete = protocol.CompleteRequest
    Offers = protocol.CompletionsMessage
    Happened = protocol.EventMessage
    Follow = protocol.FollowRequest
    Hello = protocol.Hello
    Looked = protocol.OverviewMessage
    Look = protocol.OverviewRequest
    Outcome = protocol.ResultMessage
    Run = protocol.RunRequest
    Answer = protocol.ServerMessage
    Traced = protocol.TraceMessage
    Trace = protocol.TraceRequest
    Untrace = protocol.UntraceRequest
    encode = protocol.encode_message
    reach = sockets.connect_to_node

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
read_answer = msgspec.json.Decoder(Answer).decode
with reach(address) as sock, sock.makefile("rb") as lines:
    sock.settimeout(60)

    def read(kind):
        while not isinstance(answer := read_answer(lines.readline()), kind):
            pass
        return answer

    def ask(request, kind=Outcome):
        sock.sendall(encode(request))
        return read(kind)

    read(Hello)
    assert ask(Run(1, "members --alive", live=True)).ok
    assert ask(Run(2, ("state", "8"))).ok
    told["completed"] = [offer.text for offer in ask(Complete(3, "memb"), Offers).offers]
    told["looked"] = msgspec.to_builtins(ask(Look(4), Looked))["picture"]["state"]
    ask(Follow(5, json=True))
    ask(Trace(6, address))
    ask(Run(7, "state 9"))
    told["happened"] = json.loads(bytes(ask(Run(8, "state 6"), Happened).event))["event"]
    assert ask(Run(9, "state 5"), Traced).line
    assert ask(Untrace(10)).ok
print(json.dumps(told))
