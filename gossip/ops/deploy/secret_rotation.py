"""Rotate the cluster secret over ssh without downtime (`gossipd secret --rotate`).

Key rotation has three steps, the same as with `--next`:

1. Nodes present the old secret and also accept the new one.
2. Nodes present the new secret and still accept the old one.
3. Nodes accept only the new secret.

No step begins until every host has the previous one, so any two nodes can always communicate. The operator's
secret file is the write-ahead record: it is updated before any host, and carries an "unfinished" comment
until the end, so that the same command resumes an interrupted rotation.

A host with a pass (a node certificate) gets a new pass at each step, with the same comment. Without the
comment, as after `gossipd pass`, a node drops the old secret as soon as it sees the new one. The addresses
in the new pass are those of the old one, which is verified first (see `secret_passes`).
"""

import json
import shlex
from collections.abc import Callable, Sequence
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any, Final

from gossip.common.config import secret_file
from gossip.common.config.loader import ConfigError
from gossip.common.config.secret_file import (
    ROTATION_UNFINISHED_COMMENT,
    ROTATION_UNFINISHED_MARK,
    Secret,
    format_secrets,
    next_rotation_step,
    parse_secrets,
    rotation_step_number,
)
from gossip.common.control.members import TemplateMember, members_from_view
from gossip.common.util.formatting import abbreviate
from gossip.common.util.paths import expand_path
from gossip.common.util.terminal import keep_output_after_interrupt, print_lines
from gossip.common.util.text_file import SECRET_MAX, UnreadableError, read_text
from gossip.core.text import format_count
from gossip.core.views.selection import LIVE_STATUSES
from gossip.ops.deploy import DeployError
from gossip.ops.deploy.bootstrap import hash_secret, replace_file
from gossip.ops.deploy.fleet import Fleet
from gossip.ops.deploy.host_list import HostSpec
from gossip.ops.deploy.issued_bindings import IssuedBindings
from gossip.ops.deploy.member_list import wait_for_complete_view
from gossip.ops.deploy.secret_passes import HostPass, reissue_pass
from gossip.ops.deploy.ssh import BootstrapSession
from gossip.server.net.tls.certificates import SecretName
from gossip.server.net.tls.secret import identify_secret

LOCALHOST: Final = "localhost"  # this host, reached without ssh
OLD_PASSES_NOTE: Final = "Pass files from the old secret are now invalid; delete your copies."
_OR_WITHOUT: Final = "or lock a host out with --without HOST"
_BY_HAND: Final = "issue one with `gossipd pass ADDRESS` and install it with `gossipd install --secret`"
_HALF_DONE: Final = "The rotation is incomplete and the old secret is still valid"


def load_secrets(file: str) -> Sequence[Secret]:
    """Return the secrets in a file. Raises ConfigError if it is unreadable, invalid or a pass."""
    try:
        text = read_text(file, SECRET_MAX)
        if secret_file.PASS_PREFIX in text:
            raise ValueError("is a pass, which cannot admit other nodes")
        return parse_secrets(text)
    except (UnreadableError, ValueError) as error:
        raise ConfigError(f"{abbreviate(file)}: {error}; expected the cluster's secret") from None


def save_secrets(file: str, text: str) -> None:
    """Atomically replace the content of an existing secret file. Raises ConfigError."""
    try:
        replace_file(str(Path(expand_path(file)).resolve()), text)
    except OSError as error:
        raise ConfigError(f"{abbreviate(file)}: cannot be replaced ({error.strerror})") from None


