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
from gossip.config.secret_file import UNFINISHED, Secret, read_secrets, step_of, successors, written
from gossip.control.client import LIVE
from gossip.core.text import count
from gossip.deploy import InstallError
from gossip.deploy.bootstrap import hash_of, rewrite
from gossip.deploy.fleet import Fleet
from gossip.deploy.host_list import Machine
from gossip.deploy.ssh import Remote
from gossip.discovery.members import members_of
from gossip.net.tls.certificates import Named, secret_of
from gossip.net.tls.der import Certificate, read_certificate
from gossip.net.tls.secret import authority, pass_for
from gossip.util.formatting import cut
from gossip.util.paths import place
from gossip.util.terminal import put
from gossip.util.text_file import SECRET_MAX, Unreadable, read_text

HERE: Final = "localhost"  # this machine, which needs no ssh
_OR_WITHOUT: Final = "or lock a machine out by --without HOST"
_HALF_DONE: Final = "Half done, and the old secret still counts"


def _secrets_in(file: str) -> Sequence[Secret]:
    try:
        text = read_text(file, SECRET_MAX)
        if secret_file.PASS_BEGINS in text:
            raise ValueError("is a pass, which can't admit others")
        return read_secrets(text)
    except (Unreadable, ValueError) as error:
        raise ConfigError(f"{cut(file)}: {error}; expected the cluster's secret") from None


def _replace(file: str, text: str) -> None:
    try:
        rewrite(str(Path(place(file)).resolve()), text)
    except OSError as error:
        raise ConfigError(f"{cut(file)}: cannot be replaced ({error.strerror})") from None


# To replace a secret everywhere.


@cache
def named(secret: Secret) -> Named:
    found = secret_of(read_certificate(authority(secret).cert).subject)
    assert found is not None
    return found


class _There:
    """A machine of the cluster, with an open connection, and what its file has: the secrets, or a pass."""

    remote: Remote

    def __init__(self, where: str) -> None:
        self.where = where
        self.address = ""  # of its node, if that runs
        self.problem = ""
        self.is_taken = False  # by somebody else who replaces its secret, too
        self._hash = ""  # of its file
        self._has: Sequence[Named] = ()  # the secrets that count there, its own first
        self._pass: Certificate | None = None

    def meet(self, fleet: Fleet, secrets: Sequence[Secret]) -> None:
        """Connect, and find out what it has; raise InstallError if it can't take part."""
        self.remote = fleet.reach(self.where, "" if self.where == HERE else self.where)
        self._put("", secrets)
        if why := self._foreign(secrets):
            raise InstallError(why)
        if status := self._status():
            if "secrets" not in status:
                raise InstallError("its gossipd is too old for this; `gossipd install` upgrades it")
            self.address = status["address"]

    def has(self, secrets: Sequence[Secret]) -> bool:
        """Return whether its file is of this very step."""
        wanted = [*map(named, secrets)]
        return self._has[:1] == wanted[:1] and {*self._has} == {*wanted}

    def take(self, secrets: Sequence[Secret]) -> None:
        """Bring it what it lacks of a step; raise InstallError if its node doesn't take that."""
        if text := self._lacks(secrets):
            self._put(text, secrets)
        if self._is_behind(secrets):
            answer = self.ask(do="run", line="reload")
            if answer is not None and not answer["ok"]:
                raise InstallError(f"its node can't `reload`: {answer['lines'][0]}")
            if self._is_behind(secrets):
                start = "its node reads the secret only at its start: `systemctl restart gossipd`"
                raise InstallError(f"{start}; or tls.secret has another file, too, which has to go for now")

    def ask(self, **request: Any) -> dict[str, Any] | None:
        """Return what the node answers, or None if none runs."""
        answer = self.remote.ask(node="", request=request)
        if "problem" not in answer:
            return answer
        if answer["state"] in ("active", "activating", "reloading"):
            raise InstallError(f"its service is {answer['state']}, but {answer['problem']}")
        return None

    def _put(self, text: str, secrets: Sequence[Secret]) -> None:
        """Replace what its file has unless the text is empty, and look what is there."""
        found = self.remote.ask(new_secret=text, over=self._hash)
        if "problem" in found:
            self.is_taken = "is_changed" in found
            raise InstallError(found["problem"])
        self._hash = found["hash"]
        known = {hash_of(written([each])): named(each) for each in secrets}
        self._has = [known.get(each, Named("", number)) for each, number in found["secrets"].items()]
        if shown := [read_certificate(ssl.PEM_cert_to_DER_cert(each)) for each in found["certificates"]]:
            self._pass = shown[0]
            self._has = [*filter(None, (secret_of(each.issuer) for each in shown))]

    def _foreign(self, secrets: Sequence[Secret]) -> str:
        """Return why a machine can't take the next step after these secrets, or nothing."""
        others, newest = {*self._has} - {*map(named, secrets)}, max(each.number for each in secrets)
        is_known = len(others) < len({*self._has})
        if any(each.number >= newest + (not is_known) for each in others):
            return "it has a newer secret; go on with the file that has that one"
        if not is_known:
            new = "a new pass" if self._pass else "this one"  # who has a pass shall not admit others
            return f"it has another secret; `gossipd install --secret` brings it {new}"
        return ""

    def _lacks(self, secrets: Sequence[Secret]) -> str:
        """Return the text that the file should have at this step, or nothing if it is as it should be."""
        if self.has(secrets):
            return ""
        if self._pass is None:
            return written(secrets)
        new = pass_for([*sorted(self._pass.ips), *self._pass.dns], secrets)
        return UNFINISHED + new if len(secrets) > 1 else new

    def _status(self) -> dict[str, Any] | None:
        answer = self.ask(do="run", line="status --json")
        return None if answer is None else dict(json.loads(answer["lines"][0]))

    def _is_behind(self, secrets: Sequence[Secret]) -> bool:
        """Return whether a node runs that doesn't accept what its file says."""
        status, wanted = self._status(), [named(each).text for each in secrets]
        if status is None:
            return False  # it reads the file at its start
        if self._pass and step_of(secrets) == 2 and status["secrets"] == wanted[:1]:
            return False  # it has given the old one up by itself
        return list(status["secrets"]) != wanted


