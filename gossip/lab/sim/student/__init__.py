"""Run a student's gossip program as a node in the simulator, and grade it (`gossipd.py sim --node`)."""
