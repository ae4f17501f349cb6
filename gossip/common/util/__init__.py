"""General-purpose helpers: terminal output, text files, paths, processes. They import only `gossip.core`."""