class Replacement:
    def __init__(self, file: str) -> None:
        self._file, self._secrets = file, _secrets_in(file)
        self._is_begun = UNFINISHED in read_text(file, SECRET_MAX) or len(self._secrets) > 1
        self._fleet = Fleet()
        self._all: list[_There] = []
        self._off: list[str] = []  # members that are off, and that nobody has named
        self._was_over = False  # all machines had the new secret before

    def run(self, machines: Sequence[Machine], without: Sequence[str]) -> int:
        """Go on until the old secret is worth nothing, or something is missing; return the exit status."""
        self._all = [_There(machine.where) for machine in machines]
        try:
            missing = self._go_on(without)
        except (KeyboardInterrupt, ConfigError):
            if self._is_begun:
                put([f"{_HALF_DONE}. The same command goes on with it."])
            raise
        finally:
            self._fleet.end()
        new = f"secret {named(self._secrets[0]).text}"
        for each in self._all:
            self._fleet.board.end(each.where, each.problem or ("" if missing else f"accepts only {new}"))
        put([missing or "The old secret is worth nothing any more."])
        if self._was_over and not missing:
            put([f"All machines had the new one before. To replace {new} itself, run this again."])
        if (out := ", ".join([*without, *self._off])) and not missing:
            install = f"gossipd install --secret {shlex.quote(self._file)} HOST"
            put([f"Locked out until they have the new one or a new pass, as by `{install}`: {out}"])
        return int(bool(missing))

    def _go_on(self, without: Sequence[str]) -> str:
        """Take all steps that can be taken, and return what is missing for others, or nothing."""
        self._fleet.board.begin([each.where for each in self._all])
        self._each(self._all, lambda there: there.meet(self._fleet, self._secrets))
        step = self._secrets
        while len(step) > 1:  # the file may be a copy, and the replacement have gone on with another one
            step = successors(step)
            if any(there.has(step) for there in self._all):
                self._keep(step)
        is_last = self._is_begun and len(self._secrets) == 1
        unnamed = "" if self._lacking else self._unnamed(without, is_last=is_last)
        # One that is given up may have the new secret already, which is replaced, too, then.
        is_known = self._is_begun and bool(without or self._off)
        self._was_over = is_last and not is_known and all(there.has(self._secrets) for there in self._all)
        if not self._is_begun:
            if self._lacking or unnamed:
                return unnamed or f"Nothing has been changed. Mend that, {_OR_WITHOUT}."
            before = self._secrets
            self._keep(successors(before))
            # If two people do this at once, both begin at the same machine, and one of them ends there.
            first = min(self._all, key=lambda there: (there.address, there.where))
            self._each([first], lambda there: there.take(self._secrets))
            if first.is_taken:
                self._keep(before, comment="")
                return "Nothing has been changed. Go on with the file that has the new secret."
        while True:
            self._each(self._all, lambda there: there.take(self._secrets))
            if self._lacking:
                self._keep(self._secrets)  # this machine's node may have just written the very file
                lacks = f"step {step_of(self._secrets)} of 3 is missing on {', '.join(self._lacking)}"
                return f"{_HALF_DONE}: {lacks}. Mend that and run this again, {_OR_WITHOUT}."
            if unnamed:
                return unnamed
            if len(self._secrets) == 1 and not is_known:
                self._keep(self._secrets, comment="")
                return ""
            is_known = is_known and len(self._secrets) > 1
            self._keep(successors(self._secrets))

    def _keep(self, secrets: Sequence[Secret], comment: str = UNFINISHED) -> None:
        """Write a step into the file, before any machine has it."""
        if _secrets_in(self._file) != self._secrets:
            raise ConfigError(f"{cut(self._file)}: somebody else has changed it meanwhile")
        _replace(self._file, written(secrets) + comment)
        self._secrets, self._is_begun = secrets, bool(comment)

    def _each(self, group: Sequence[_There], work: Callable[[_There], None]) -> None:
        """Do something on those of these machines that have no problem so far."""

        def attempt(there: _There) -> None:
            there.problem = self._fleet.problem(lambda: work(there))
            self._fleet.board.tell(there.where, there.problem or f"has step {step_of(self._secrets)} of 3")

        self._fleet.each(attempt, [each for each in group if not each.problem])

    @property
    def _lacking(self) -> list[str]:
        return [each.where for each in self._all if each.problem]

    def _unnamed(self, without: Sequence[str], *, is_last: bool) -> str:
        """Say which members nobody has named, if any: they would be locked out, or let the old secret in."""
        ours = {each.address for each in self._all}
        looked: list[dict[str, Any]] = []
        running = [each for each in self._all if each.address]
        self._each(running[:1], lambda there: looked.extend(filter(None, [there.ask(do="look")])))
        live, gone = members_of(looked[0]["picture"] if looked else {"rows": []})
        # A machine whose node is off just now, or had another IP before, has been named, too.
        where, known = [each.where for each in self._all], {each.name for each in live if each.id in ours}
        unnamed = [each for each in (*live, *gone) if each.id not in ours]
        others = [each for each in unnamed if not is_one_of(without, each.name, each.id, each.host)]
        dead = [each for each in others if each.health == "dead"]
        away = [each for each in dead if not is_one_of(where, each.name, each.host)]
        self._off = [each.name for each in away if each.name not in known]
        lost = [each for each in others if each.health in (*LIVE, "unreachable")]
        if not lost:
            return ""
        names = ", ".join(dict.fromkeys(word for each in lost for word in (each.name, each.id)))
        what = "may still accept the old secret" if is_last else "would be locked out"
        return (
            f"{count(len(lost), 'member', 'members')} {what}: {names}. "
            f"Name all machines, and this one as {HERE}, {_OR_WITHOUT}."
        )


def is_one_of(patterns: Sequence[str], *names: str) -> bool:
    """Return whether a word such as root@web-3 or 10.0.0.* means a machine that has these names."""
    hosts, wanted = (
        [each.rpartition("@")[2].strip("[]").lower() for each in group] for group in (names, patterns)
    )
    return any(fnmatchcase(host, each) for host in hosts for each in wanted)
