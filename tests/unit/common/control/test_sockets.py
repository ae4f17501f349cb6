"""Test the creation and discovery of control sockets: permissions, stale sockets, and ambiguity."""

import fcntl
import os
import re
import socket as native
import stat
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pytest
from gevent import Timeout, socket

from gossip.common.control import client, sockets, targets
from gossip.common.control.sockets import SocketError, listen_at
from gossip.common.control.targets import AmbiguousNodeError, connect_to_node
from gossip.core.wire.address import Address
from gossip.ops.deploy import bootstrap
from gossip.ops.deploy.inventory import inventory
from tests.support.control_socket import ControlFactory

OTHER_UID = 54_321


def test_socket_is_owner_only_and_leaves_no_other_files(socket_path: Path, serve: ControlFactory) -> None:
    serve()
    assert stat.S_IMODE(socket_path.stat().st_mode) == 0o600
    assert [found.name for found in Path(".").iterdir()] == ["c.sock"]


def test_a_stale_socket_is_replaced_and_a_live_one_respected(
    socket_path: Path, serve: ControlFactory
) -> None:
    with closing(native.socket(native.AF_UNIX)) as left:
        left.bind(str(socket_path))
    served = serve()
    with pytest.raises(
        SocketError, match=r"^c\.sock: another process is listening there; choose another path$"
    ):
        listen_at(socket_path, is_default=False)
    assert served.connect_raw().run("?")["ok"]


def test_lock_on_the_directory_itself_does_not_block_a_start(socket_path: Path) -> None:
    directory = os.open(".", os.O_RDONLY)
    try:
        fcntl.flock(directory, fcntl.LOCK_SH)
        listen_at(socket_path, is_default=False).close()
    finally:
        os.close(directory)


def test_start_waits_for_the_same_users_lock(socket_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sockets, "_LOCK_TRIES", 3)
    with sockets._directory_lock(Path(".")):
        (lock,) = Path(".").iterdir()
        assert stat.S_IMODE(lock.stat().st_mode) == 0o600
        with pytest.raises(SocketError, match="another process holds a lock"):
            listen_at(socket_path, is_default=False)
    listen_at(socket_path, is_default=False).close()


def test_hung_listener_neither_blocks_a_start_nor_causes_busy_waiting(socket_path: Path) -> None:
    with closing(native.socket(native.AF_UNIX)) as hung, ExitStack() as waiting:
        hung.bind(str(socket_path))
        hung.listen(0)
        with suppress(BlockingIOError):
            while True:  # until its queue is full
                caller = waiting.enter_context(closing(native.socket(native.AF_UNIX)))
                caller.setblocking(False)
                caller.connect(str(socket_path))
        with (
            Timeout(sockets.CONNECT_S / 2),
            pytest.raises(SocketError, match="another process is listening"),
        ):
            listen_at(socket_path, is_default=False)
        began = time.process_time()
        with pytest.raises(SocketError, match=r"c\.sock: can't be reached \(timed out\)"):
            connect_to_node(str(socket_path))
        assert time.process_time() - began < sockets.CONNECT_S / 4


def test_file_that_is_not_a_socket_is_left_alone(socket_path: Path) -> None:
    socket_path.write_text("precious")
    with pytest.raises(SocketError, match=r"^c\.sock: is not a socket; choose another path"):
        listen_at(socket_path, is_default=False)
    assert socket_path.read_text() == "precious"
    with pytest.raises(SocketError, match="no node is listening there"):
        connect_to_node(str(socket_path))


@pytest.mark.parametrize(
    ("name", "error"),
    [("no/such/c.sock", "No such file or directory"), ("x" * 200, "expected a path of at most 103 bytes")],
)
def test_unusable_path_gives_a_one_line_error(socket_path: Path, name: str, error: str) -> None:
    with pytest.raises(SocketError, match=error):
        listen_at(Path(name), is_default=False)
    assert list(Path(".").iterdir()) == []


