"""The file format of a cluster secret, and the steps of a key rotation.

The file has one line per secret. A node signs with the first secret and accepts all of them. Each secret has
a generation number, one higher than that of the secret it replaces.
"""

import os
import re
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from gossip.core.redaction import SECRET_PREFIX

PASS_PREFIX: Final = "-----BEGIN "  # a pass (node certificate) is a PEM file
_HEADER_COMMENT: Final = "# Anybody who has this secret can join the cluster, and let others in."
ROTATION_UNFINISHED_MARK: Final = "# It isn't everywhere yet"  # readers ignore the rest of the line
ROTATION_UNFINISHED_COMMENT: Final = f"{ROTATION_UNFINISHED_MARK}: run `gossipd secret --rotate` again.\n"
_KEY_BYTES: Final = 32
_LINE: Final = re.compile(SECRET_PREFIX + r"([1-9][0-9]{0,5})-([0-9a-f]{64})", re.ASCII)


class Secret(NamedTuple):
    """A cluster secret: its generation number and 32 random bytes."""

    number: int
    key: bytes


def generate_secret(number: int = 1) -> Secret:
    """Return a new random secret with this generation number."""
    return Secret(number, os.urandom(_KEY_BYTES))


def next_rotation_step(secrets: Sequence[Secret]) -> Sequence[Secret]:
    """Return the secrets for the next step of a key rotation.

    The steps are `[old]`, `[old, new]`, `[new, old]` and `[new]`; a single secret starts a rotation by
    generating the new one. Nodes that are one step apart can still authenticate each other.
    """
    first, *others = secrets
    if not others:
        return [first, generate_secret(first.number + 1)]
    newest = max(secrets)
    return [newest] if newest == first else [newest, *(each for each in secrets if each != newest)]


def rotation_step_number(secrets: Sequence[Secret]) -> int:
    """Return the rotation step: 1 for `[old, new]`, 2 for `[new, old]`, 3 for a single secret."""
    return 3 if len(secrets) == 1 else 1 if secrets[0] < secrets[1] else 2


def format_secrets(secrets: Iterable[Secret]) -> str:
    """Return the contents of a secret file."""
    return "\n".join(
        [_HEADER_COMMENT, *(f"{SECRET_PREFIX}{number}-{key.hex()}" for number, key in secrets), ""]
    )


def parse_secrets(text: str) -> Sequence[Secret]:
    """Return the distinct secrets in a file's text, in order.

    Raises ValueError if a line is malformed or there is no secret. The message never quotes the text.
    """
    secrets = []
    for count, line in enumerate(map(str.strip, text.splitlines()), 1):
        if line and not line.startswith("#"):
            found = _LINE.fullmatch(line)
            if found is None:
                cut = "is truncated or damaged" if line.startswith(SECRET_PREFIX) else "is not a secret"
                raise ValueError(f"line {count} {cut}")
            secrets.append(Secret(int(found[1]), bytes.fromhex(found[2])))
    if not secrets:
        raise ValueError("contains no secret")
    return [*dict.fromkeys(secrets)]
