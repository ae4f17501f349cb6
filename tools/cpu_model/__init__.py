"""CPU time and handshakes for the simulator. The searches and figures need them; `gossipd sim` does not."""
