"""TODO: split from gossip/deploy/secret_commands.py."""

from __future__ import annotations

import json
import shlex
import ssl
from collections.abc import Callable, Sequence
from fnmatch import fnmatchcase
from functools import cache
from pathlib import Path
from typing import Any, Final

from gossip.config import secret_file
from gossip.config.loader import ConfigError
from gossip.config.secret_file import (
    ROTATION_UNFINISHED_COMMENT,
    Secret,
    format_secrets,
    next_rotation_step,
    parse_secrets,
    rotation_step_number,
)
from gossip.control.client import LIVE_STATUSES
from gossip.core.text import format_count
from gossip.deploy import DeployError
from gossip.deploy.bootstrap import hash_secret, replace_file
from gossip.deploy.fleet import Fleet
from gossip.deploy.host_list import HostSpec
from gossip.deploy.ssh import BootstrapSession
from gossip.discovery.members import members_from_view
from gossip.net.tls.certificates import SecretName, parse_secret_name
from gossip.net.tls.der import Certificate, parse_certificate
from gossip.net.tls.secret import derive_ca, issue_pass
from gossip.util.formatting import abbreviate
from gossip.util.paths import expand_path
from gossip.util.terminal import print_lines
from gossip.util.text_file import SECRET_MAX, UnreadableError, read_text

LOCALHOST: Final = "localhost"  # this machine, which needs no ssh
_OR_WITHOUT: Final = "or lock a machine out by --without HOST"
_HALF_DONE: Final = "Half done, and the old secret still counts"


def load_secrets(file: str) -> Sequence[Secret]:
    try:
        text = read_text(file, SECRET_MAX)
        if secret_file.PASS_PREFIX in text:
            raise ValueError("is a pass, which can't admit others")
        return parse_secrets(text)
    except (UnreadableError, ValueError) as error:
        raise ConfigError(f"{abbreviate(file)}: {error}; expected the cluster's secret") from None


def save_secrets(file: str, text: str) -> None:
    try:
        replace_file(str(Path(expand_path(file)).resolve()), text)
    except OSError as error:
        raise ConfigError(f"{abbreviate(file)}: cannot be replaced ({error.strerror})") from None


# To replace a secret everywhere.


@cache
def identify_secret(secret: Secret) -> SecretName:
    found = parse_secret_name(parse_certificate(derive_ca(secret).cert).subject)
    assert found is not None
    return found