@pytest.fixture
def runtime(socket_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """Provide a runtime directory and a temporary directory, with paths short enough for sockets."""
    with tempfile.TemporaryDirectory(prefix="gd-") as directory:
        (Path(directory) / "run").mkdir()
        (Path(directory) / "tmp").mkdir()
        monkeypatch.setenv("XDG_RUNTIME_DIR", str(Path(directory) / "run"))
        monkeypatch.setattr(sockets, "_TEMP_DIRECTORIES", (str(Path(directory) / "tmp"),))
        monkeypatch.setattr(sockets, "SERVICE_SOCKET", Path(directory) / "service" / "control.sock")
        monkeypatch.delenv("TMPDIR", raising=False)
        monkeypatch.delenv("GOSSIPD_SOCKET_DIR")
        yield Path(directory)


def _listen(address: str) -> socket.socket:
    return sockets.listen_for(Address.parse(address))[0]


def test_a_start_need_not_wait_while_another_probes_the_running_nodes(
    runtime: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    is_stale = sockets._is_stale

    def start_another_during_the_probe(path):
        monkeypatch.setattr(sockets, "_is_stale", is_stale)
        nodes.enter_context(listen_at(runtime / "c.sock", is_default=True))
        return is_stale(path)

    monkeypatch.setattr(sockets, "_LOCK_TRIES", 1)
    with ExitStack() as nodes:
        nodes.enter_context(listen_at(runtime / "a.sock", is_default=True))
        monkeypatch.setattr(sockets, "_is_stale", start_another_during_the_probe)
        nodes.enter_context(listen_at(runtime / "b.sock", is_default=True))
        assert sorted(each.name for each in runtime.glob("*.sock")) == ["a.sock", "b.sock", "c.sock"]


def test_a_stale_socket_stays_if_its_node_returns_before_the_removal(
    runtime: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    is_stale = sockets._is_stale

    def restart_after_the_probe(path):
        monkeypatch.setattr(sockets, "_is_stale", is_stale)
        assert is_stale(path)
        nodes.enter_context(listen_at(path, is_default=True))
        return True

    listen_at(runtime / "a.sock", is_default=True).close()
    monkeypatch.setattr(sockets, "_is_stale", restart_after_the_probe)
    with ExitStack() as nodes:
        nodes.enter_context(listen_at(runtime / "b.sock", is_default=True))
        assert not is_stale(runtime / "a.sock")
        sockets.connect(runtime / "a.sock").close()


def test_the_only_node_is_found_and_several_are_listed(
    runtime: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(SocketError, match="no running node of yours") as none:
        connect_to_node(None)
    assert not isinstance(none.value, AmbiguousNodeError)
    with closing(_listen("127.0.0.1:5001")):
        connect_to_node(None).close()
        monkeypatch.delenv("XDG_RUNTIME_DIR")  # as a service is started
        with closing(_listen("[::1]:5002")):
            monkeypatch.setenv("XDG_RUNTIME_DIR", str(runtime / "run"))
            with pytest.raises(AmbiguousNodeError, match=r"--socket: 127\.0\.0\.1:5001, \[::1\]:5002$"):
                connect_to_node(None)
            for chosen in ("127.0.0.1:5001", "[::1]:5002"):
                connect_to_node(chosen).close()
        connect_to_node(None).close()  # what the other one left is stale
    left = runtime / "run" / "gossipd" / "127.0.0.1_5001.sock"
    assert left.exists()
    with closing(_listen("127.0.0.1:5003")):
        assert not left.exists()  # and the next one to start takes it away


def test_a_socket_directory_hides_all_other_nodes_and_the_service(runtime, monkeypatch):
    sockets.SERVICE_SOCKET.parent.mkdir()
    with ExitStack() as stack:
        stack.enter_context(closing(listen_at(sockets.SERVICE_SOCKET, is_default=False)))
        stack.enter_context(closing(_listen("127.0.0.1:5001")))
        monkeypatch.delenv("XDG_RUNTIME_DIR")
        stack.enter_context(closing(_listen("127.0.0.1:5002")))  # in the temporary directory

        monkeypatch.setenv("XDG_RUNTIME_DIR", str(runtime / "run"))
        monkeypatch.setenv("GOSSIPD_SOCKET_DIR", str(runtime / "isolated"))
        monkeypatch.setattr(targets, "_read_hello", pytest.fail)
        for choice in (None, "127.0.0.1:5001", "127.0.0.1:5002", "5001", "web-1"):
            with pytest.raises(SocketError, match=r"no running node|no node is listening there"):
                connect_to_node(choice)
        assert inventory([]) == 3
        assert bootstrap.control_sockets() == []

        stack.enter_context(closing(_listen("127.0.0.1:5003")))
        connect_to_node(None).close()
        assert bootstrap.control_sockets() == [str(runtime / "isolated" / "127.0.0.1_5003.sock")]


@pytest.mark.parametrize(
    ("names", "listed"),
    [
        (["web-1", "Ann's box"], "web-1, 'Ann'\"'\"'s box'"),
        (["web-1", "web-1"], "127.0.0.1:5001, 127.0.0.1:5002"),
        (["5002", "a:1"], "127.0.0.1:5001, 127.0.0.1:5002"),
    ],
)
def test_ambiguous_nodes_are_listed_as_typable_targets(
    runtime: Path, monkeypatch: pytest.MonkeyPatch, names: list[str], listed: str
) -> None:
    def hello(path: Path, within_s: float = 0.0) -> dict[str, object]:
        return {"name": names[int(path.stem[-1]) - 1]} if path != sockets.SERVICE_SOCKET else {}

    monkeypatch.setattr(targets, "_read_hello", hello)
    with closing(_listen("127.0.0.1:5001")), closing(_listen("127.0.0.1:5002")):
        with pytest.raises(AmbiguousNodeError, match=f"--socket: {re.escape(listed)}$"):
            connect_to_node(None)
        with pytest.raises(SocketError, match=f"is named web-9; running: {re.escape(listed)}$"):
            connect_to_node("web-9")
        assert inventory([]) == 2  # as for any other command


def test_hung_node_is_reported_as_unresponsive(runtime: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sockets, "CONNECT_S", 0.05)
    monkeypatch.setattr(client, "_HELLO_S", 0.05)
    with closing(_listen("127.0.0.1:5001")):
        with pytest.raises(SocketError, match=r"is named web-1; 127\.0\.0\.1:5001 is not responding$"):
            connect_to_node("web-1")
        with pytest.raises(SocketError, match="no response on the control socket: the node is hung"):
            client.ControlClient(connect_to_node("127.0.0.1:5001"))


def test_unusable_directory_is_skipped(runtime: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    deep = runtime / "run" / ("x" * 80)
    deep.mkdir()
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(deep))  # too long for the path of a socket
    monkeypatch.setenv("TMPDIR", str(runtime / "gone"))
    with closing(_listen("127.0.0.1:5001")):
        assert len(list((runtime / "tmp").glob("gossipd-*/*.sock"))) == 1
        connect_to_node(None).close()
        connect_to_node("127.0.0.1:5001").close()


def test_directory_writable_by_others_is_not_used(runtime: Path) -> None:
    directory = runtime / "run" / "gossipd"
    with closing(_listen("127.0.0.1:5001")):
        assert stat.S_IMODE(directory.stat().st_mode) == 0o700
        directory.chmod(0o770)
        with pytest.raises(SocketError, match="no running node of yours"):
            connect_to_node(None)
        with pytest.raises(SocketError, match="gossipd: expected a directory that you own, with mode 0700"):
            listen_at(directory / "s", is_default=True)
        with pytest.raises(SocketError, match="not used, because any user could be listening there"):
            connect_to_node("127.0.0.1:5001")
        with closing(_listen("127.0.0.1:5002")):  # in the next directory
            connect_to_node(None).close()
            connect_to_node("127.0.0.1:5002").close()
        directory.chmod(0o700)
        connect_to_node(None).close()


@pytest.mark.root
def test_possibly_planted_socket_is_not_used(runtime: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    open_to_all, private, is_root = runtime / "tmp", runtime / "run", os.geteuid() == 0
    open_to_all.chmod(0o1777)
    (private / "link").symlink_to("../run/../tmp")
    with ExitStack() as listening:
        for directory in (open_to_all, private):
            sock = listening.enter_context(closing(native.socket(native.AF_UNIX)))
            sock.bind(str(directory / "s"))
            sock.listen()
            connect_to_node(str(directory / "s")).close()
            if is_root:
                os.chown(directory / "s", OTHER_UID, -1)
        if not is_root:  # the test cannot chown, so it pretends to be another user
            monkeypatch.setattr(os, "geteuid", lambda: OTHER_UID)
        for path in (open_to_all / "s", private / "link" / "s"):
            with pytest.raises(SocketError, match=r" belongs to .*, and .*/tmp is world-writable;"):
                connect_to_node(str(path))
        if is_root:  # to other users, the whole directory is untrusted
            connect_to_node(str(private / "s")).close()  # only its owner can write there


def test_the_error_says_why_no_node_was_found(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("web-1").mkdir()
    with tempfile.TemporaryDirectory() as directory:
        monkeypatch.setenv("GOSSIPD_SOCKET_DIR", directory)
        listen_at(Path(directory) / "127.0.0.1_1.sock", is_default=True).close()
        for target, reason in {
            None: "left over from a node that was killed",
            "": "--socket is empty",
            "5009": "no running node of yours has port 5009",
            "web-1": "no running node of yours is named web-1",
        }.items():
            with pytest.raises(SocketError, match=reason):
                connect_to_node(target)


def test_a_node_is_found_from_a_deleted_directory(runtime: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (runtime / "release").mkdir()
    monkeypatch.chdir(runtime / "release")
    (runtime / "release").rmdir()
    with closing(_listen("127.0.0.1:5001")) as listener:
        for target in (None, "127.0.0.1:5001", "5001"):
            with closing(connect_to_node(target)) as sock:
                assert sock.getpeername() == listener.getsockname()
