"""The gevent server that every node runs. Start with `daemon.py`."""
