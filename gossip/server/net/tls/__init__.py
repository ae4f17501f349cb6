"""Mutual TLS on the gossip port.

`files` reads the credentials, `identity` builds SSL contexts from them, `connection` runs one TLS connection,
`policy` decides which transport and which certificates to accept, and `listener` serves clients. `secret`
issues certificates, `parsing` reads them, `revocation` applies CRLs, and `renewal` decides when to read the
files again. A node without TLS imports only `errors` and `events`.

`secret`, `parsing` and `revocation` need `cryptography`. A node that has only secrets or passes imports none
of them, and lets `issuer` do that work in a child process.
"""
