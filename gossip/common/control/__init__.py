"""The client's end of the control socket, and the socket files; see docs/CONTROL.md."""
