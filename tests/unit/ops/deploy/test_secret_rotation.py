"""`gossipd secret --rotate` with failing fake hosts. `tests/outside/test_secret.py` uses real hosts."""

import errno
import json
import os
import ssl
from collections.abc import Callable
from itertools import count, permutations
from pathlib import Path
from random import Random
from threading import Lock
from typing import Any, ClassVar

import pytest

from gossip.cli.main import main
from gossip.common.config.secret_file import (
    ROTATION_UNFINISHED_COMMENT,
    format_secrets,
    generate_secret,
    next_rotation_step,
    parse_secrets,
)
from gossip.ops.deploy import DeployError, bootstrap
from gossip.ops.deploy.fleet import Fleet
from gossip.ops.deploy.secret_passes import HostPass
from gossip.ops.deploy.secret_rotation import matches_host
from gossip.server.net.tls.certificates import parse_secret_name
from gossip.server.net.tls.parsing import parse_certificate
from gossip.server.net.tls.secret import identify_secret, issue_pass
from tests.support.deploy.forged_passes import FORGERIES

BOOT = Lock()  # the bootstrap module has the paths of one host at a time
NAMES = ("web-1", "web-2", "guest")


class FakeHost:
    """A fake `BootstrapSession`: a real secret file, and a node that accepts what it last loaded."""

    statuses: ClassVar[dict[str, str]] = {}  # of members that are not ok, by name
    former: ClassVar[list[str]] = []  # the names of members that have another address now

    def __init__(self, folder: Path, text: str) -> None:
        folder.mkdir()
        self.settings, self.file = folder / "gossipd.toml", folder / "own"
        self.settings.write_text('[tls]\nsecret = "own"\n')
        self.file.write_text(text)
        self.file.chmod(0o640)
        self.row = {"address": f"10.0.0.{NAMES.index(folder.name)}:5001", "name": folder.name}
        self.named = "own"  # as its node names the file
        self.runs = True
        self.fails: Callable[[], object] = lambda: None
        self.reload()

    def reload(self) -> None:
        text = self.file.read_text()
        if "BEGIN" in text:
            blocks = text.replace("-----BEGIN CERT", "\0-----BEGIN CERT").split("\0")[1:]
            issuers = [parse_certificate(ssl.PEM_cert_to_DER_cert(block)).issuer for block in blocks]
            self.shows, *self.accepts = [known.text for known in map(parse_secret_name, issuers) if known]
        else:
            self.accepts = [identify_secret(each).text for each in parse_secrets(text)]
            self.shows = self.accepts[0]

    def request(self, **order: Any) -> dict[str, Any]:
        self.fails()
        if "node" in order and not self.runs:
            return {"problem": "no node is responding on this host", "state": "failed"}
        if "node" in order:
            return self._answer(**order["request"])
        with BOOT, pytest.MonkeyPatch.context() as patch:
            patch.setattr(bootstrap, "SETTINGS_FILE", str(self.settings))
            said = json.dumps([{"value": [self.named]}])
            patch.setattr(bootstrap, "forward_request", lambda node, request: {"ok": True, "lines": [said]})
            return bootstrap.update_secret(order["new_secret"], order["over"])

    def _answer(self, do: str, line: str = "") -> dict[str, Any]:
        if do == "look":
            rows = [
                {"address": f"10.0.0.{at}:5001", "name": name, "tags": {}, "state": 0}
                | {"status": self.statuses.get(f"10.0.0.{at}:5001", self.statuses.get(name, "ok"))}
                for at, name in enumerate([*NAMES, *self.former])
            ]
            return {"picture": {"rows": rows}}
        if line == "reload":
            self.reload()
        return {"ok": True, "lines": [json.dumps(self.row | {"secrets": self.accepts})]}


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> dict[str, FakeHost]:
    """Two hosts with the secret from the file `secret`, and one host with a pass."""
    monkeypatch.chdir(tmp_path)
    secret = generate_secret()
    Path("secret").write_text(format_secrets([secret]))
    texts = [format_secrets([secret]), format_secrets([secret]), issue_pass(["10.0.0.2"], [secret])]
    found = {name: FakeHost(tmp_path / name, text) for name, text in zip(NAMES, texts, strict=True)}
    monkeypatch.setattr(Fleet, "connect", lambda fleet, name, where: found[name.rpartition("@")[2]])
    return found


