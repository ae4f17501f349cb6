"""Run the pods of config/kubernetes.yaml as unprivileged processes, each with an IP and a read-only root.

A private name server resolves the service's name as a real cluster's does: late, and with stale addresses for
a while. Images, volumes and scheduling are not imitated.
"""

import json
import re
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import yaml

from gossip.common.config.secret_file import format_secrets, generate_secret
from tests.support.hosts.network import Host, HostNetwork, create_network
from tests.support.processes import ROOT, environment

FILE = ROOT / "config" / "kubernetes.yaml"
DOMAIN = "default.svc.cluster.local"
USER = 10001
_NAME_SERVER = Path(__file__).with_name("name_server.py")
# Only the volume can be written, and nothing is root: not in here, and not outside.
_CONFINE = """
mount --bind "$1" "$1" && mount --bind "$1/resolv.conf" /etc/resolv.conf && mount -t tmpfs tmpfs /dev/shm
for mounted in / /tmp /var/tmp; do
    ! mountpoint -q $mounted || mount -o remount,bind,ro $mounted || exit
done
cd "$2" && shift 2
exec unshare --user --map-user=$USER_ID --map-group=$USER_ID setpriv --pdeathsig KILL --no-new-privs "$@"
"""


def documents() -> dict[str, Any]:
    """Return what the file has, by kind."""
    return {each["kind"]: each for each in yaml.safe_load_all(FILE.read_text())}


def container() -> dict[str, Any]:
    """Return the only container of a pod."""
    (found,) = documents()["StatefulSet"]["spec"]["template"]["spec"]["containers"]
    return dict(found)


class Pod:
    """One run of a pod. Its replacement gets a new address and the same volume."""

    def __init__(self, cluster: Pods, name: str, host: Host) -> None:
        self.name, self.host = name, host
        self._cluster = cluster
        self._container = container()
        self.volume = cluster.lan.home / name
        self.volume.mkdir(exist_ok=True)
        self.log = self.volume / "log"
        names = f"nameserver {cluster.server.ip}\nsearch {DOMAIN} svc.cluster.local cluster.local\n"
        (self.volume / "resolv.conf").write_text(f"{names}options ndots:5\n")
        confined = ("sh", "-c", _CONFINE, "sh", str(self.volume), str(ROOT))
        env = environment(self.volume) | {
            "USER_ID": str(USER),
            "XDG_RUNTIME_DIR": "",
            "GOSSIPD_SOCKET_DIR": "",
        }
        with self.log.open("ab") as log:
            host.node = self.process = subprocess.Popen(
                [*cluster.inside(host), *confined, *self._command()],
                env=env,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    @property
    def address(self) -> str:
        return self.host.address

    def _command(self) -> Sequence[str]:
        (entry,) = re.findall(r"^ENTRYPOINT (.*)$", (ROOT / "Dockerfile").read_text(), re.MULTILINE)
        words = [*json.loads(entry), *self._container["args"]]
        here = {"$(POD)": self.name, "/data": str(self.volume), "/etc/gossipd": str(self._cluster.lan.home)}
        for there, place in here.items():
            words = [word.replace(there, place) for word in words]
        return [sys.executable, *words[1:]]

    def probe(self, kind: str) -> str:
        """Ask as the kubelet does, from another host."""
        port = next(port["containerPort"] for port in self._container["ports"] if port["name"] == "http")
        path = self._container[kind]["httpGet"]["path"]
        return self._cluster.server.fetch(f"http://{self.host.ip}:{port}{path}", within_s=3).strip()

    def members(self) -> Mapping[str, str]:
        """Return the status of all that this node knows, by address."""
        said = self._cluster.server.fetch(f"http://{self.host.ip}:5101/members", within_s=3)
        return {row["address"]: row["status"] for row in json.loads(said or "[]")}


class Pods:
    """An imitated Kubernetes cluster with a name server. Its first host is not a pod."""

    def __init__(self, lan: HostNetwork) -> None:
        self.lan = lan
        (self.server,) = lan.add(1)
        self._names = lan.home / "names"
        self._names.touch()
        (lan.home / "cluster.secret").write_text(format_secrets([generate_secret()]))
        program = ("setpriv", "--pdeathsig", "KILL", sys.executable, str(_NAME_SERVER))
        command = (*self.inside(self.server), *program, self.server.ip, str(self._names))
        self.server.node = subprocess.Popen(command, stdout=subprocess.PIPE)
        assert self.server.node.stdout is not None
        with self.server.node.stdout as said:
            assert said.readline() == b"listens\n"

    def inside(self, host: Host) -> Sequence[str]:
        """Return what runs a program on a host, put before it."""
        return (*self.lan.inside, "ip", "netns", "exec", f"h{host.number}")

    def start(self, *names: str) -> list[Pod]:
        """Start pods on new addresses."""
        return [Pod(self, name, host) for name, host in zip(names, self.lan.add(len(names)), strict=True)]

    def publish(self, *pods: Pod) -> None:
        """Let the service's name lead to these pods."""
        self._names.write_text("".join(f"gossipd.{DOMAIN} {pod.host.ip}\n" for pod in pods))


@contextmanager
def pods() -> Iterator[Pods]:
    """Make a cluster without pods; all of it ends with the block."""
    with create_network() as lan:
        yield Pods(lan)
