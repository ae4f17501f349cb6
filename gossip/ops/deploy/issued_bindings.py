"""The operator's own list of the bindings that `gossipd pass` has issued, in a file next to the secret.

A host can delete its pass, forge one of an earlier secret, or show an older one that is still valid. Nothing
on the host reveals that. So before `install` or a key rotation gives a host a credential, it checks the list.

Each line has an address and the URI names of its binding. The last line for an address counts.
"""

import os
from collections.abc import Iterable, Sequence
from typing import Final

from gossip.common.util.paths import expand_path
from gossip.common.util.text_file import SETTINGS_MAX, UnreadableError, read_text
from gossip.core.wire.binding import Binding, parse_binding
from gossip.ops.deploy import DeployError

_HEADER: Final = "# What `gossipd pass` has bound. `install` and `secret --rotate` let no host change that.\n"
EARLIER_PASS_NOTE: Final = "an earlier pass for the same address stays valid until the secret is rotated"


class IssuedBindings:
    """The list that belongs to the secret in `secret_file`. It exists once a bound pass has been issued."""

    def __init__(self, secret_file: str) -> None:
        self.path = f"{expand_path(secret_file)}.bindings"

    def add(self, addresses: Sequence[str], binding: Binding) -> None:
        """Note the binding of a new pass. Raises OSError."""
        is_new = not os.path.exists(self.path)
        if binding or not is_new:
            lines = "".join(" ".join([address, *binding.uris]) + "\n" for address in addresses)
            with os.fdopen(os.open(self.path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600), "w") as file:
                file.write(_HEADER + lines if is_new else "\n" + lines)  # an editor may drop the last newline

    def verify(self, addresses: Iterable[str], presented: Binding) -> bool:
        """Return whether the list confirms the binding that a host `presented`, and False if it is silent.

        Raises DeployError if the list has another binding for one of the host's `addresses`.
        """
        issued = self._read()
        listed = sorted(address for address in addresses if issued.get(address))
        for address in listed:
            if issued[address] != presented:
                raise DeployError(
                    f"the latest pass for {address} binds {issued[address]}, but this host does not have it; "
                    f"install it with `--secret PASS`, or delete the lines for {address} from {self.path}"
                )
        return bool(listed)

    def _read(self) -> dict[str, Binding]:
        """Return the latest binding of each address. Raises DeployError."""
        if not os.path.lexists(self.path):
            return {}
        try:
            lines = read_text(self.path, SETTINGS_MAX).splitlines()
            rows = [line.split() for line in lines if line.strip() and not line.startswith("#")]
            return {address: parse_binding(uris) for address, *uris in rows}
        except (UnreadableError, ValueError) as error:
            raise DeployError(f"{self.path}: {error}; repair or delete the file") from None
