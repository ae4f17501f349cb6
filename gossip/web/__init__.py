"""What a browser sees of running nodes, of their logs, and of simulations."""
