"""Record the data directories that a release writes, for `test_stored_data.py`.

    python -m tests.compat.record_data VERSION SOURCE

SOURCE is a directory with the release's files, as from `git archive`. The result goes to
`released/data/VERSION/`. Never replace a recording by one that later code wrote.

The release really runs, as three nodes. `web-1` ends up with the peer `db-1`, a drain, a blocked address, an
open alert about the dead `db-2`, a queued run of a hook, the state of its checks, and a half-delivered spool.
The nodes run in Linux namespaces of their own, so that no path or name of this host gets into the files.
"""

import json
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

from tests.support.polling import wait_until
from tests.support.processes import LONG_TIMEOUTS, ROOT, Process, Spawn, settings, starting

RECORDINGS = Path(__file__).with_name("released") / "data"
PORTS = {"web-1": 7001, "db-1": 7002, "db-2": 7003, "blocked": 7004, "collector": 7005, "shop": 7006}
BOOT_ID = "00000000-0000-4000-8000-000000000000"
_SANDBOX = Path("/mnt")
_INSIDE = "--inside"


class Scenario:
    """The addresses and options of the nodes in one recording, and what its release is able to store.

    Addresses are part of signed records, so a test cannot change them. Each recording has a loopback IP of
    its own instead of ports from `free_ports`.
    """

    def __init__(self, version: str) -> None:
        self.version = version
        number, _, _ = version.partition("-")
        self.number = tuple(map(int, number.split(".")))
        is_first_build = version == "0.1.0-first"
        self.ip = (
            f"127.{77 + self.number[0]}.{self.number[1]}.{100 if is_first_build else 1 + self.number[2]}"
        )
        self.has_health = not is_first_build  # drains, checks, alerts and the history
        self.has_hook_state = self.number >= (0, 12)
        self.has_check_state = self.number >= (0, 14)

    def address_of(self, name: str) -> str:
        return f"{self.ip}:{PORTS[name]}"

    def list_options(self, name: str) -> list[str]:
        """Return the options that a node has in every run. Paths are relative to its working directory."""
        options = ["--name", name, "--listen", self.address_of(name), *LONG_TIMEOUTS]
        options += settings(node__data_dir=name, control__socket=f"{name}.sock")
        if name == "db-2":
            options += ["--tag", f"http={PORTS['shop']}"]
        if name == "web-1":
            sinks = ["stderr", f"tcp://{self.address_of('collector')}"]
            options += settings(log__sinks=json.dumps(sinks), log__retry_max_s=0.5)
        return options

    def list_final_options(self) -> list[str]:
        """Return the options of `web-1` in its last run. They need the scripts `hook` and `check`."""
        options = self.list_options("web-1")
        options += settings(hooks__run='["member-failed,member-update=sh hook"]', hooks__timeout_s=600)
        if self.has_health:
            options += settings(notify__urls=json.dumps(["exec:sh -c 'cat >>alerts; echo >>alerts'"]))
        if self.has_check_state:
            options += settings(
                checks__web="exec:sh check",
                health__timeout_s=600,
                health__startup_s=3600,
                services__shop="{port_tag='http', fallback_check='http://{address}/'}",
            )
        return options


class _ReleasedNode(Process):
    """A node of the release. Its events are not checked against today's schema."""

    program = (sys.executable, str(_SANDBOX / "gossipd" / "gossipd.py"))

    def read_history(self) -> list[dict[str, Any]]:
        return list(json.loads(self.ask("history --all --json")[0]))

    def wait_for(self, event: str, **fields: object) -> None:
        def is_logged() -> bool:
            assert self.popen.poll() is None, self.stderr[-2000:]
            lines = (line for line in self.stderr.split("\n")[:-1] if line.startswith("{"))
            return any((fields | {"event": event}).items() <= json.loads(line).items() for line in lines)

        wait_until(is_logged, lambda: f"{event} {fields}: {self.stderr[-2000:]}")


