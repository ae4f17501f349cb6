"""The search over honest clusters: bad luck instead of attacks, at sizes where most nodes are not neighbours.

`generate.py` draws a `Plan` (`plan.py`) from a seed. `cluster.py` plays the plan in the simulator, while
`properties.py` runs the `checks/` against the ground truth (`truth.py`). `runner.py` shrinks what fails, and
`report.py` prints it.
"""
