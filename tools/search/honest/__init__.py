"""The search over honest clusters: bad luck instead of attacks, at sizes where most nodes are not neighbours.

`generate.py` draws a `Plan` (`plan.py`) from a seed. `cluster.py` plays the plan in the simulator, while
`properties.py` runs the `checks/` against the ground truth (`truth.py`). `runner.py` shrinks what fails, and
`report.py` prints it.

A failure that needs three faults at once, and that the search draws in less than 1 % of its runs, is a known
limit and gets no rule in the detector:

- A member with a tight CPU quota needs a second or more to answer after a pause. So a pause just short of
  `suspicion.silent_s` can get it declared dead, especially behind a link that is broken or was just repaired.
- After a restart without data, such a member must answer every node itself, because no relay can vouch for
  its new key. So must a member that has no streams, because it has just started or has a wrong clock, and one
  whose site is just merging with another. In a large cluster, some nodes may declare it dead before their
  turn, and readmit it at a later retry.
- A node whose wrong clock keeps it from having streams has no relays. With heavy packet loss on a long route,
  it can declare a live member dead.
- Behind a firewall that answers with resets, an ack must arrive within 2 s. That can be too short if the
  member is near, but the node's neighbours are at a small distant site.
- A member that keeps pausing is recognised by an unbroken series of refutations. It can stay in service
  discovery for longer if its pauses last about 4 s or less, because not every one is suspected. It can also
  stay if its clock is wrong, because it then has no streams or gets a new key. An observer that has just kept
  pausing itself counts no refutations for up to about two minutes.
- If distant sites share one IPv6 /64, congestion control takes their distance for queueing delay. A node that
  was overloaded then verifies only one returning member of the other site every ten seconds.
- A node that restarts without data and has no seed but itself learns of the cluster from the few members that
  dial it. They repeat a failed dial, but not after their own restart. The node then stays alone until a
  member picks it for a stream, which can take minutes.
"""
