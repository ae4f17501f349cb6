"""A gossipd process: start a server, plug in its features, and handle signals."""
