"""Turn a secret or a pass into a key and parsed certificates, in a short-lived child process.

The work needs `cryptography`, whose own copy of OpenSSL would add 12 MiB to a node for as long as it runs.

The child is `gossipd.py --issue-certificate IP`, with the node's `sys.path`; `issuer_child` is that side. It
reads the file's text on standard input, and writes an `IssuerReply` in MessagePack. A delimiter of the node's
choice encloses the reply, because start-up code such as `sitecustomize` may print too. After an upgrade, a
running node starts the new version's child, so fields may be added to the reply but not changed.
"""

import os
import subprocess  # noqa: TID251 - only where no node runs
import sys
from contextlib import suppress
from functools import lru_cache
from typing import Final

import gevent.fileobject  # `Popen` would import it during a reload, after an upgrade may have removed it
import gevent.subprocess
from msgspec import DecodeError, msgpack

from gossip.common.config.secret_file import PASS_PREFIX
from gossip.common.util.program import ROOT
from gossip.common.util.running_node import must_yield
from gossip.core.redaction import SECRET_PREFIX
from gossip.core.text import describe_error, printable
from gossip.server.net.tls.certificates import DELIMITER_VARIABLE, IssuerReply, Pass

_TIMEOUT_S: Final = 120.0  # the child needs a fraction of a second, but the host may be saturated
_KILL_WAIT_S: Final = 2.0
_ERROR_MAX: Final = 300


class IssuerError(Exception):
    """The child process gave no reply. The message says why, and what to do."""

    def __init__(self, what_happened: str) -> None:
        super().__init__(
            f"the process that prepares the certificate {what_happened}; "
            "try again, or restart the node if gossipd was upgraded"
        )


@lru_cache(maxsize=8)  # so a reload depends on a child only if the file has changed
def run_issuer(text: str, host: str) -> Pass:
    """Return the pass in `text`, or else a key and certificate for the IP `host` from the secrets in `text`.

    Raise ValueError if the text is malformed, and IssuerError if the child fails. In a running node, only
    the calling greenlet blocks.
    """
    start = gevent.subprocess.Popen if must_yield() else subprocess.Popen
    delimiter = os.urandom(16).hex()
    try:
        child = start(
            [sys.executable, *_interpreter_options(), str(ROOT / "gossipd.py"), "--issue-certificate", host],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            env={**_build_environment(), DELIMITER_VARIABLE: delimiter},
            start_new_session=True,  # Ctrl-C in the node's shell is not meant for the child
        )
        try:
            stdout, stderr = child.communicate(text.encode(errors="replace"), _TIMEOUT_S)
        except BaseException:
            child.kill()
            with suppress(subprocess.TimeoutExpired):  # `subprocess.run` would wait as long as a disk hangs
                child.communicate(timeout=_KILL_WAIT_S)
            raise
    except subprocess.TimeoutExpired:
        raise IssuerError(f"took longer than {_TIMEOUT_S:g} s") from None
    except OSError as error:
        raise IssuerError(f"cannot start ({sys.executable}: {describe_error(error)})") from None
    if child.returncode < 0:
        raise IssuerError(f"was ended by signal {-child.returncode}")
    if child.returncode > 0:
        last_line = stderr.decode(errors="replace").strip().rpartition("\n")[2]
        why = printable(last_line, _ERROR_MAX) or "no message"
        raise IssuerError(f"ended with exit status {child.returncode} ({why})")
    try:
        _, encoded, _ = stdout.split(delimiter.encode())
        reply: IssuerReply = msgpack.decode(encoded, type=IssuerReply)
    except DecodeError, ValueError:
        raise IssuerError("sent a reply that this node cannot read") from None
    if isinstance(reply, str):
        raise ValueError(reply)
    return reply


def _interpreter_options() -> list[str]:
    """Return the options of this interpreter that limit where it finds packages."""
    options = {"-s": sys.flags.no_user_site, "-S": sys.flags.no_site}
    return [option for option, is_set in options.items() if is_set]


def _build_environment() -> dict[str, str]:
    """Return the child's environment. It lacks secrets and passes, which a container may be given there."""
    ignored_prefix = "PYTHON" if sys.flags.ignore_environment else "PYTHONINSPECT"
    inherited = {
        name: value
        for name, value in os.environ.items()
        if not (name.startswith(ignored_prefix) or SECRET_PREFIX in value or PASS_PREFIX in value)
    }
    return {**inherited, "PYTHONPATH": os.pathsep.join(map(str, sys.path))}