class _RotationHost:
    """One host in a rotation: its session, and what its secret file (secrets or a pass) contains.

    A step is given as its list of secrets, with the one that nodes present first.
    """

    remote: BootstrapSession

    def __init__(self, destination: str) -> None:
        self.destination = destination
        self.address = ""  # of its node; "" if none is running
        self.problem = ""
        self.has_conflict = False  # another rotation has changed its file
        self._hash = ""  # of its secret file
        self._accepted: Sequence[SecretName] = ()  # the secrets it accepts; it presents the first
        self._pass: HostPass | None = None  # its verified pass; None if it holds the secret

    def connect(self, fleet: Fleet, secrets: Sequence[Secret], issued: IssuedBindings) -> None:
        """Connect and inspect the host's secret file and node. Raises DeployError if it cannot take part."""
        self.remote = fleet.connect(
            self.destination, "" if self.destination == LOCALHOST else self.destination
        )
        host_pass = self._sync_file("", secrets)
        if why := self._why_incompatible(secrets, has_pass=host_pass is not None):
            raise DeployError(why)
        if host_pass is not None:
            if not host_pass.is_signed_with(secrets):
                raise DeployError(
                    f"the pass on this host is not signed with the cluster's secret; {_BY_HAND}"
                )
            issued.verify(host_pass.addresses, host_pass.binding)
            self._pass = host_pass  # later replies cannot change it
        if status := self._status():
            self.address = status["address"]

    def is_at_step(self, secrets: Sequence[Secret]) -> bool:
        """Return whether the host's file presents and accepts exactly the secrets of this step."""
        wanted = [*map(identify_secret, secrets)]
        return self._accepted[:1] == wanted[:1] and {*self._accepted} == {*wanted}

    def apply_step(self, secrets: Sequence[Secret]) -> None:
        """Update the host's file and reload its node, as needed. Raises DeployError if the step has no
        effect.
        """
        if not self.is_at_step(secrets):
            text = reissue_pass(self._pass, secrets) if self._pass else format_secrets(secrets)
            self._sync_file(text, secrets)
        if self._needs_reload(secrets):
            reply = self.request(do="run", line="reload")
            if reply is not None and not reply["ok"]:
                raise DeployError(f"`reload` failed: {reply['lines'][0]}")
            if self._needs_reload(secrets):
                raise DeployError(
                    "the node did not load the new secret; run `systemctl restart gossipd` if it reads the "
                    "secret only at startup, or temporarily remove any other file from tls.secret"
                )

    def request(self, **request: Any) -> dict[str, Any] | None:
        """Send a control request to the host's node and return the reply, or None if no node is running.

        Raises DeployError if the service is active but does not respond.
        """
        reply = self.remote.request(node="", request=request)
        if "problem" not in reply:
            return reply
        if reply["state"] in ("active", "activating", "reloading"):
            raise DeployError(f"the service is {reply['state']}, but {reply['problem']}")
        return None

    def read_members(self, fleet: Fleet) -> list[TemplateMember]:
        """Return the node's members and tombstones. Raises DeployError if the list is incomplete."""

        def fetch() -> dict[str, Any]:
            if (reply := self.request(do="look")) is None:
                raise DeployError("the node stopped before it supplied the member list")
            return reply

        live, tombstones = members_from_view(wait_for_complete_view(fetch, fleet.stopped))
        return [*live, *tombstones]

    def _sync_file(self, text: str, secrets: Sequence[Secret]) -> HostPass | None:
        """Write `text`, unless empty, to the host's secret file, and record what the file contains.

        `secrets` identifies the hashes that the host reports. Returns the host's pass, if it has one. Raises
        DeployError.
        """
        reply = self.remote.request(new_secret=text, over=self._hash)
        if "problem" in reply:
            self.has_conflict = "is_changed" in reply
            raise DeployError(reply["problem"])
        self._hash = reply["hash"]
        known = {hash_secret(format_secrets([secret])): identify_secret(secret) for secret in secrets}
        self._accepted = [
            known.get(digest, SecretName("", number)) for digest, number in reply["secrets"].items()
        ]
        if not reply["pass"]:
            return None
        try:
            host_pass = HostPass.parse(reply["pass"])
        except ValueError as error:
            raise DeployError(f"the pass on this host {error}; {_BY_HAND}") from None
        self._accepted = [*host_pass.secrets]
        return host_pass

    def _why_incompatible(self, secrets: Sequence[Secret], *, has_pass: bool) -> str:
        """Return why the host cannot continue from `secrets` (its secret is newer or unrelated), if so."""
        others = {*self._accepted} - {*map(identify_secret, secrets)}
        newest = max(each.number for each in secrets)
        shares_secret = len(others) < len({*self._accepted})
        # A secret with our newest number is a rival of ours if the host shares a secret with us. Otherwise it
        # is just another cluster's, and only a higher number counts as newer.
        first_newer = newest if shares_secret else newest + 1
        if any(other.number >= first_newer for other in others):
            return "this host has a newer secret; continue with the file that contains it"
        if not shares_secret:
            # A host with a pass must not get the secret.
            new = "a new pass" if has_pass else "the current one"
            return f"this host has a different secret; give it {new} with `gossipd install --secret`"
        return ""

    def _status(self) -> dict[str, Any] | None:
        """Return the node's `status --json`, or None if no node is running. Raises DeployError."""
        answer = self.request(do="run", line="status --json")
        if answer is not None and not answer["lines"][0].startswith("{"):
            raise DeployError(answer["lines"][0])
        return None if answer is None else dict(json.loads(answer["lines"][0]))

    def _needs_reload(self, secrets: Sequence[Secret]) -> bool:
        """Return whether a node is running whose loaded secrets are not those of this step."""
        status = self._status()
        wanted = [identify_secret(each).text for each in secrets]
        if status is None:
            return False  # the node will read the file when it starts
        if self._pass and rotation_step_number(secrets) == 2 and status["secrets"] == wanted[:1]:
            return False  # the node has dropped the old secret by itself
        return list(status["secrets"]) != wanted


