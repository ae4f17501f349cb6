"""The wire format: addresses, signed records, protocol messages and the legacy table.

Parsers check syntax only. No parser verifies a signature; see `signing.py`.
"""
