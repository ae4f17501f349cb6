"""Dissemination: the stream overlay, broadcast, anti-entropy, outbound requests and joining."""
