"""The HTTP server, with metrics, probes and the member list."""
