"""Networking for the gossip port: the listener, the request client, streams, name resolution and TLS.

This package moves bytes and enforces deadlines; `gossip.core` decides what the bytes mean. Modules import in
one direction: `connection`, `server`, `listener` and `resolver` come first, `tls/` builds on them, and
`client`, `stream` and `queries` build on `tls/`.
"""
