"""The load tester, `gossipd.py load`: many concurrent clients against one node.

`command` is the entry point. `measure` splits a test among `worker` processes, whose greenlets run the
`clients` and count results in a `tally`. `report` merges and formats the tallies.
"""
