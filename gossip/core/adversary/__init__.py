"""Adversarial gossip: the attacks that a node can run against its cluster, and their controller."""