class SecretRotation:
    """One run of `gossipd secret --rotate`, which starts or resumes the rotation recorded in `file`.

    The constructor raises ConfigError unless the file contains a cluster secret.
    """

    def __init__(self, file: str) -> None:
        self._file = file
        self._secrets = load_secrets(file)
        self._is_in_progress = (
            ROTATION_UNFINISHED_MARK in read_text(file, SECRET_MAX) or len(self._secrets) > 1
        )
        self._fleet = Fleet()
        self._hosts: list[_RotationHost] = []
        self._offline_members: list[str] = []  # dead members that the operator did not list
        self._was_complete = False  # all hosts had the new secret before this run

    def run(self, hosts: Sequence[HostSpec], without: Sequence[str]) -> int:
        """Rotate the secret on `hosts` as far as possible and print the results. Return 0 if complete, else
        1.

        `without` has patterns for the members that are locked out on purpose.
        """
        self._hosts = [_RotationHost(spec.destination) for spec in hosts]
        try:
            blocker = self._advance(without)
        except KeyboardInterrupt, ConfigError:
            if self._is_in_progress:
                keep_output_after_interrupt()
                print_lines([f"{_HALF_DONE}. Run the same command to resume."])
            raise
        finally:
            self._fleet.abort()
        new = f"secret {identify_secret(self._secrets[0]).text}"
        for host in self._hosts:
            self._fleet.board.finish(
                host.destination, host.problem or ("" if blocker else f"accepts only {new}")
            )
        if not blocker:
            print_lines([OLD_PASSES_NOTE])
        print_lines([blocker or "Rotation complete. The old secret is no longer accepted."])
        if self._was_complete and not blocker:
            print_lines([f"All hosts already had the new secret. To rotate {new} as well, run this again."])
        if (locked_out := ", ".join([*without, *self._offline_members])) and not blocker:
            install = f"gossipd install --secret {shlex.quote(self._file)} HOST"
            print_lines([f"Locked out until given the new secret or a new pass (`{install}`): {locked_out}"])
        return int(bool(blocker))

    def _advance(self, without: Sequence[str]) -> str:
        """Perform every step that is possible. Return a message about what blocks the rest, or "" when
        complete.
        """
        self._fleet.board.add_hosts([each.destination for each in self._hosts])
        issued = IssuedBindings(self._file)
        self._run_on_hosts(self._hosts, lambda host: host.connect(self._fleet, self._secrets, issued))
        step = self._secrets
        while len(step) > 1:  # the rotation may have continued from another copy of the file
            step = next_rotation_step(step)
            if any(host.is_at_step(step) for host in self._hosts):
                self._save_step(step)
        is_last = self._is_in_progress and len(self._secrets) == 1
        unlisted = "" if self._failed_hosts else self._check_unlisted_members(without, is_last=is_last)
        # An excluded host may already have the new secret. If so, that secret is rotated as well.
        is_exposed = self._is_in_progress and bool(without or self._offline_members)
        self._was_complete = (
            is_last and not is_exposed and all(host.is_at_step(self._secrets) for host in self._hosts)
        )
        if not self._is_in_progress:
            if self._failed_hosts or unlisted:
                return unlisted or f"Nothing has been changed. Fix the errors above, {_OR_WITHOUT}."
            before = self._secrets
            self._save_step(next_rotation_step(before))
            # Concurrent rotations start at the same host, where the compare-and-swap stops all but one.
            first = min(self._hosts, key=lambda host: (host.address, host.destination))
            self._run_on_hosts([first], lambda host: host.apply_step(self._secrets))
            if first.has_conflict:
                self._save_step(before, comment="")
                return "Nothing has been changed. Continue with the file that contains the new secret."
        while True:
            self._run_on_hosts(self._hosts, lambda host: host.apply_step(self._secrets))
            if self._failed_hosts:
                self._save_step(self._secrets)  # the step for this host may have overwritten the same file
                number = rotation_step_number(self._secrets)
                detail = f"step {number} of 3 is missing on {', '.join(self._failed_hosts)}"
                return f"{_HALF_DONE}: {detail}. Fix the errors above and run this again, {_OR_WITHOUT}."
            if unlisted:
                return unlisted
            if len(self._secrets) == 1 and not is_exposed:
                self._save_step(self._secrets, comment="")
                return ""
            is_exposed = is_exposed and len(self._secrets) > 1
            self._save_step(next_rotation_step(self._secrets))

    def _save_step(self, secrets: Sequence[Secret], comment: str = ROTATION_UNFINISHED_COMMENT) -> None:
        """Record a step in the operator's file, before any host gets it. An empty `comment` ends the
        rotation.

        Raises ConfigError if another process has changed the file.
        """
        if load_secrets(self._file) != self._secrets:
            raise ConfigError(f"{abbreviate(self._file)}: modified by another process during the rotation")
        save_secrets(self._file, format_secrets(secrets) + comment)
        self._secrets = secrets
        self._is_in_progress = bool(comment)

    def _run_on_hosts(self, group: Sequence[_RotationHost], work: Callable[[_RotationHost], None]) -> None:
        """Call `work` in parallel for the hosts in `group` that have not failed, and record new errors."""

        def attempt(host: _RotationHost) -> None:
            host.problem = self._fleet.capture_error(lambda: work(host))
            self._fleet.board.update(
                host.destination, host.problem or f"completed step {rotation_step_number(self._secrets)} of 3"
            )

        self._fleet.run_parallel(attempt, [each for each in group if not each.problem])

    @property
    def _failed_hosts(self) -> list[str]:
        """The destinations of the hosts that have had an error in this run."""
        return [each.destination for each in self._hosts if each.problem]

    def _check_unlisted_members(self, without: Sequence[str], *, is_last: bool) -> str:
        """Return a message naming the live members that are neither listed nor excluded, or "" if there are
        none.

        Such members would be locked out or, at the last step, might still accept the old secret. Also records
        unlisted dead members in `_offline_members`.
        """
        listed_addresses = {host.address for host in self._hosts}
        known: list[TemplateMember] = []
        running = [host for host in self._hosts if host.address]
        self._run_on_hosts(running[:1], lambda host: known.extend(host.read_members(self._fleet)))
        live = [member for member in known if member.health in LIVE_STATUSES]
        unlisted = [
            member
            for member in known
            if member.id not in listed_addresses
            and not matches_host(without, member.name, member.id, member.host)
        ]
        # A dead member counts as listed if it matches a listed host (whose node is stopped), or has the name
        # of a listed live node (whose IP has changed).
        destinations = [host.destination for host in self._hosts]
        listed_names = {member.name for member in live if member.id in listed_addresses}
        self._offline_members = [
            member.name
            for member in unlisted
            if (member.health == "dead" or (member.health == "left" and member.fallback))
            and not matches_host(destinations, member.name, member.host)
            and member.name not in listed_names
        ]
        lost = [member for member in unlisted if member.health in (*LIVE_STATUSES, "unreachable")]
        if not lost:
            return ""
        names = ", ".join(dict.fromkeys(label for member in lost for label in (member.name, member.id)))
        consequence = "may still accept the old secret" if is_last else "would be locked out"
        return (
            f"{format_count(len(lost), 'member', 'members')} {consequence}: {names}. "
            f"List every host (this one as {LOCALHOST}), {_OR_WITHOUT}."
        )


def matches_host(patterns: Sequence[str], *names: str) -> bool:
    """Return whether a glob such as `root@web-3` or `10.0.0.*` matches any of `names`, ignoring user and
    case.
    """
    return any(fnmatchcase(_bare_host(name), _bare_host(pattern)) for name in names for pattern in patterns)


def _bare_host(destination: str) -> str:
    """Return an ssh destination in lower case, without its `USER@` prefix and enclosing brackets."""
    return destination.rpartition("@")[2].strip("[]").lower()
