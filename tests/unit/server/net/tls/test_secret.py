"""Cluster secrets and passes: as text, as certificates, and between two nodes."""

import os
import re
from pathlib import Path
from time import monotonic

import gevent
import pytest
from gevent import Greenlet
from msgspec.structs import replace

from gossip.cli.main import main
from gossip.common.addressing.listen import Addresses
from gossip.common.config.loader import ConfigError, ConfigSource, load_settings
from gossip.common.config.secret_file import (
    ROTATION_UNFINISHED_COMMENT,
    Secret,
    format_secrets,
    generate_secret,
    next_rotation_step,
    parse_secrets,
)
from gossip.core.settings import StreamSettings, TlsSettings
from gossip.core.wire.reply import RawReply, ReplyEnd, RequestFailure
from gossip.server.net.client import connect
from gossip.server.net.connection import Connection
from gossip.server.net.stream import PeerStream
from gossip.server.net.tls.certificates import parse_secret_name
from gossip.server.net.tls.errors import TlsFileError
from gossip.server.net.tls.parsing import parse_certificate
from gossip.server.net.tls.secret import derive_ca, issue_pass
from gossip.server.problems.security import find_exposed_keys
from tests.support.peers import ON_LOOPBACK
from tests.support.polling import wait_until
from tests.support.tls import HOST, TlsParty, running_tls_listener, write_tls_files
from tests.support.tls_reload import try_reload

pytestmark = ON_LOOPBACK

TABLE = b"127.0.0.1:5001,1630281124,1\n\n"
OLD, NEW, OTHER = Secret(1, bytes(32)), generate_secret(2), generate_secret()


def party(directory: Path, *secrets: Secret | str, own: str = HOST) -> TlsParty:
    """Start a node with a file of secrets, or with a pass."""
    file = directory / f"{len(list(directory.iterdir()))}.secret"
    file.write_text(
        "".join(each if isinstance(each, str) else format_secrets([each]) for each in secrets), "utf-8"
    )
    return TlsParty(TlsSettings(secret=(str(file),), mode="require", handshake_timeout_s=30), own)


def pulled(caller: TlsParty, listening: TlsParty, *, refuses: bool = False) -> RawReply | RequestFailure:
    with running_tls_listener(listening, lambda *_: TABLE) as address:
        result = caller.pull(address)
        if refuses:
            wait_until(listening.refusals, "the refusal")
        return result


def test_secrets_are_read_as_they_were_written() -> None:
    assert parse_secrets(format_secrets([NEW, OLD])) == [NEW, OLD]
    for text, problem in (
        ("", "contains no secret"),
        ("# a comment\n", "contains no secret"),
        (format_secrets([NEW])[:-9], "line 2 is truncated or damaged"),
        ("hello", "line 1 is not a secret"),
    ):
        with pytest.raises(ValueError, match=problem):
            parse_secrets(text)


def test_each_step_of_a_rotation_accepts_the_previous_one() -> None:
    steps = [[OLD]]
    for _ in range(3):
        steps.append([*next_rotation_step(steps[-1])])
        for one, other in (steps[-2:], steps[:-3:-1]):
            assert one[0] in other
    assert [[each.number for each in step] for step in steps] == [[1], [1, 2], [2, 1], [2]]
    assert steps[2][0] == steps[3][0] == steps[1][1]


def test_secret_derives_the_same_ca_in_every_version() -> None:
    known = parse_secret_name(parse_certificate(derive_ca(OLD).der).subject)
    assert known is not None and known.text == "1 (2714fc86)"


def test_nodes_with_the_same_secret_understand_each_other_at_any_address(tmp_path: Path) -> None:
    assert pulled(party(tmp_path, OLD), party(tmp_path, OLD, own="10.0.0.9")) == RawReply(
        TABLE, ReplyEnd.CLOSED
    )


@pytest.mark.parametrize(
    ("ours", "theirs", "problem"),
    [
        ([OLD], [OLD, NEW], ""),
        ([OLD, NEW], [NEW, OLD], ""),
        ([NEW], [NEW, OLD], ""),
        ([OLD], [NEW], r"another secret: that node does not sign with secret 1 \(\w+\)$"),
        ([NEW], [OLD], r"another secret: that node does not sign with secret 2 \(\w+\)$"),
        ([OTHER], [OLD], r"another secret: that node does not sign with secret 1 \(\w+\)$"),
    ],
)
def test_the_first_secret_signs_and_all_are_accepted(
    tmp_path: Path, ours: list[Secret], theirs: list[Secret], problem: str
) -> None:
    listening = party(tmp_path, *theirs)
    result = pulled(party(tmp_path, *ours), listening, refuses=bool(problem))
    if not problem:
        assert result == RawReply(TABLE, ReplyEnd.CLOSED)
        return
    assert isinstance(result, RequestFailure) and result.reason == "tls_other_secret"
    assert re.match(problem, result.detail or "")
    (refused,) = listening.refusals()
    assert refused.reason == "tls_other_secret"
    assert refused.detail.startswith("another secret: that node doesn't know ")


