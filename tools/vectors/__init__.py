"""Generate the test vectors of docs/internals/PROTOCOL.md: `python -m tools.vectors`.

The generator uses nothing of the protocol's code. Every verdict follows from how its case was constructed, so
the vectors test gossipd as much as any other implementation.
"""