@pytest.mark.parametrize("seed", range(8))
def test_rotation_resumes_after_any_failure_and_never_partitions(
    cluster: dict[str, FakeHost], seed: int
) -> None:
    rng, off = Random(seed), set[str]()
    if seed % 2:  # passes are compatible, too
        there, secrets = cluster["web-2"], parse_secrets(Path("secret").read_text())
        there.file.write_text(issue_pass(["10.0.0.1"], secrets))
        there.reload()

    def fail(name: str) -> None:
        for one, other in permutations(cluster.values(), 2):
            assert one.shows in other.accepts
        if name in off or rng.random() < 0.1:
            off.add(name)
            raise DeployError("it is off")

    for name, there in cluster.items():
        there.fails = lambda name=name: fail(name)
    while main(["secret", "--rotate", "secret", *NAMES]):
        off.clear()
    (new,) = parse_secrets(Path("secret").read_text())
    assert new.number == 2 and Path("secret").read_text() == format_secrets([new])
    assert [there.accepts for there in cluster.values()] == [[identify_secret(new).text]] * 3
    assert {there.file.stat().st_mode & 0o777 for there in cluster.values()} == {0o640}


def test_rotation_keeps_a_binding_and_does_not_renew_an_earlier_pass(
    cluster: dict[str, FakeHost], capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["pass", "10.0.0.2", "--secret", "secret", "--name", "guest", "--tag", "role=web"]) == 0
    bound = capsys.readouterr().out
    before = Path("secret").read_text()
    assert main(["secret", "--rotate", "secret", *NAMES]) == 1  # the host shows its unbound pass
    assert "the latest pass for 10.0.0.2 binds" in capsys.readouterr().out
    assert Path("secret").read_text() == before
    cluster["guest"].file.write_text(bound)
    assert main(["secret", "--rotate", "secret", *NAMES]) == 0
    renewed = HostPass.parse(cluster["guest"].file.read_text())
    assert renewed.secrets[0].number == 2 and renewed.binding == HostPass.parse(bound).binding


def test_only_excluded_hosts_are_locked_out(
    cluster: dict[str, FakeHost], capsys: pytest.CaptureFixture[str]
) -> None:
    before = Path("secret").read_text()
    assert main(["secret", "--rotate", "secret", "web-1", "web-2"]) == 1
    assert "1 member would be locked out: guest, 10.0.0.2:5001." in capsys.readouterr().out
    cluster["guest"].file.write_text(format_secrets([generate_secret()]))
    assert main(["secret", "--rotate", "secret", *NAMES]) == 1
    assert "guest  this host has a different secret; " in capsys.readouterr().out
    assert Path("secret").read_text() == before
    assert main(["secret", "--rotate", "secret", *NAMES, "--without", "ada@guest"]) == 0
    assert capsys.readouterr().out.endswith("(`gossipd install --secret secret HOST`): ada@guest\n")
    assert cluster["web-1"].accepts != cluster["guest"].accepts


@pytest.mark.parametrize("step", [1, 2])
def test_host_excluded_halfway_does_not_keep_the_new_secret(cluster: dict[str, FakeHost], step: int) -> None:
    def fail() -> None:
        if len(cluster["web-2"].accepts) > 1 and cluster["web-2"].shows.startswith(str(step)):
            raise DeployError("it is off")

    cluster["web-2"].fails = fail
    assert main(["secret", "--rotate", "secret", *NAMES]) == 1
    assert main(["secret", "--rotate", "secret", *NAMES, "--without", "web-2"]) == 0
    (new,) = parse_secrets(Path("secret").read_text())
    assert new.number == 3 and cluster["web-1"].accepts == cluster["guest"].accepts == [
        identify_secret(new).text
    ]
    assert identify_secret(new).text not in cluster["web-2"].accepts and len(cluster["web-2"].accepts) == 2


