"""Teaching tools: `demo` runs a live cluster in one process, and `lesson` explains gossip on a web page."""
