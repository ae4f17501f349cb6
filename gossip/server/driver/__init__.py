"""Run the sans-I/O protocol core on real clocks, sockets and greenlets. Start with `driver.py`."""
