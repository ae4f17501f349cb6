"""What `gossipd` runs first on another machine: this text alone, with Python 3.11 or later.

It says what the machine has. For `roll` and `secret --replace`, it passes questions on to the node there, or
brings it another secret. For `install`, it takes a program as a tar archive, if the machine lacks that, and
runs it. Each answer is a line that begins with HELLO; the others are for people.
"""

from __future__ import annotations

import errno
import importlib.machinery
import json
import os
import re
import shutil
import socket
import subprocess
import sys
import tarfile
import tempfile
import tomllib
from contextlib import suppress
from glob import glob
from hashlib import sha256
from typing import Any, BinaryIO

COPY_DIR, PACKAGE_DIR_GLOB = "/opt/gossipd/lib", "/usr/lib/gossipd/lib/python3*/site-packages"
SETTINGS_FILE, SECRET_FILE = "/etc/gossipd/gossipd.toml", "/etc/gossipd/cluster.secret"
CONTROL_SOCKET = "/run/gossipd/control.sock"
CREDENTIALS_DIR = "/run/credentials/"  # what systemd has copied there at the start of a service
SECRET_PREFIX, PEM_BEGIN = "gossipd-secret-", "-----BEGIN CERTIFICATE-----"
TRANSITION_COMMENT = "# until all members have the secret"  # after `tls.mode`
BOOT_ID_FILE = "/proc/sys/kernel/random/boot_id"
REPLY_TIMEOUT_S = 60.0  # a node may make slow checks meanwhile
STAGING_DIRS = (
    "/var/tmp",
    "/opt",
    "/usr/local",
    "/var/lib",
    "/root",
    "/tmp",
)  # where programs may be, for a while
REPLY_PREFIX = "gossipd-machine "
REPORT_VARIABLE = "GOSSIPD_REPORTS"  # a variable: with it, `gossipd install` says in such a line how it ended
SHUTDOWN_PROPERTY = "PreparingForShutdown"
# Everybody on the machine can read a command line, and the arguments may have keys, such as a chat's.
LAUNCHER = """import json, runpy, sys
program, *sys.argv = json.load(sys.stdin)
sys.path.insert(0, program)
runpy.run_path(sys.argv[0], run_name="__main__")"""


def send_reply(what: dict[str, Any]) -> None:
    print(REPLY_PREFIX + json.dumps(what), flush=True)


def read_or_empty(path: str) -> str:
    try:
        with open(path, encoding="utf-8") as file:
            return file.read()
    except (OSError, ValueError):
        return ""


def command_output(*command: str) -> str:
    """Return what a program prints, or nothing if it fails."""
    try:
        return subprocess.check_output(command, stderr=subprocess.DEVNULL, text=True)
    except (OSError, subprocess.CalledProcessError):
        return ""


def choose_staging_dir() -> str:
    """Return a folder in which programs may run, and with more room than others of this kind."""
    found = {}
    for folder in STAGING_DIRS:
        with suppress(OSError):
            here = os.statvfs(folder)
            if not here.f_flag & (os.ST_RDONLY | getattr(os, "ST_NOEXEC", 0)) and os.access(folder, os.W_OK):
                found[folder] = here.f_bavail * here.f_frsize
    if not found:
        sys.exit(
            f"gossipd: programs can run in none of {', '.join(STAGING_DIRS)}: they are read-only, or noexec"
        )
    return max(found, key=lambda folder: found[folder])


