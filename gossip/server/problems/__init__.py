"""The wording, the remedies and the list of a node's problems, which commands and monitoring share."""
