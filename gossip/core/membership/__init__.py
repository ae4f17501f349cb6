"""Membership: the candidates, the member table and the tombstones, and the probes that verify reports.

`lifecycle.py` moves addresses between the three, as `core/states.py` prescribes.
"""
