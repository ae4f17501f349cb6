"""Start real nodes for the tools: of this checkout, of a release, or of Serf.

A single node with a large synthetic table comes from the load tester's `spawn_node` instead.
"""

import os
import subprocess
import sys
import tarfile
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final

from gossip.client.subprocesses import GOSSIPD_SCRIPT, gossipd_command
from gossip.lab.load.target import HOST, process_group

# The latest release, with which the benchmarks and the compatibility tests compare this checkout.
BASELINE_VERSION: Final = "0.18.0"
BASELINE_COMMIT: Final = "6f8c3809"
_ARCHIVES: Final = GOSSIPD_SCRIPT.parent / "tests/compat/released"


def launch(command: Sequence[str], **options: Any) -> subprocess.Popen[bytes]:
    """Start a program that Ctrl-C does not reach, and that is killed when this process ends.

    `options` are those of Popen, but `stdout` and `stderr` may also be paths, and `stdin` defaults to empty.
    """
    options.setdefault("stdin", subprocess.DEVNULL)
    with ExitStack() as files:
        for stream in ("stdout", "stderr"):
            if isinstance(options.get(stream), Path):
                options[stream] = files.enter_context(options[stream].open("wb"))
        return subprocess.Popen(command, process_group=process_group().pid, **options)


def node_command(
    address: str,
    seed: str = "",
    control: Path | str = "",
    options: Sequence[str] = (),
    *,
    shell: bool = False,
    program: Path = GOSSIPD_SCRIPT,
) -> list[str]:
    """Return the command line of a gossipd node. `control` is the path of its control socket, if any."""
    arguments = ["--config", os.devnull, "--listen", address, "--set", f"control.socket={control}"]
    if seed:
        arguments += ["--join", seed]
    if not shell:
        arguments.append("--no-shell")
    return gossipd_command(*arguments, *options, program=program)


def serf_command(address: str, seed: str, rpc_address: str) -> list[str]:
    """Return the command line of a Serf agent that is named after its address."""
    join = (f"-retry-join={seed}", "-retry-interval=1s")
    return ["serf", "agent", f"-node={address}", f"-bind={address}", f"-rpc-addr={rpc_address}", *join]


def write_credentials(directory: Path) -> dict[str, Sequence[str]]:
    """Create a cluster secret and a pass for this host. Return a node's options for each, and for neither."""

    def write(name: str, *arguments: str) -> str:
        path = directory / name
        path.touch(mode=0o600)
        path.write_bytes(subprocess.run(gossipd_command(*arguments), check=True, capture_output=True).stdout)
        return str(path)

    secret = write("cluster.secret", "secret")
    host_pass = write("host.pass", "pass", HOST, "--secret", secret)
    return {"plaintext": (), "secret": ("--secret", secret), "passes": ("--secret", host_pass)}


def unpack_release(commit: str, directory: Path) -> None:
    """Write the files of the release with this commit into `directory`."""
    with tarfile.open(_ARCHIVES / f"gossipd-{commit}.tar.xz") as archive:
        for member in archive:
            if member.isfile() and (content := archive.extractfile(member)) is not None:
                path = directory / member.name
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_bytes(content.read())


def unpack_baseline(parent: Path) -> Path:
    """Unpack the baseline into a directory below `parent`, and return the path of its script.

    Both versions are compiled to bytecode, which would otherwise count as CPU time of the first start.
    """
    directory = parent / BASELINE_VERSION
    unpack_release(BASELINE_COMMIT, directory)
    packages = (directory / "gossip", GOSSIPD_SCRIPT.parent / "gossip")
    subprocess.run((sys.executable, "-m", "compileall", "-q", *packages), check=True, capture_output=True)
    return directory / "gossipd.py"
