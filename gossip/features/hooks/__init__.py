"""Hooks: the user's programs, run for membership changes, user events and queries. See docs/HOOKS.md.

`reporter` decides which member events each hook gets, `state` holds what they have received, `runner` runs
one hook, and `invocation` builds its input. `dispatcher` connects these to a node.
"""
