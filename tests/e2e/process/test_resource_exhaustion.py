"""A cluster runs out of file descriptors, threads, DNS and disk space in turn, and recovers without a
restart.
"""

import json
import re
import resource
import sys
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from pathlib import Path

import pytest

from gossip.common.control.client import ControlClient
from gossip.common.control.sockets import connect
from tests.support.polling import wait_until
from tests.support.processes import (
    HOST,
    LONG_TIMEOUTS,
    ROOT,
    RUNTIME,
    HeadlessNode,
    ImportLoggingNode,
    Spawn,
    free_ports,
    settings,
    starting,
)
from tests.support.tls import write_tls_files

pytestmark = pytest.mark.skipif(not hasattr(resource, "prlimit"), reason="needs Linux's prlimit")
HOOK = '#!/bin/sh\ncat >>"ran.$GOSSIPD_SELF_NAME"\n'


class ExhaustibleNode(HeadlessNode):
    """A node whose resources can be taken away, with a control connection opened beforehand."""

    program = (sys.executable, str(ROOT / "tests" / "support" / "exhausted_node.py"))

    def __init__(self, home: Path, port: int, seed: int) -> None:
        self.number, self.http = port - seed, port + 10
        tls = {f"tls__{name}": home / f"{name}.pem" for name in ("cert", "key", "ca")}
        own = settings(
            node__name=f"n{self.number}",
            node__data_dir=home / "data",
            http__listen=f":{self.http}",
            hooks__run=json.dumps([f"user={home / 'hook'}"]),
            hooks__accept_from=HOST,
            tls__mode="require",
            **tls,
        )
        super().__init__(home, port, "--join", f"seed.test:{seed}", *own, *LONG_TIMEOUTS)
        self.wait_event("control_opened")
        self.link = ControlClient(connect(Path(RUNTIME.name) / "gossipd" / f"{HOST}_{port}.sock"))

    def kill(self) -> None:
        super().kill()
        self.link.close()

    def run(self, line: str) -> str:
        return "".join(self.link.request(do="run", line=line)["lines"])

    def states(self) -> dict[str, int]:
        rows = json.loads(self.run("members --json"))
        return {row["name"]: row["state"] for row in rows if row["status"] == "ok"}

    def page(self, path: str) -> str:
        with suppress(OSError):  # also one of a slow answer
            return urllib.request.urlopen(f"http://{HOST}:{self.http}{path}", timeout=5).read().decode()
        return ""

    def failing_sinks(self) -> object:
        return json.loads(self.run("status --json"))["failing_sinks"]

    def dropped(self) -> float:
        found = re.search(r"^gossipd_log_lines_dropped_total (\S+)", self.page("/metrics"), re.MULTILINE)
        return float(found[1]) if found else 0.0

    def comes_to(self, is_so: Callable[[ExhaustibleNode], object]) -> None:
        wait_until(
            lambda: bool(is_so(self)), lambda: f"n{self.number}: {self.states()}\n{self.log()[-2000:]}"
        )

    def has_run(self, event: str) -> bool:
        ran = self.home / f"ran.n{self.number}"
        return ran.exists() and event in ran.read_text()

    def is_saved(self, state: int) -> bool:
        saved = self.home / "data" / f"{HOST}_{self.port}.json"
        return saved.exists() and f'"value":"{state}"' in saved.read_text()


