"""Failure detection: suspicion, direct and indirect probes, adaptive timeouts, flapping and self-checks.

`wire/messages.py` draws the message flow, and `failure_detector.py` has the rules.
"""
