#!/usr/bin/env python3
"""gossipd: cluster membership and service discovery. Run `python gossipd.py --help` for the options."""

import os
import signal
import sys
from importlib.util import module_from_spec, spec_from_file_location

# Loaded by path, because these checks must also run where `import gossip` fails or finds another package.
_PREFLIGHT_FILE = os.path.join(os.path.dirname(os.path.realpath(__file__)), "gossip", "cli", "preflight.py")
_spec = spec_from_file_location("preflight", _PREFLIGHT_FILE)
assert _spec is not None and _spec.loader is not None
preflight = module_from_spec(_spec)
_spec.loader.exec_module(preflight)
preflight.check_environment()


def run() -> int:
    """Run the program `gossipd`, and return its exit status."""
    # Blocked until the node can handle them; otherwise a reload or logrotate would kill a starting node.
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGHUP, signal.SIGUSR1})
    # gevent needs this signal to notice that a child has ended, and the parent may have blocked it.
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGCHLD})
    preflight.open_standard_streams()
    if len(sys.argv) == 3 and sys.argv[1] == "--issue-certificate":  # see gossip/server/net/tls/issuer.py
        with preflight.explain_missing_package():
            from gossip.server.net.tls import issuer_child
        return issuer_child.main(sys.argv[2])
    with preflight.exit_quietly_on_interrupt():
        from gossip.cli.main import main
        from gossip.common.util.standard_ssl import restore_standard_ssl
        from gossip.common.util.terminal import flush_output

    restore_standard_ssl()
    with preflight.explain_missing_package():
        status = main(sys.argv[1:])
    flush_output()  # the terminal may have been closed meanwhile
    return status


if __name__ == "__main__":
    sys.exit(run())