def reachable_ip(connection: str) -> str:
    """Return the IP where ssh reached this machine; through a tunnel, that from which it calls others."""
    ip = (connection.split() + [""] * 3)[2]
    if ip.startswith("127.") or ip == "::1":
        with suppress(OSError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
            sock.connect(("192.0.2.1", 9))  # nobody's; nothing is sent
            return str(sock.getsockname()[0])
    return ip


def gather_facts(connection: str, space: str) -> dict[str, Any]:
    """Return what this machine has; `connection` is ssh's own description of how it was reached."""
    text, settings = read_or_empty(SETTINGS_FILE), dict[str, Any]()
    with suppress(ValueError):
        settings = tomllib.loads(text)
    node, tls = settings.get("node", {}), settings.get("tls", {})
    is_open = TRANSITION_COMMENT in text or not (tls.get("secret") or tls.get("mode", "off") != "off")
    return {
        "suffix": importlib.machinery.EXTENSION_SUFFIXES[0],
        "libc": os.confstr("CS_GNU_LIBC_VERSION") if "CS_GNU_LIBC_VERSION" in os.confstr_names else "",
        "ip": reachable_ip(connection),
        "known_as": node.get("advertise") or node.get("listen") or "",
        "programs": {
            folder: read_or_empty(f"{folder}/gossipd.version")
            for folder in (COPY_DIR, *glob(PACKAGE_DIR_GLOB))
        },
        "package": command_output("dpkg-query", "--show", "--showformat=${Version}", "gossipd"),
        "runs": os.path.exists(CONTROL_SOCKET),
        "is_open": is_open and os.path.exists(CONTROL_SOCKET),
        "boot_id": read_or_empty(BOOT_ID_FILE),
        "free": min(shutil.disk_usage(folder).free for folder in (space, "/opt") if os.path.isdir(folder)),
    }


def is_shutting_down() -> bool:
    """Return whether the machine is about to stop or to boot again."""
    login = "org.freedesktop.login1"
    waits = command_output(
        "busctl", "get-property", login, "/org/freedesktop/login1", f"{login}.Manager", SHUTDOWN_PROPERTY
    )
    state = command_output("systemctl", "show", "--property=SystemState", "--value")
    return "stopping" in state or "true" in waits or os.path.exists("/run/systemd/shutdown/scheduled")


def control_sockets() -> list[str]:
    """Return the control sockets to try on this host, the service's first."""
    if only := os.environ.get("GOSSIPD_SOCKET_DIR"):
        return glob(f"{only}/*.sock")
    return [CONTROL_SOCKET, *glob(f"{os.environ.get('XDG_RUNTIME_DIR', '')}/gossipd/*.sock")]


def forward_request(node: str, request: dict[str, Any]) -> dict[str, Any]:
    """Pass a request on to the node here that has this address, or to any, and return its answer."""
    problem = "no node answers there"
    for path in control_sockets():
        with suppress(OSError, ValueError, KeyError), socket.socket(socket.AF_UNIX) as sock:
            sock.settimeout(REPLY_TIMEOUT_S)
            sock.connect(path)
            lines = sock.makefile("rw", encoding="utf-8")
            found = json.loads(lines.readline())["node"]
            if node in ("", found):
                print(json.dumps({"id": 1, **request}), file=lines, flush=True)
                return {"leaves": is_shutting_down(), **json.loads(lines.readline())}
            problem = f"another node is there: {found}"
    state = command_output("systemctl", "show", "--property=ActiveState", "--value", "gossipd").strip()
    return {"problem": problem, "state": state}


def replace_file(path: str, text: str) -> None:
    """Write a file anew, whole or not at all, for the same users as before."""
    before = os.stat(path)
    with tempfile.TemporaryDirectory(prefix=".gossipd-", dir=os.path.dirname(path)) as private:
        with open(f"{private}/new", "w", encoding="utf-8") as file:
            file.write(text)
            os.fchown(file.fileno(), before.st_uid, before.st_gid)
            os.fchmod(file.fileno(), before.st_mode & 0o777)
            file.flush()
            os.fsync(file.fileno())
        os.replace(f"{private}/new", path)


def find_secret_file() -> str:
    """Return where the node here has its secret or, if none runs, where its service would."""
    answer = forward_request("", {"do": "run", "line": "set tls.secret --json"})
    found = [*json.loads(answer["lines"][0])[0]["value"]] if answer.get("ok") else []
    named = tomllib.loads(read_or_empty(SETTINGS_FILE)).get("tls", {}).get("secret") or []
    found += [named] if isinstance(named, str) else named
    own = [path for path in found if not path.startswith(CREDENTIALS_DIR)]
    return os.path.realpath(
        os.path.join(os.path.dirname(SETTINGS_FILE), os.path.expanduser([*own, SECRET_FILE][0]))
    )


def hash_secret(text: str) -> str:
    """Return a hash of a secret or a pass, without its comments."""
    lines = [line for line in map(str.strip, text.splitlines()) if line and line[0] != "#"]
    return sha256("\n".join(lines).encode()).hexdigest()


def update_secret(new_secret: str, over: str) -> dict[str, Any]:
    """Replace the secret here, unless the new text is empty; return what there is then.

    `over` is the hash of what it may replace: somebody else may have done it. No key leaves the machine: a
    secret is told by a hash, with its number, and a pass without its key.
    """
    try:
        path = find_secret_file()
    except ValueError:
        return {"problem": f"{SETTINGS_FILE} can't be read"}
    try:
        with open(path, "rb") as file:
            is_wide = file.read(2) in (b"\xff\xfe", b"\xfe\xff")  # UTF-16, as PowerShell's `>` writes it
        with open(path, encoding="utf-16" if is_wide else "utf-8-sig") as file:
            text = file.read()
        if new_secret and hash_secret(text) != hash_secret(new_secret):
            if hash_secret(text) != over:
                return {"problem": "somebody else is replacing its secret, too", "is_changed": True}
            replace_file(path, new_secret)
            text = new_secret
    except FileNotFoundError:
        return {"problem": f"{path} is missing; `gossipd install --secret` closes a node"}
    except OSError as error:
        return {"problem": f"{path}: {error.strerror}"}
    except ValueError:
        return {"problem": f"{path} is no secret"}
    lines = re.findall(rf"^\s*({SECRET_PREFIX}\S+)", text, re.M)
    return {
        "secrets": {hash_secret(line): int(line.split("-")[2]) for line in lines},
        "certificates": re.findall(f"{PEM_BEGIN}.*?{PEM_BEGIN.replace('BEGIN', 'END')}", text, re.S),
        "hash": hash_secret(text),
    }


def serve_requests(source: BinaryIO) -> dict[str, Any]:
    """Do what is asked of the node here, or of its secret; return the first line that is something else."""
    while True:
        order: dict[str, Any] = json.loads(source.readline() or "{}")  # nothing: the other side has given up
        if "node" in order:
            send_reply(forward_request(order["node"], order["request"]))
        elif "new_secret" in order:
            send_reply(update_secret(order["new_secret"], order["over"]))
        else:
            return order


def receive_program(source: BinaryIO, private: str, size: int, is_package: bool) -> None:
    """Take a program: a Debian package as it is, or an archive, which is unpacked."""
    path = f"{private}/gossipd.deb"
    with open(path, "wb") as file:
        while size and (data := source.read(min(size, 1 << 16))):
            size -= file.write(data)
    if not is_package:
        with tarfile.open(path) as archive:
            archive.extraction_filter = getattr(tarfile, "data_filter", lambda member, path: member)
            archive.extractall(f"{private}/lib")
        os.unlink(path)


def install_package(package: str) -> str:
    """Install a Debian package without an index, and return the folder of its program, or why it failed."""
    command = ["apt-get", "install", "--yes", "--quiet", "--allow-downgrades", package]
    # Another one may be at work, as on each new machine. In the usual folder for downloads, none would wait.
    command += ["-o", "DPkg::Lock::Timeout=600", "-o", f"Dir::Cache::Archives={os.path.dirname(package)}/"]
    environment = {**os.environ, "DEBIAN_FRONTEND": "noninteractive", "LC_ALL": "C"}
    if shutil.which(command[0]) is None:
        sys.exit("gossipd: there is no apt-get for a Debian package; leave out --package")
    said = []
    apt = subprocess.Popen(
        command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, env=environment
    )
    for data in apt.stdout or ():
        said.append(data.decode(errors="replace").strip())
        if "lock" in said[-1]:
            print("waits for another apt", flush=True)
    if apt.wait():
        why = [line for line in said if " Depends: " in line] or [line for line in said if line[:2] == "E:"]
        sys.exit(f"gossipd: the Debian package can't be installed: {[*why, *said][0]}")
    return glob(PACKAGE_DIR_GLOB)[0]


def run_gossipd(private: str, brought: dict[str, Any]) -> int:
    """Take a program and its arguments from standard input, run it, and return its exit status."""
    source = sys.stdin.buffer
    if brought.get("size"):
        receive_program(source, private, brought["size"], brought["is_package"])
    wanted = json.loads(source.readline() or "{}")
    if not wanted:
        return 1
    if wanted["secret"]:
        with open(f"{private}/secret", "w", encoding="utf-8") as file:  # the folder is for this user only
            file.write(wanted["secret"])
        wanted["args"] += ["--secret", f"{private}/secret"]
    program = brought["program"] or f"{private}/lib"
    if brought["is_package"]:
        program = install_package(f"{private}/gossipd.deb")
    told = json.dumps([program, f"{program}/gossipd.py", *wanted["args"]]).encode()
    send_reply({"has_begun": True})  # older versions don't say whether they have changed anything
    os.environ[REPORT_VARIABLE] = "yes"
    command = [sys.executable, "-I", "-c", LAUNCHER]
    return subprocess.run(command, input=told, stderr=subprocess.STDOUT).returncode


if __name__ == "__main__":
    place = choose_staging_dir()
    send_reply(gather_facts(sys.argv[1], place))
    program = serve_requests(sys.stdin.buffer)
    try:
        with tempfile.TemporaryDirectory(prefix="gossipd-", dir=place) as folder:
            sys.exit(run_gossipd(folder, program) if program else 1)
    except OSError as problem:
        sys.exit(f"gossipd: {'the disk is full' if problem.errno == errno.ENOSPC else problem}")
