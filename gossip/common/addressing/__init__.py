"""Choose the IP at which this host listens and other hosts reach it, from its interfaces and routes."""
