"""Randomised simulations that search for violated invariants; `command.py` describes the three searches."""
