"""The shell: its commands, the control socket, and the terminal.

The commands are named here, too: `call` needs no more of them, and saves 90 ms and 9 MiB. Tests hold this to
the registry.
"""
