"""Health checks for the services on this host."""
