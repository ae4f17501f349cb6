"""Ship events to the remote collectors in `log.sinks`, through a spool on disk that outlasts outages."""
