"""Membership: the member table, the rules for merging records into it, and tombstones.

`merge.py` enforces the trust rule, and `lifecycle.py` moves nodes between the table and the tombstones.
"""