def test_an_old_copy_of_the_file_never_brings_back_the_old_secret(
    cluster: dict[str, FakeHost], capsys: pytest.CaptureFixture[str]
) -> None:
    (old,), (new, other) = parse_secrets(Path("secret").read_text()), (generate_secret(2), generate_secret(2))
    for there, copy in (([new], [old]), ([old, new], [old]), ([old, new], [old, other])):
        cluster["web-1"].file.write_text(format_secrets(there))
        Path("copy").write_text(format_secrets(copy))
        assert main(["secret", "--rotate", "copy", *NAMES]) == 1
        assert "web-1  this host has a newer secret; " in capsys.readouterr().out


@pytest.mark.parametrize(
    ("copied", "reached"), [(1, 1), (1, 2), (1, 3), (2, 1), (2, 2), (2, 3), (3, 2), (3, 3)]
)
def test_rotation_resumes_from_any_copy_of_the_file_and_never_reverts(
    cluster: dict[str, FakeHost], reached: int, copied: int, capsys: pytest.CaptureFixture[str]
) -> None:
    """The file was copied at one step, and the hosts have since reached another."""
    steps = [parse_secrets(Path("secret").read_text())]
    for _ in range(3):
        steps.append(next_rotation_step(steps[-1]))
    for name in ("web-1", "web-2"):
        cluster[name].file.write_text(format_secrets(steps[reached]))
    cluster["guest"].file.write_text(issue_pass(["10.0.0.2"], steps[reached]))
    accepted = [there.reload() or {*there.accepts} for there in cluster.values()]
    Path("copy").write_text(format_secrets(steps[copied]) + ROTATION_UNFINISHED_COMMENT)

    def look() -> None:
        for one, other in permutations(cluster.values(), 2):
            assert one.shows in other.accepts
        if reached >= copied:
            assert all({*there.accepts} <= had for there, had in zip(cluster.values(), accepted, strict=True))

    for there in cluster.values():
        there.fails = look
    assert main(["secret", "--rotate", "copy", *NAMES]) == 0
    assert Path("copy").read_text() == format_secrets(steps[3])
    assert {*map(tuple, (there.accepts for there in cluster.values()))} == {
        (identify_secret(steps[3][0]).text,)
    }
    assert ("To rotate secret 2 (" in capsys.readouterr().out) is (reached == 3)
    for there in cluster.values():
        there.fails = lambda: None
    assert main(["secret", "--rotate", "copy", *NAMES]) == 0
    assert [each.number for each in parse_secrets(Path("copy").read_text())] == [3]


def test_host_omitted_in_the_last_step_is_reported_as_accepting_the_old_secret(
    cluster: dict[str, FakeHost], capsys: pytest.CaptureFixture[str]
) -> None:
    def fail() -> None:
        text = Path("secret").read_text()
        if ROTATION_UNFINISHED_COMMENT in text and len(parse_secrets(text)) == 1:
            raise DeployError("it is off")

    cluster["web-2"].fails = fail
    assert main(["secret", "--rotate", "secret", *NAMES]) == 1
    assert len(cluster["web-2"].accepts) == 2
    capsys.readouterr()
    assert main(["secret", "--rotate", "secret", "web-1", "guest"]) == 1
    said = capsys.readouterr().out
    assert "1 member may still accept the old secret: web-2, 10.0.0.1:5001." in said
    cluster["web-2"].fails = lambda: None
    assert main(["secret", "--rotate", "secret", *NAMES]) == 0
    assert len(cluster["web-2"].accepts) == 1


def test_host_with_an_outdated_pass_never_gets_the_secret(
    cluster: dict[str, FakeHost], capsys: pytest.CaptureFixture[str]
) -> None:
    for file in (Path("secret"), cluster["web-1"].file, cluster["web-2"].file):  # replaced twice without it
        file.write_text(
            format_secrets([generate_secret(3)]) if file.name == "secret" else Path("secret").read_text()
        )
    assert main(["secret", "--rotate", "secret", *NAMES]) == 1
    said = capsys.readouterr().out
    assert (
        "guest  this host has a different secret; give it a new pass with `gossipd install --secret`" in said
    )


