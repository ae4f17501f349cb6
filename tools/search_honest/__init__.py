"""The search over honest clusters: bad luck instead of attacks, at sizes where most nodes are not neighbours.

`generate.py` draws a `Plan` (`plan.py`) from a seed. `cluster.py` plays the plan in the simulator, while
`properties.py` checks accuracy, recovery and blame. `report.py` shrinks and prints what fails.
"""
