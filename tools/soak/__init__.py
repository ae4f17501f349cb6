"""The soak test (`make soak`): a long mixed load on a cluster of real nodes, to find leaks and crashes."""