class _RotationHost:
    """A machine of the cluster, with an open connection, and what its file has: the secrets, or a pass."""

    remote: BootstrapSession

    def __init__(self, where: str) -> None:
        self.destination = where
        self.address = ""  # of its node, if that runs
        self.problem = ""
        self.has_conflict = False  # by somebody else who replaces its secret, too
        self._hash = ""  # of its file
        self._accepted: Sequence[SecretName] = ()  # the secrets that count there, its own first
        self._certificate: Certificate | None = None

    def connect(self, fleet: Fleet, secrets: Sequence[Secret]) -> None:
        """Connect, and find out what it has; raise InstallError if it can't take part."""
        self.remote = fleet.connect(
            self.destination, "" if self.destination == LOCALHOST else self.destination
        )
        self._sync_file("", secrets)
        if why := self._why_incompatible(secrets):
            raise DeployError(why)
        if status := self._status():
            if "secrets" not in status:
                raise DeployError("its gossipd is too old for this; `gossipd install` upgrades it")
            self.address = status["address"]

    def is_at_step(self, secrets: Sequence[Secret]) -> bool:
        """Return whether its file is of this very step."""
        wanted = [*map(identify_secret, secrets)]
        return self._accepted[:1] == wanted[:1] and {*self._accepted} == {*wanted}

    def apply_step(self, secrets: Sequence[Secret]) -> None:
        """Bring it what it lacks of a step; raise InstallError if its node doesn't take that."""
        if text := self._text_for_step(secrets):
            self._sync_file(text, secrets)
        if self._needs_reload(secrets):
            answer = self.request(do="run", line="reload")
            if answer is not None and not answer["ok"]:
                raise DeployError(f"its node can't `reload`: {answer['lines'][0]}")
            if self._needs_reload(secrets):
                start = "its node reads the secret only at its start: `systemctl restart gossipd`"
                raise DeployError(f"{start}; or tls.secret has another file, too, which has to go for now")

    def request(self, **request: Any) -> dict[str, Any] | None:
        """Return what the node answers, or None if none runs."""
        answer = self.remote.request(node="", request=request)
        if "problem" not in answer:
            return answer
        if answer["state"] in ("active", "activating", "reloading"):
            raise DeployError(f"its service is {answer['state']}, but {answer['problem']}")
        return None

    def _sync_file(self, text: str, secrets: Sequence[Secret]) -> None:
        """Replace what its file has unless the text is empty, and look what is there."""
        found = self.remote.request(new_secret=text, over=self._hash)
        if "problem" in found:
            self.has_conflict = "is_changed" in found
            raise DeployError(found["problem"])
        self._hash = found["hash"]
        known = {hash_secret(format_secrets([each])): identify_secret(each) for each in secrets}
        self._accepted = [
            known.get(each, SecretName("", number)) for each, number in found["secrets"].items()
        ]
        if shown := [parse_certificate(ssl.PEM_cert_to_DER_cert(each)) for each in found["certificates"]]:
            self._certificate = shown[0]
            self._accepted = [*filter(None, (parse_secret_name(each.issuer) for each in shown))]

    def _why_incompatible(self, secrets: Sequence[Secret]) -> str:
        """Return why a machine can't take the next step after these secrets, or nothing."""
        others, newest = (
            {*self._accepted} - {*map(identify_secret, secrets)},
            max(each.number for each in secrets),
        )
        is_known = len(others) < len({*self._accepted})
        if any(each.number >= newest + (not is_known) for each in others):
            return "it has a newer secret; go on with the file that has that one"
        if not is_known:
            new = "a new pass" if self._certificate else "this one"  # who has a pass shall not admit others
            return f"it has another secret; `gossipd install --secret` brings it {new}"
        return ""

    def _text_for_step(self, secrets: Sequence[Secret]) -> str:
        """Return the text that the file should have at this step, or nothing if it is as it should be."""
        if self.is_at_step(secrets):
            return ""
        if self._certificate is None:
            return format_secrets(secrets)
        new = issue_pass([*sorted(self._certificate.ips), *self._certificate.dns], secrets)
        return ROTATION_UNFINISHED_COMMENT + new if len(secrets) > 1 else new

    def _status(self) -> dict[str, Any] | None:
        answer = self.request(do="run", line="status --json")
        return None if answer is None else dict(json.loads(answer["lines"][0]))

    def _needs_reload(self, secrets: Sequence[Secret]) -> bool:
        """Return whether a node runs that doesn't accept what its file says."""
        status, wanted = self._status(), [identify_secret(each).text for each in secrets]
        if status is None:
            return False  # it reads the file at its start
        if self._certificate and rotation_step_number(secrets) == 2 and status["secrets"] == wanted[:1]:
            return False  # it has given the old one up by itself
        return list(status["secrets"]) != wanted