class ThreeNodes:
    """Three nodes that know one another by certificates for a name."""

    def __init__(self, start: Spawn, home: Path) -> None:
        write_tls_files(home, "seed.test")
        (home / "hook").write_text(HOOK)
        (home / "hook").chmod(0o755)
        seed = free_ports(13)[0]
        self.home = home
        self.nodes: list[ExhaustibleNode] = [
            start(ExhaustibleNode, seed + number, seed) for number in range(3)
        ]

    def works(self, state: int) -> None:
        """Check that each node's new state spreads and is saved, and that its hook runs on an event."""
        for node in self.nodes:
            node.run(f"state {state}")
        self.nodes[0].run(f"event deploy works-{state}")
        everyone = {f"n{number}": state for number in range(3)}
        for node in self.nodes:
            node.comes_to(lambda node: node.states() == everyone)
            node.comes_to(lambda node: node.has_run(f"works-{state}") and node.is_saved(state))
            assert node.page("/healthz") == "ok\n"

    def lacks(
        self, shortage: AbstractContextManager[None], is_felt: Callable[[ExhaustibleNode], object]
    ) -> None:
        """Keep the cluster working without a resource until each node has noticed."""
        with shortage:
            for node in self.nodes:
                node.run("state 0")
            self.nodes[0].run("event deploy now")
            for node in self.nodes:
                node.comes_to(is_felt)

    @contextmanager
    def limited(self, kind: int, most: int) -> Iterator[None]:
        """Exhaust a resource by lowering its system limit."""
        pids = [node.popen.pid for node in self.nodes]
        before = {pid: resource.prlimit(pid, kind) for pid in pids}
        for pid, (_, hard) in before.items():
            resource.prlimit(pid, kind, (most, hard))
        yield
        for pid, limits in before.items():
            resource.prlimit(pid, kind, limits)

    @contextmanager
    def without(self, what: str) -> Iterator[None]:
        """Make a resource unavailable through the marker file that `exhausted_node.py` checks."""
        (self.home / what).touch()
        yield
        (self.home / what).unlink()

    def asked(self, what: str) -> Callable[[ExhaustibleNode], object]:
        """Return whether a node has tried to use the unavailable resource."""
        return lambda node: (self.home / what).read_text().count(f"{node.popen.pid}\n") >= 3


def test_cluster_recovers_after_each_kind_of_exhaustion(tmp_path: Path) -> None:
    with starting(tmp_path) as start:
        cluster = ThreeNodes(start, tmp_path)
        cluster.works(1)
        cluster.lacks(
            cluster.limited(resource.RLIMIT_NOFILE, 3), lambda node: bool(node.events("shortage_began"))
        )
        cluster.works(2)
        cluster.lacks(cluster.without("threads"), cluster.asked("threads"))
        cluster.works(3)
        deaths = [len(node.events("member_blacklisted")) for node in cluster.nodes]
        cluster.lacks(cluster.without("name server"), cluster.asked("name server"))
        assert [len(node.events("member_blacklisted")) for node in cluster.nodes] == deaths
        with cluster.without("name server"):  # as after a power cut
            assert cluster.nodes[2].stop() == 0
            cluster.nodes[2] = start(ExhaustibleNode, cluster.nodes[2].port, cluster.nodes[0].port)
            cluster.nodes[2].comes_to(cluster.asked("name server"))
            assert not cluster.nodes[2].events("member_suspected")
        cluster.works(4)
        cluster.lacks(cluster.limited(resource.RLIMIT_FSIZE, 0), lambda node: node.failing_sinks())
        cluster.works(5)
        for node in cluster.nodes:
            assert node.dropped() == 0
            assert not node.events("greenlet_crashed") + node.events("hub_error")
            assert node.stop() == 0


def test_a_running_node_imports_nothing_more(tmp_path: Path) -> None:
    """An upgrade may have replaced the files meanwhile, or no descriptor may be free."""
    (tmp_path / "hook").write_text("#!/bin/sh\n")
    (tmp_path / "hook").chmod(0o755)
    port, http = free_ports(2)
    own = settings(http__listen=f":{http}", hooks__run=json.dumps([f"user={tmp_path / 'hook'}"]))
    with starting(tmp_path) as start:
        node = start(ImportLoggingNode, port, *own, "--set", f"node.data_dir={tmp_path / 'data'}")
        node.wait_event("control_opened")
        at_start = node.imported()
        with closing(ControlClient(connect(Path(RUNTIME.name) / "gossipd" / f"{HOST}_{port}.sock"))) as link:
            for line in ("set node.name Köln", "event deploy", "reload", "members", f"join localhost:{port}"):
                link.request(do="run", line=line)
        for path in ("", "metrics", "members", "page/live.js"):
            asked = urllib.request.Request(f"http://{HOST}:{http}/{path}", headers={"Accept": "text/html"})
            assert urllib.request.urlopen(asked).status == 200
        node.wait_event("hook_finished")
        assert node.stop() == 0
        assert "gossip.features.web.site" in at_start
        later = {name for name in node.imported()[len(at_start) :] if name.startswith("gossip")}
        assert later == set()
