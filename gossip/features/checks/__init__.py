"""Health checks of the applications on this host."""