def test_a_pass_is_as_good_as_the_secret_at_its_own_address_only(tmp_path: Path) -> None:
    holder, guest = party(tmp_path, OLD), party(tmp_path, issue_pass([HOST, "web-7"], [OLD]))
    assert pulled(guest, holder) == pulled(holder, guest) == RawReply(TABLE, ReplyEnd.CLOSED)
    stolen = party(tmp_path, issue_pass(["10.0.0.9"], [OLD]), own="10.0.0.9")
    result = pulled(stolen, holder, refuses=True)
    assert isinstance(result, RequestFailure) and result.reason == "tls_rejected"
    assert result.detail.startswith("this node's pass does not cover its source IP 127.0.0.1: ")
    (refused,) = holder.refusals()
    assert (refused.reason, refused.client_ip) == ("tls_wrong_name", HOST)
    posing = pulled(holder, stolen)
    assert isinstance(posing, RequestFailure) and posing.reason == "tls_wrong_name"


@pytest.mark.parametrize("calls", [True, False])
def test_removing_an_old_secret_ends_only_the_streams_that_use_it(tmp_path: Path, calls: bool) -> None:
    changing = party(tmp_path, NEW, OLD)
    runners: list[list[Greenlet]] = []

    def keep(connection: Connection) -> None:
        runners[-1].append(gevent.spawn(PeerStream(connection, StreamSettings()).run, pytest.fail))

    for other in (party(tmp_path, OLD, NEW), party(tmp_path, NEW, OLD)):
        runners.append([])
        caller, listening = (changing, other) if calls else (other, changing)
        with running_tls_listener(
            listening, lambda *_: None, on_stream=lambda ours, *_: keep(ours)
        ) as address:
            keep(connect(address, b"#stream", monotonic() + 60, None, caller.tls))
            wait_until(lambda: len(runners[-1]) == 2, "the stream")
    Path(changing.tls.settings.secret[0]).write_text(format_secrets([NEW]))
    assert try_reload(changing.tls, changing.tls.settings) is None
    by_old, by_new = runners
    assert len(gevent.joinall(by_old, 60)) == 2
    assert all(by_new)  # they run
    gevent.killall(by_new)


def test_pass_issued_during_a_rotation_drops_the_old_ca_on_seeing_the_new_one(
    tmp_path: Path,
) -> None:
    guest = party(tmp_path, issue_pass([HOST], [NEW, OLD]))
    behind, holder = party(tmp_path, OLD, NEW), party(tmp_path, NEW)
    assert (
        pulled(behind, guest)
        == pulled(guest, behind)
        == pulled(holder, guest)
        == RawReply(TABLE, ReplyEnd.CLOSED)
    )
    assert isinstance(pulled(behind, guest, refuses=True), RequestFailure)
    assert len(guest.tls.secrets) == 1
    renewed = party(
        tmp_path, ROTATION_UNFINISHED_COMMENT, issue_pass([HOST], [NEW, OLD])
    )  # as by `secret --rotate`
    for other in (holder, behind, holder, behind):
        assert pulled(other, renewed) == RawReply(TABLE, ReplyEnd.CLOSED)


def test_a_pass_for_another_address_or_half_of_one_is_refused_at_the_start(tmp_path: Path) -> None:
    with pytest.raises(
        TlsFileError, match=r"is for 10.0.0.9, not for 127.0.0.1; expected a pass for 127.0.0.1"
    ):
        party(tmp_path, issue_pass(["10.0.0.9"], [OLD]))
    with pytest.raises(TlsFileError, match="is not a complete pass"):
        party(tmp_path, issue_pass([HOST], [OLD])[:600])


def test_a_pass_or_a_key_may_be_indented_and_have_empty_lines(tmp_path: Path) -> None:
    """As after a copy from a mail, a chat or a file in YAML."""
    files = write_tls_files(tmp_path / "n1")
    key, own = Path(files.key).read_text(), issue_pass([HOST], [OLD])
    for end in ("\n\n", "\n    ", "\u00a0\n"):
        Path(files.key).write_text(key.replace("\n", end), "utf-8")
        assert TlsParty(files).events
        assert party(tmp_path, own.replace("\n", end)).events


