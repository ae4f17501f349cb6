"""The event log: the catalogue of events, and how they are rendered, written and shipped to collectors.

An event passes from `logger.NodeLog` (filter, render) to `router.LogRouter` (fan out) and then to one
`writer.LogWriter` per destination. Remote sinks are fed from a spool on disk; see `ship/`.
"""
