"""The web UI: live views of running nodes, and replays of logs and simulations.

The browser code is in `static/` and has no build step.
"""
