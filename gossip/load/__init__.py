"""The load generator: many clients against one node. The soak: such loads on a whole cluster, for long."""
