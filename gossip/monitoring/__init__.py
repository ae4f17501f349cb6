"""Monitoring of a node: Prometheus metrics, liveness and readiness, their HTTP server, and systemd
notification.
"""