@pytest.mark.parametrize("forgery", FORGERIES)
def test_forged_pass_is_not_renewed(
    cluster: dict[str, FakeHost], forgery: str, capsys: pytest.CaptureFixture[str]
) -> None:
    before = Path("secret").read_text()
    forged = FORGERIES[forgery](*parse_secrets(before))
    cluster["guest"].file.write_text(forged)
    assert main(["secret", "--rotate", "secret", *NAMES]) == 1
    assert "guest  the pass on this host " in capsys.readouterr().out
    assert (Path("secret").read_text(), cluster["guest"].file.read_text()) == (before, forged)


def test_pass_swapped_during_the_rotation_does_not_change_the_addresses(cluster: dict[str, FakeHost]) -> None:
    guest = cluster["guest"]
    honest_request = guest.request

    def request(**message: Any) -> dict[str, Any]:
        reply = honest_request(**message)
        if message.get("new_secret"):
            reply["pass"] = issue_pass(["10.0.0.5"], parse_secrets(Path("secret").read_text()))
        return reply

    guest.request = request
    assert main(["secret", "--rotate", "secret", *NAMES]) == 0
    assert guest.file.read_text().startswith("# A pass for 10.0.0.2\n")


def test_rotation_resumes_from_the_local_nodes_own_file(cluster: dict[str, FakeHost]) -> None:
    own, calls = str(cluster["web-1"].file), iter(range(99))

    def fail() -> None:
        if next(calls) >= 11:
            raise DeployError("it is off")

    cluster["web-2"].fails = fail
    assert main(["secret", "--rotate", own, *NAMES]) == 1
    assert (
        cluster["web-1"].accepts != cluster["web-2"].accepts
        and len(parse_secrets(Path(own).read_text())) == 1
    )
    cluster["web-2"].fails = lambda: None
    assert main(["secret", "--rotate", own, *NAMES]) == 0
    assert {each.number for each in parse_secrets(Path(own).read_text())} == {2}


def test_one_of_two_concurrent_rotations_changes_nothing(
    cluster: dict[str, FakeHost], capsys: pytest.CaptureFixture[str]
) -> None:
    before, theirs = (
        Path("secret").read_text(),
        format_secrets([*parse_secrets(Path("secret").read_text()), generate_secret(2)]),
    )
    calls, first = count(), cluster["web-1"]

    def fail() -> None:
        if next(calls) == 3:  # the host has passed the initial inspection
            first.file.write_text(theirs)

    first.fails = fail
    assert main(["secret", "--rotate", "secret", *NAMES]) == 1
    said = capsys.readouterr().out
    assert "web-1  another key rotation is in progress on this host\nNothing has been changed." in said
    assert Path("secret").read_text() == before and first.file.read_text() == theirs
    assert len(cluster["web-2"].accepts) == 1


def test_interruption_warns_that_both_secrets_are_valid(
    cluster: dict[str, FakeHost], capsys: pytest.CaptureFixture[str]
) -> None:
    def interrupt() -> None:
        if "It isn't everywhere yet" in Path("secret").read_text():
            raise KeyboardInterrupt

    cluster["web-2"].fails = interrupt
    assert main(["secret", "--rotate", "secret", *NAMES]) == 130
    assert capsys.readouterr().out.startswith("The rotation is incomplete and the old secret is still valid.")


def test_it_replaces_the_file_that_the_node_reads_whatever_the_settings_say(
    cluster: dict[str, FakeHost],
) -> None:
    there = cluster["web-2"]
    there.file, stale = there.file.with_name("other"), there.file
    there.named = str(there.file)
    there.file.write_text(stale.read_text())
    before = stale.read_text()
    assert main(["secret", "--rotate", "secret", *NAMES]) == 0
    assert stale.read_text() == before != there.file.read_text() == Path("secret").read_text()


