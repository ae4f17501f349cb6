"""A deterministic discrete-event simulator that runs the production core in virtual time.

`world.py` applies the core's effects to the in-memory network of `network.py` and `streams.py`.
`simulation.py` runs a `Scenario` in such a world, while `invariants.py` checks safety and `meters.py`
measures performance.
"""
