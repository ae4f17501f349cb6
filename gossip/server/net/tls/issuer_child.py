"""The child process that `issuer` starts."""

import os
import sys

from msgspec import msgpack

from gossip.common.config.secret_file import PASS_PREFIX, parse_secrets
from gossip.server.net.tls.certificates import DELIMITER_VARIABLE, IssuerReply
from gossip.server.net.tls.parsing import split_pass
from gossip.server.net.tls.secret import issue_pass


def main(host: str) -> int:
    """Reply to the secrets or pass on standard input, for a node at the IP `host`. Return the status."""
    text = sys.stdin.buffer.read().decode()
    reply: IssuerReply
    try:
        pem = text if PASS_PREFIX in text else issue_pass([host], parse_secrets(text), is_pass=False)
        reply = split_pass(pem)
    except ValueError as error:
        reply = str(error)
    delimiter = os.environ[DELIMITER_VARIABLE].encode()
    sys.stdout.buffer.write(delimiter + msgpack.encode(reply) + delimiter)
    return 0