def test_a_cluster_moves_from_certificates_to_a_secret_in_steps(tmp_path: Path) -> None:
    file = tmp_path / "cluster.secret"
    file.write_text(format_secrets([OLD]), "utf-8")
    before = write_tls_files(tmp_path / "n1")
    both = replace(before, secret=(str(file),))
    after = replace(both, cert="", key="")
    for one, other in ((before, both), (both, after), (after, replace(after, ca=""))):
        for caller, listening in ((one, other), (other, one)):
            assert pulled(TlsParty(caller), TlsParty(listening)) == RawReply(TABLE, ReplyEnd.CLOSED)


@pytest.mark.parametrize(
    ("record", "host"),
    [
        ("::1", "::1"),
        ("[FD00::7]:5001", "fd00::7"),
        ("müller.example", "xn--mller-kva.example"),
        ("web-7", "web-7"),
    ],
)
def test_pass_accepts_addresses_and_names_in_common_notations(
    tmp_path: Path, record: str, host: str, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "cluster.secret"
    file.write_text(format_secrets([OLD]))
    assert main(["pass", record, "--secret", str(file)]) == 0
    assert capsys.readouterr().out.startswith(f"# A pass for {host}\n")
    assert main(["pass", f"{record}, 10.0.0.8", "--secret", str(file)]) == 2


# The setting.


def test_a_secret_switches_tls_on_and_opens_the_node_to_others(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "cluster.secret"
    file.write_text(format_secrets([OLD]))

    def start(*sets: str) -> tuple[str, str, str]:
        reread = ConfigSource(
            None, sets, {}, lambda rule, join, warn: Addresses("0.0.0.0:5001", "10.0.0.7:5001")
        )
        settings = reread.loaded.settings
        assert reread() == settings
        return settings.tls.mode, settings.node.listen, settings.node.advertise

    assert start() == ("off", "127.0.0.1:5001", "")
    assert start(f"tls.secret={file}") == ("require", "0.0.0.0:5001", "10.0.0.7:5001")
    assert start(f"tls.secret={file}", "tls.mode=prefer")[0] == "prefer"
    assert start(f"tls.secret={file}", "node.listen=127.0.0.1:5001")[1:] == ("127.0.0.1:5001", "")
    monkeypatch.setenv("GOSSIPD_SECRET_FILE", str(file))
    assert start()[0] == "require"
    assert start("tls.secret=[]")[0] == "require"  # as in a file that lists all defaults
    monkeypatch.delenv("GOSSIPD_SECRET_FILE")
    monkeypatch.setenv("CREDENTIALS_DIRECTORY", str(tmp_path))  # systemd's LoadCredential=cluster.secret
    assert load_settings(os.devnull).tls.secret == (str(file),)
    file.unlink()
    file.symlink_to(os.devnull)  # as compose.yaml has it without a secret
    assert load_settings(os.devnull).tls.secret == ()


def test_secret_given_instead_of_its_path_is_refused_and_not_printed() -> None:
    text = format_secrets([NEW]).splitlines()[1]
    with pytest.raises(ConfigError, match="expected the path of a file") as caught:
        load_settings(os.devnull, [f"tls.secret={text}"])
    assert NEW.key.hex()[:8] not in str(caught.value)


def test_world_readable_secret_is_reported_with_a_remedy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("gossip.server.problems.security._is_world_searchable", lambda path: True)
    file = tmp_path / "cluster.secret"
    file.write_text(format_secrets([OLD]))
    file.chmod(0o644)
    (found,) = find_exposed_keys(load_settings(os.devnull, [f"tls.secret={file}"]))
    assert (found.setting, found.remedy) == ("tls.secret", f"chmod o-rwx {file}")


def test_symlink_in_a_private_directory_does_not_hide_a_readable_secret(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    private, file = tmp_path / "private", tmp_path / "cluster.secret"
    monkeypatch.setattr("gossip.server.problems.security._is_world_searchable", lambda path: path != private)
    private.mkdir()
    (private / "link").symlink_to(file)
    file.write_text(format_secrets([OLD]))
    file.chmod(0o644)
    (found,) = find_exposed_keys(load_settings(os.devnull, [f"tls.secret={private / 'link'}"]))
    assert found.path == str(file)
