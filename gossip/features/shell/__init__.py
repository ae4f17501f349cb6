"""The interactive shell: the prompt, the full-screen `watch` view, and commands from a pipe.

The prompt drives a `LocalShell` for a node in this process, or a `RemoteShell` for one reached through its
control socket. The commands themselves are in `gossip.server.commands`.
"""
