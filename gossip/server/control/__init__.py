"""The node's end of the control socket; see docs/CONTROL.md."""
