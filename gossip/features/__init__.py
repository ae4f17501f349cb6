"""The optional parts of a node. The server imports none of them."""
