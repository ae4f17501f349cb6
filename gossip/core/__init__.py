"""The gossip protocol as a sans-I/O state machine: no socket, clock, file, logger or gevent.

Each node signs a *record* of its address, name, tags and state. The record's timestamp is its *incarnation*.
Records are flooded over a random overlay of long-lived TCP *streams*, and once per round *anti-entropy*
compares bucket digests with one peer. Streams carry *heartbeats*. A missed heartbeat, or a peer's
*suspicion*, triggers a direct *probe*. If the probe fails, the node sends an *indirect probe* with a *nonce*
to its neighbours, and the target's signed *ack* may be relayed once. Dead nodes remain as *tombstones* and
are retried; *flapping* members are marked as such.

There are three main differences from SWIM:

- "Dead" is never gossiped. Each node decides from its own probes, so a member cannot declare another dead.
- Only the node itself can sign its record and raise its incarnation.
- Probes are triggered by missed heartbeats and failed requests, not by a probe timer.

`states.py` lists a member's states and transitions. Elsewhere, a node's "state" is the user's digit, 0 to 9.
A *native* peer knows the messages that begin with `#`; a *legacy* peer (Pygossip) only serves a table of
unsigned entries (`legacy.py`).

Start with `states.py` and `node.py`. Each of these subpackages imports only those above it:

    wire/            addresses, records and messages: encoding, parsing and signatures
    detection/       suspicion, probes, adaptive timeouts, flapping and self-checks
    membership/      candidates, the member table, tombstones and the probe queue
    dissemination/   streams, broadcast, anti-entropy, requests and joining

`merge.py` (the trust rule), `replies.py`, `liveness.py` and `node.py` combine them. `peers.py` has the object
that is kept per address, `views/` what users see, and `adversarial_node.py` the subclass of `Node` that can
also attack. docs/internals/PROTOCOL.md specifies the wire format.
"""