def _run_with_collector(scenario: Scenario, spawn: Spawn, home: Path) -> None:
    """Run `web-1` while its collector is up. Its check `disk` fails and recovers."""

    def discard_events(server: socket.socket) -> None:
        with suppress(OSError):
            while True:
                with server.accept()[0] as connection:
                    while connection.recv(65_536):
                        pass

    options = scenario.list_options("web-1")
    if scenario.has_health:
        options += settings(checks__disk="exec:test -e repaired", health__every_s=0.5)
    if scenario.number >= (0, 7):
        options += settings(health__startup_s=0)
    with socket.create_server((scenario.ip, PORTS["collector"])) as server:
        threading.Thread(target=discard_events, args=(server,), daemon=True).start()
        node = spawn(_ReleasedNode, *options)
        node.ask("state 3")
        if scenario.has_health:
            wait_until(lambda: "ill" in [entry["kind"] for entry in node.read_history()], "the failure")
            (home / "repaired").touch()
            node.wait_for("member_well")
        assert node.stop() == 0
        server.shutdown(socket.SHUT_RDWR)


def _run_without_collector(scenario: Scenario, spawn: Spawn, home: Path) -> dict[str, Any]:
    """Bring the cluster into its final state and stop it. Return what only `web-1` itself can report."""
    (home / "hook").write_text("touch hook-started; sleep 600")
    (home / "check").write_text("false")
    node = spawn(_ReleasedNode, *scenario.list_final_options())
    node.wait_for("control_opened")
    join = ("--join", scenario.address_of("web-1"))
    peer, victim = (spawn(_ReleasedNode, *scenario.list_options(name), *join) for name in ("db-1", "db-2"))
    for name in ("db-1", "db-2"):
        node.wait_for("member_described", member=scenario.address_of(name))
    peer.wait_for("member_added", member=scenario.address_of("db-2"))
    peer.ask("tags role=db")
    wait_until((home / "hook-started").exists, "the slow run, behind which the next one waits")
    victim.kill()
    node.wait_for("member_blacklisted", member=scenario.address_of("db-2"))
    for line in ("state 7", "tags rack=r7", f"block {scenario.address_of('blocked')}"):
        node.ask(line)
    if scenario.has_check_state:
        node.wait_for("fallback_abandoned")
    history = []
    if scenario.has_health:
        node.wait_for("people_told")
        node.ask("drain new disk")
        history = node.read_history()
    assert (node.stop(), peer.stop()) == (0, 0)
    return {"stopped_at": round(time.time(), 3), "history": history}


def _record(version: str, source: Path) -> None:
    """Set the namespaces up, run the release in them, and copy its files into the project."""
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", _SANDBOX], check=True)
    socket.sethostname("example")
    for path, text in (("/etc/machine-id", "1" * 32), ("/proc/sys/kernel/random/boot_id", BOOT_ID)):
        stand_in = _SANDBOX / Path(path).name
        stand_in.write_text(f"{text}\n")
        subprocess.run(["mount", "--bind", stand_in, path], check=True)
    shutil.copytree(source, _SANDBOX / "gossipd")
    home = _SANDBOX / "home"
    home.mkdir(mode=0o700)
    os.environ |= {"XDG_RUNTIME_DIR": str(home), "XDG_STATE_HOME": str(home)}
    scenario = Scenario(version)
    with starting(home) as spawn:
        _run_with_collector(scenario, spawn, home)
        facts = _run_without_collector(scenario, spawn, home)
    target = RECORDINGS / version
    for name in ("web-1", "db-1"):
        shutil.copytree(home / name, target / name)
    (target / "facts.json").write_text(json.dumps(facts, indent=1) + "\n")
    for path in filter(Path.is_file, target.rglob("*")):
        for private in (str(ROOT), sys.prefix, str(source), tempfile.gettempdir()):
            assert private.encode() not in path.read_bytes(), f"{path} contains {private}"


def main() -> None:
    match sys.argv[1:]:
        case [version, source]:
            # With the last process of its PID namespace, the hook that still sleeps ends too.
            namespaces = ["--map-root-user", "--net", "--uts", "--mount-proc", "--pid", "--kill-child"]
            inside = ["-m", "tests.compat.record_data", _INSIDE, version, os.path.abspath(source)]
            os.execvp("unshare", ["unshare", *namespaces, sys.executable, *inside])
        case [flag, version, source] if flag == _INSIDE:
            _record(version, Path(source))
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main()
