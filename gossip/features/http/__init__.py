"""The HTTP server, with Prometheus metrics, liveness and readiness, and the member list."""

import os
from importlib import import_module

# prometheus_client reads this variable on import, and would then write the node's counters into the metrics
# directory of the program that started it, such as gunicorn. Hooks and checks still inherit the variable.
_hidden = {name: os.environ.pop(name) for name in [*os.environ] if name.upper() == "PROMETHEUS_MULTIPROC_DIR"}
import_module("prometheus_client")
os.environ.update(_hidden)
