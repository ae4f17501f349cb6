"""The comparison benchmark (`make race`): gossipd against kinship and Serf."""