class SecretRotation:
    def __init__(self, file: str) -> None:
        self._file, self._secrets = file, load_secrets(file)
        self._is_in_progress = (
            ROTATION_UNFINISHED_COMMENT in read_text(file, SECRET_MAX) or len(self._secrets) > 1
        )
        self._fleet = Fleet()
        self._hosts: list[_RotationHost] = []
        self._offline_members: list[str] = []  # members that are off, and that nobody has named
        self._was_complete = False  # all machines had the new secret before

    def run(self, hosts: Sequence[HostSpec], without: Sequence[str]) -> int:
        """Go on until the old secret is worth nothing, or something is missing; return the exit status."""
        self._hosts = [_RotationHost(machine.destination) for machine in hosts]
        try:
            missing = self._advance(without)
        except (KeyboardInterrupt, ConfigError):
            if self._is_in_progress:
                print_lines([f"{_HALF_DONE}. The same command goes on with it."])
            raise
        finally:
            self._fleet.abort()
        new = f"secret {identify_secret(self._secrets[0]).text}"
        for each in self._hosts:
            self._fleet.board.finish(
                each.destination, each.problem or ("" if missing else f"accepts only {new}")
            )
        print_lines([missing or "The old secret is worth nothing any more."])
        if self._was_complete and not missing:
            print_lines([f"All machines had the new one before. To replace {new} itself, run this again."])
        if (out := ", ".join([*without, *self._offline_members])) and not missing:
            install = f"gossipd install --secret {shlex.quote(self._file)} HOST"
            print_lines([f"Locked out until they have the new one or a new pass, as by `{install}`: {out}"])
        return int(bool(missing))

    def _advance(self, without: Sequence[str]) -> str:
        """Take all steps that can be taken, and return what is missing for others, or nothing."""
        self._fleet.board.add_hosts([each.destination for each in self._hosts])
        self._run_on_hosts(self._hosts, lambda there: there.connect(self._fleet, self._secrets))
        step = self._secrets
        while len(step) > 1:  # the file may be a copy, and the replacement have gone on with another one
            step = next_rotation_step(step)
            if any(there.is_at_step(step) for there in self._hosts):
                self._save_step(step)
        is_last = self._is_in_progress and len(self._secrets) == 1
        unnamed = "" if self._failed_hosts else self._check_unlisted_members(without, is_last=is_last)
        # One that is given up may have the new secret already, which is replaced, too, then.
        is_known = self._is_in_progress and bool(without or self._offline_members)
        self._was_complete = (
            is_last and not is_known and all(there.is_at_step(self._secrets) for there in self._hosts)
        )
        if not self._is_in_progress:
            if self._failed_hosts or unnamed:
                return unnamed or f"Nothing has been changed. Mend that, {_OR_WITHOUT}."
            before = self._secrets
            self._save_step(next_rotation_step(before))
            # If two people do this at once, both begin at the same machine, and one of them ends there.
            first = min(self._hosts, key=lambda there: (there.address, there.destination))
            self._run_on_hosts([first], lambda there: there.apply_step(self._secrets))
            if first.has_conflict:
                self._save_step(before, comment="")
                return "Nothing has been changed. Go on with the file that has the new secret."
        while True:
            self._run_on_hosts(self._hosts, lambda there: there.apply_step(self._secrets))
            if self._failed_hosts:
                self._save_step(self._secrets)  # this machine's node may have just written the very file
                lacks = f"step {rotation_step_number(self._secrets)} of 3 is missing on {', '.join(self._failed_hosts)}"
                return f"{_HALF_DONE}: {lacks}. Mend that and run this again, {_OR_WITHOUT}."
            if unnamed:
                return unnamed
            if len(self._secrets) == 1 and not is_known:
                self._save_step(self._secrets, comment="")
                return ""
            is_known = is_known and len(self._secrets) > 1
            self._save_step(next_rotation_step(self._secrets))

    def _save_step(self, secrets: Sequence[Secret], comment: str = ROTATION_UNFINISHED_COMMENT) -> None:
        """Write a step into the file, before any machine has it."""
        if load_secrets(self._file) != self._secrets:
            raise ConfigError(f"{abbreviate(self._file)}: somebody else has changed it meanwhile")
        save_secrets(self._file, format_secrets(secrets) + comment)
        self._secrets, self._is_in_progress = secrets, bool(comment)

    def _run_on_hosts(self, group: Sequence[_RotationHost], work: Callable[[_RotationHost], None]) -> None:
        """Do something on those of these machines that have no problem so far."""

        def attempt(there: _RotationHost) -> None:
            there.problem = self._fleet.capture_error(lambda: work(there))
            self._fleet.board.update(
                there.destination, there.problem or f"has step {rotation_step_number(self._secrets)} of 3"
            )

        self._fleet.run_parallel(attempt, [each for each in group if not each.problem])

    @property
    def _failed_hosts(self) -> list[str]:
        return [each.destination for each in self._hosts if each.problem]

    def _check_unlisted_members(self, without: Sequence[str], *, is_last: bool) -> str:
        """Say which members nobody has named, if any: they would be locked out, or let the old secret in."""
        ours = {each.address for each in self._hosts}
        looked: list[dict[str, Any]] = []
        running = [each for each in self._hosts if each.address]
        self._run_on_hosts(running[:1], lambda there: looked.extend(filter(None, [there.request(do="look")])))
        live, gone = members_from_view(looked[0]["picture"] if looked else {"rows": []})
        # A machine whose node is off just now, or had another IP before, has been named, too.
        where, known = (
            [each.destination for each in self._hosts],
            {each.name for each in live if each.id in ours},
        )
        unnamed = [each for each in (*live, *gone) if each.id not in ours]
        others = [each for each in unnamed if not matches_host(without, each.name, each.id, each.host)]
        dead = [each for each in others if each.health == "dead"]
        away = [each for each in dead if not matches_host(where, each.name, each.host)]
        self._offline_members = [each.name for each in away if each.name not in known]
        lost = [each for each in others if each.health in (*LIVE_STATUSES, "unreachable")]
        if not lost:
            return ""
        names = ", ".join(dict.fromkeys(word for each in lost for word in (each.name, each.id)))
        what = "may still accept the old secret" if is_last else "would be locked out"
        return (
            f"{format_count(len(lost), 'member', 'members')} {what}: {names}. "
            f"Name all machines, and this one as {LOCALHOST}, {_OR_WITHOUT}."
        )


def matches_host(patterns: Sequence[str], *names: str) -> bool:
    """Return whether a word such as root@web-3 or 10.0.0.* means a machine that has these names."""
    hosts, wanted = (
        [each.rpartition("@")[2].strip("[]").lower() for each in group] for group in (names, patterns)
    )
    return any(fnmatchcase(host, each) for host in hosts for each in wanted)
