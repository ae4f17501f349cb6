"""Measure how much memory a piece of code leaves allocated."""

import gc
import tracemalloc


def retained_bytes(action):
    """Run `action()`, and return the size of the Python objects that it left allocated."""
    tracemalloc.start()
    try:
        action()
        gc.collect()
        return tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