def test_a_secret_is_utf_8_with_an_optional_byte_order_mark(cluster, capsys):
    file = cluster["web-2"].file
    text = file.read_text()
    file.write_text(text, "utf-16")
    assert main(["secret", "--rotate", "secret", *NAMES]) == 1
    assert f"{file} is not UTF-8 text; save it as UTF-8" in capsys.readouterr().out
    file.write_text(text, "utf-8-sig", newline="\r\n")
    assert main(["secret", "--rotate", "secret", *NAMES]) == 0
    assert {tuple(there.accepts) for there in cluster.values()} == {tuple(cluster["web-1"].accepts)}


def test_full_disk_or_missing_secret_is_reported(
    cluster: dict[str, FakeHost], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def rewrite(path: str, text: str) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(bootstrap, "replace_file", rewrite)
    assert main(["secret", "--rotate", "secret", *NAMES]) == 1
    assert f"web-1  {cluster['web-1'].file}: No space left on device\n" in capsys.readouterr().out
    cluster["web-2"].file.unlink()
    assert main(["secret", "--rotate", "secret", *NAMES]) == 1
    assert "own is missing; secure the node with `gossipd install --secret`\n" in capsys.readouterr().out


def test_unlisted_dead_member_is_reported_at_the_end(
    cluster: dict[str, FakeHost], capsys: pytest.CaptureFixture[str]
) -> None:
    FakeHost.statuses = {"guest": "dead"}
    try:
        assert main(["secret", "--rotate", "secret", "web-1", "web-2"]) == 0
    finally:
        FakeHost.statuses = {}
    assert capsys.readouterr().out.endswith("(`gossipd install --secret secret HOST`): guest\n")


def test_host_with_a_new_ip_is_not_reported_as_locked_out(
    cluster: dict[str, FakeHost], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(FakeHost, "former", ["guest"])
    monkeypatch.setattr(FakeHost, "statuses", {"10.0.0.3:5001": "dead"})
    assert main(["secret", "--rotate", "secret", *NAMES]) == 0
    assert capsys.readouterr().out.endswith("The old secret is no longer accepted.\n")


def test_host_with_a_stopped_node_gets_the_secret_and_is_not_locked_out(
    cluster: dict[str, FakeHost], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    cluster["web-2"].runs = False
    monkeypatch.setattr(FakeHost, "statuses", {"web-2": "dead"})
    assert main(["secret", "--rotate", "secret", "web-1", "root@web-2", "guest"]) == 0
    assert capsys.readouterr().out.endswith("The old secret is no longer accepted.\n")
    assert cluster["web-2"].file.read_text() == Path("secret").read_text()


def test_duplicate_secret_in_a_file_counts_once(cluster: dict[str, FakeHost]) -> None:
    (old,) = parse_secrets(Path("secret").read_text())
    Path("secret").write_text(format_secrets([old, old]))
    assert main(["secret", "--rotate", "secret", *NAMES]) == 0
    assert [each.number for each in parse_secrets(Path("secret").read_text())] == [2]


@pytest.mark.parametrize(
    ("word", "names"),
    [
        ("[fd00::7]", ("web-7", "[fd00::7]:5001", "fd00::7")),
        ("ada@Web-7", ("web-7",)),
        ("10.0.0.*", ("10.0.0.9",)),
    ],
)
def test_host_is_excluded_by_any_of_its_names(word: str, names: tuple[str, ...]) -> None:
    assert matches_host([word], *names)
    assert not matches_host([word], "web-8", "fd00::8", "10.0.1.9")


def test_an_incomplete_member_list_stops_the_rotation(
    cluster: dict[str, FakeHost], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The members that are missing from the list would be locked out unnoticed."""
    joining = {
        "picture": {"rows": [{"address": "10.0.0.0:5001"}]},
        "incomplete": "it is joining",
        "waiting": None,
    }
    answer = cluster["web-1"].request
    monkeypatch.setattr(
        cluster["web-1"],
        "request",
        lambda **sent: joining if sent.get("request") == {"do": "look"} else answer(**sent),
    )
    monkeypatch.setattr("gossip.ops.deploy.member_list._JOIN_WAIT_S", 0)
    before = Path("secret").read_text()
    assert main(["secret", "--rotate", "secret", "web-1"]) == 1
    assert "is incomplete: it is joining" in capsys.readouterr().out
    assert Path("secret").read_text() == before
