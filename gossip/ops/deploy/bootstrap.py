"""The bootstrap script, which `BootstrapSession` runs as root on the target host.

The source of this file is sent over ssh and executed on its own, so it may use only the standard library of
Python 3.11. It reads JSON lines from standard input. Each reply is a line of JSON after `REPLY_PREFIX`; any
other output is for the user.

1. The script sends the host's facts (see `HostFacts`).
2. It serves any number of requests, for `roll`, `inventory` and `secret --rotate`; see `serve_requests`.
3. For `install` and `uninstall`, `{"program", "size", "is_package"}` names a copy of gossipd on the host, or
   announces `size` bytes of a tar archive or Debian package. `{"args", "secret", "listing"}` then runs it.

A Debian package may contain another release of gossipd, so its arguments, `REPORT_VARIABLE` and
`REPLY_PREFIX` must stay compatible across releases.
"""

import errno
import fcntl
import importlib.machinery
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tarfile
import tempfile
import tomllib
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from glob import glob
from hashlib import sha256
from typing import Any, BinaryIO

COPY_DIR = "/opt/gossipd/lib"
PACKAGE_DIR = "/usr/lib/gossipd"
PACKAGED_SCRIPT = f"{PACKAGE_DIR}/lib/python3*/site-packages/gossipd.py"  # an older directory may remain
SETTINGS_FILE = "/etc/gossipd/gossipd.toml"
SECRET_FILE = "/etc/gossipd/cluster.secret"
CONTROL_SOCKET = "/run/gossipd/control.sock"
PENDING_CHANGES_FILE = "/run/gossipd-install"
WATCHED_CHECKS_FILE = "/var/lib/gossipd/install-checks"
CREDENTIALS_DIR = "/run/credentials/"  # systemd's copies, made when a service starts
SECRET_PREFIX = "gossipd-secret-"
PASS_PREFIX = "-----BEGIN "
TRANSITION_COMMENT = "# until all members have the secret"  # marks a temporary `tls.mode`
BOOT_ID_FILE = "/proc/sys/kernel/random/boot_id"
SERVICE_LOCK_FILE = "/run/gossipd-roll"  # not beside the socket, whose directory a restart removes
LOCK_LEASE_S = 120  # without a message for this long, the session ends and releases its lock
LOCK_RECORD_BYTES = 1024
REPLY_TIMEOUT_S = 60.0  # a request may run slow health checks
STAGING_DIRS = (
    "/var/tmp",
    "/opt",
    "/usr/local",
    "/var/lib",
    "/root",
    "/tmp",
)  # for the uploaded program
REPLY_PREFIX = "gossipd-machine "
REPORT_VARIABLE = "GOSSIPD_REPORTS"  # if set, `gossipd install` reports its outcome in a reply line
# Has `HostSpec.listing` as JSON. It is not an option, because a package of another release would refuse that.
LISTING_VARIABLE = "GOSSIPD_LISTING"
SHUTDOWN_PROPERTY = "PreparingForShutdown"
# Arguments are passed on stdin: they may contain tokens, and every local user can read a command line.
LAUNCHER = """import json, runpy, sys
program, *sys.argv = json.load(sys.stdin)
sys.path.insert(0, program)
runpy.run_path(sys.argv[0], run_name="__main__")"""


def send_reply(reply: dict[str, Any]) -> None:
    """Write one protocol reply to standard output."""
    print(REPLY_PREFIX + json.dumps(reply), flush=True)


def read_or_empty(path: str) -> str:
    """Return the text of a file, or "" if it cannot be read as UTF-8."""
    try:
        with open(path, encoding="utf-8-sig") as file:
            return file.read()
    except (OSError, ValueError):
        return ""


def command_output(*command: str) -> str:
    """Run a command and return its standard output, or "" if it is missing or fails."""
    try:
        return subprocess.check_output(command, stderr=subprocess.DEVNULL, text=True)
    except (OSError, subprocess.CalledProcessError):
        return ""


def choose_staging_dir() -> str:
    """Return the usable directory in `STAGING_DIRS` with the most free space. Exits if there is none."""
    free_bytes = {}
    for directory in STAGING_DIRS:
        with suppress(OSError):
            stats = os.statvfs(directory)
            if not stats.f_flag & (os.ST_RDONLY | getattr(os, "ST_NOEXEC", 0)) and os.access(
                directory, os.W_OK
            ):
                free_bytes[directory] = stats.f_bavail * stats.f_frsize
    if not free_bytes:
        sys.exit(f"gossipd: cannot run programs in {', '.join(STAGING_DIRS)}: all are read-only or noexec")
    return max(free_bytes, key=lambda directory: free_bytes[directory])


def reachable_ip(connection: str) -> str:
    """Return the server IP from `connection`, the value of `$SSH_CONNECTION`, or "" if it has none.

    A loopback address means that ssh came through a tunnel. The source IP of the host's default route is
    returned then, if there is one.
    """
    ip = (connection.split() + [""] * 3)[2]
    if ip.startswith("127.") or ip == "::1":
        with suppress(OSError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
            sock.connect(("192.0.2.1", 9))  # a documentation address; only selects a route and sends nothing
            return str(sock.getsockname()[0])
    return ip


def glibc_version() -> str:
    """Return a text such as "glibc 2.36", or "" for any other C library."""
    try:
        return os.confstr("CS_GNU_LIBC_VERSION") or ""
    except (OSError, ValueError):  # musl defines the name, but rejects it with EINVAL
        return ""


def resolve_names(names: list[str]) -> dict[str, list[str]]:
    """Return the IP addresses of each host name. A name that does not resolve has none."""

    def resolve(name: str) -> list[str]:
        try:
            return [str(found[4][0]) for found in socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)]
        except (OSError, ValueError):
            return []

    with ThreadPoolExecutor(16) as pool:
        return dict(zip(names, pool.map(resolve, names), strict=True))


def gather_facts(connection: str, staging_dir: str) -> dict[str, Any]:
    """Describe this host as the JSON form of `HostFacts`. `connection` is the value of `$SSH_CONNECTION`."""
    text = read_or_empty(SETTINGS_FILE)
    settings = dict[str, Any]()
    with suppress(ValueError):
        settings = tomllib.loads(text)
    node = settings.get("node", {})
    tls = settings.get("tls", {})
    mode = tls.get("mode", "require" if tls.get("cert") else "off")
    is_unsecured = TRANSITION_COMMENT in text or (mode == "off" and not tls.get("secret"))
    return {
        "suffix": importlib.machinery.EXTENSION_SUFFIXES[0],
        "libc": glibc_version(),
        "python": sys.executable,
        "ip": reachable_ip(connection),
        "known_as": node.get("advertise") or node.get("listen") or "",
        "programs": {
            directory: read_or_empty(f"{directory}/gossipd.version")
            for directory in (COPY_DIR, *map(os.path.dirname, glob(PACKAGED_SCRIPT)))
        },
        "package": command_output("dpkg-query", "--show", "--showformat=${Version}", "gossipd"),
        "runs": os.path.exists(CONTROL_SOCKET),
        "is_open": is_unsecured and os.path.exists(CONTROL_SOCKET),
        "is_unfinished": os.path.exists(WATCHED_CHECKS_FILE)
        or (os.path.exists(PENDING_CHANGES_FILE) and os.path.exists(CONTROL_SOCKET)),
        "boot_id": read_or_empty(BOOT_ID_FILE),
        "free": min(
            shutil.disk_usage(directory).free
            for directory in (staging_dir, "/opt")
            if os.path.isdir(directory)
        ),
    }


def is_shutting_down() -> bool:
    """Return whether a shutdown or reboot of this host is scheduled or in progress."""
    login = "org.freedesktop.login1"
    preparing = command_output(
        "busctl", "get-property", login, "/org/freedesktop/login1", f"{login}.Manager", SHUTDOWN_PROPERTY
    )
    state = command_output("systemctl", "show", "--property=SystemState", "--value")
    return "stopping" in state or "true" in preparing or os.path.exists("/run/systemd/shutdown/scheduled")


def control_sockets() -> list[str]:
    """Return the control sockets to try on this host, the service's first."""
    if only := os.environ.get("GOSSIPD_SOCKET_DIR"):
        return glob(f"{only}/*.sock")
    return [CONTROL_SOCKET, *glob(f"{os.environ.get('XDG_RUNTIME_DIR', '')}/gossipd/*.sock")]


def forward_request(node: str, request: dict[str, Any]) -> dict[str, Any]:
    """Send a control request to the local node with the address `node` ("" for any) and return its reply.

    The reply gains `leaves`, which is true if the host is shutting down, and the path of the `socket`. If no
    such node responds, the result has `problem` and the systemd `state` of the service instead.
    """
    problem = "no node is responding on this host"
    for path in control_sockets():
        with suppress(OSError, ValueError, KeyError), socket.socket(socket.AF_UNIX) as sock:
            sock.settimeout(REPLY_TIMEOUT_S)
            sock.connect(path)
            sock.sendall(b"\n")  # claims a slot that is reserved for the operator
            lines = sock.makefile("rw", encoding="utf-8")
            hello = json.loads(lines.readline())
            address = hello["node"]
            if node in ("", address):
                if request.get("do") == "run":
                    request = {**request, "sudo_user": os.environ.get("SUDO_USER", "")}
                print(json.dumps({"id": 1, **request}), file=lines, flush=True)
                return {"leaves": is_shutting_down(), "socket": path, **json.loads(lines.readline())}
            problem = f"a different node is running on this host: {address}"
    state = command_output("systemctl", "show", "--property=ActiveState", "--value", "gossipd").strip()
    return {"problem": problem, "state": state}


def process_start(pid: int) -> str:
    """Return a running process's start time, which tells it from a later one with the same pid, or ""."""
    fields = read_or_empty(f"/proc/{pid}/stat").rpartition(")")[2].split()
    return fields[19] if fields and fields[0] != "Z" else ""


class RollLock:
    """The right to drain and update one node, which only one rolling deploy has at a time.

    This is a POSIX lock on a file that names the owner, so the kernel releases it when the session ends,
    however it ends. A roll gains the lock exclusively and then holds it shared. After a lost connection, its
    new session can therefore join the old one, which the host may not have seen end yet.

    A roll's command can outlive the roll. The file names that process, and no other roll gets the lock while
    the process runs.
    """

    def __init__(self) -> None:
        self._file: BinaryIO | None = None
        self._path = ""

    def acquire(self, control_socket: str, owner: dict[str, Any]) -> dict[str, Any]:
        """Lock the node with this control socket, or update the record of a lock that is already held.

        `owner` has the roll's unique `id`, its `name` for people, and its command's `pid` or 0. Return {} on
        success, or `problem`, or the name of another roll as `holder`. With `pid`, that roll has ended, but
        its command has not.
        """
        try:
            is_free = self._file is None and self._open(control_socket)
            assert self._file is not None
            record = self._read_record()
            if record.get("id") != owner["id"]:
                if not is_free or self._is_command_running(record):
                    self.close()
                    return {"holder": record.get("name", "unknown"), "pid": record["pid"] if is_free else 0}
                record = {}
            if owner["pid"] != record.get("pid"):
                text = json.dumps({**owner, "start": process_start(owner["pid"])})
                os.pwrite(self._file.fileno(), text.encode().ljust(LOCK_RECORD_BYTES), 0)
            fcntl.lockf(self._file, fcntl.LOCK_SH)
        except OSError as error:
            self.close()
            return {"problem": f"cannot lock {self._path}: {error.strerror}"}
        return {}

    def release(self) -> None:
        """Release the lock, also for this roll's lost sessions, by removing its file."""
        with suppress(OSError):
            if self._is_current() and not self._is_command_running(self._read_record()):
                os.unlink(self._path)
        self.close()

    def close(self) -> None:
        """Give up this session's share of the lock."""
        if self._file is not None:
            self._file.close()
            self._file = None

    def _open(self, control_socket: str) -> bool:
        """Open and lock the file. Return True if the lock is exclusive, because nobody else holds it."""
        is_service = control_socket == CONTROL_SOCKET and os.geteuid() == 0
        self._path = SERVICE_LOCK_FILE if is_service else f"{control_socket}.roll"
        while True:
            descriptor = os.open(self._path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
            self._file = os.fdopen(descriptor, "r+b", buffering=0)
            if os.fstat(descriptor).st_nlink > 1:
                raise OSError(errno.EMLINK, "it is a hard link; remove it")
            if os.geteuid() == 0 and not is_service:  # the node's own user may roll, too
                os.fchown(descriptor, os.stat(control_socket).st_uid, -1)
            try:
                fcntl.lockf(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
                is_free = True
            except (BlockingIOError, PermissionError):
                fcntl.lockf(descriptor, fcntl.LOCK_SH)  # waits until the holder has written its record
                is_free = False
            if self._is_current():
                return is_free
            self.close()

    def _is_current(self) -> bool:
        """Return whether a file is open and has not been removed since."""
        return self._file is not None and os.fstat(self._file.fileno()).st_nlink > 0

    def _read_record(self) -> dict[str, Any]:
        assert self._file is not None
        try:
            return dict(json.loads(os.pread(self._file.fileno(), LOCK_RECORD_BYTES, 0)))
        except ValueError:  # a new file is empty
            return {}

    @staticmethod
    def _is_command_running(record: dict[str, Any]) -> bool:
        return bool(record.get("start")) and process_start(record["pid"]) == record["start"]


def replace_file(path: str, text: str) -> None:
    """Atomically replace the content of an existing file, keeping its owner and mode. Raises OSError.

    This script runs alone, so it cannot use `gossip.common.util.atomic_file`.
    """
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
    """Return the real path of this host's secret file, which need not exist.

    The running node's `tls.secret` is preferred, then the settings file's, then the default. systemd's
    credential copies are skipped. Raises ValueError if the settings file is not valid TOML.
    """
    reply = forward_request("", {"do": "run", "line": "set tls.secret --json"})
    paths = [*json.loads(reply["lines"][0])[0]["value"]] if reply.get("ok") else []
    configured = tomllib.loads(read_or_empty(SETTINGS_FILE)).get("tls", {}).get("secret") or []
    paths += [configured] if isinstance(configured, str) else configured
    originals = [path for path in paths if not path.startswith(CREDENTIALS_DIR)]
    return os.path.realpath(
        os.path.join(os.path.dirname(SETTINGS_FILE), os.path.expanduser([*originals, SECRET_FILE][0]))
    )


def hash_secret(text: str) -> str:
    """Return the SHA-256 of a secret or a pass, ignoring comments, blank lines and surrounding whitespace."""
    lines = [line for line in map(str.strip, text.splitlines()) if line and line[0] != "#"]
    return sha256("\n".join(lines).encode()).hexdigest()


def update_secret(new_secret: str, expected_hash: str) -> dict[str, Any]:
    """Replace the secret file with `new_secret`, unless that is empty, and describe the file's content.

    This is a compare-and-swap: the file is replaced only if its hash is `expected_hash`. Otherwise another
    rotation is running, and the result has `is_changed`. Every failure is returned as `problem`.

    No secret leaves the host. The result has `secrets` (the hash and number of each), `hash` (of the whole
    file) and `pass` (its text, or ""). A pass includes its key: any peer could copy the certificate alone.
    """
    try:
        path = find_secret_file()
    except ValueError:
        return {"problem": f"cannot read {SETTINGS_FILE}"}
    try:
        with open(path, encoding="utf-8-sig") as file:
            text = file.read()
        if new_secret and hash_secret(text) != hash_secret(new_secret):
            if hash_secret(text) != expected_hash:
                return {"problem": "another key rotation is in progress on this host", "is_changed": True}
            replace_file(path, new_secret)
            text = new_secret
    except FileNotFoundError:
        problem = f"{path} is missing; secure the node with `gossipd install --secret`"
        return {"problem": problem, "is_missing": True}
    except OSError as error:
        return {"problem": f"{path}: {error.strerror}"}
    except ValueError:
        return {"problem": f"{path} is not UTF-8 text; save it as UTF-8"}
    lines = re.findall(rf"^\s*({SECRET_PREFIX}\S+)", text, re.M)
    return {
        "secrets": {hash_secret(line): int(line.split("-")[2]) for line in lines},
        "pass": text if PASS_PREFIX in text else "",
        "hash": hash_secret(text),
    }


def serve_requests(source: BinaryIO) -> dict[str, Any]:
    """Serve requests from `source`. Return the first other message, or {} at end of input.

    - `{"node", "request"}`: `forward_request`
    - `{"new_secret", "over"}`: `update_secret`
    - `{"resolve"}`: `resolve_names`
    - `{"lock", "owner"}` and `{"unlock"}`: `RollLock`. The client must then send a message, such as
      `{"heartbeat"}`, which has no reply, every `LOCK_LEASE_S`. sshd can take hours to notice a lost client.
    """
    lock = RollLock()
    lease_s = 0
    while True:
        signal.alarm(lease_s)  # SIGALRM ends the process
        message: dict[str, Any] = json.loads(source.readline() or "{}")  # {} at EOF: the client has gone
        if "node" in message:
            send_reply(forward_request(message["node"], message["request"]))
        elif "new_secret" in message:
            send_reply(update_secret(message["new_secret"], message["over"]))
        elif "resolve" in message:
            send_reply({"addresses": resolve_names(message["resolve"])})
        elif "lock" in message:
            lease_s = LOCK_LEASE_S
            send_reply(lock.acquire(message["lock"], message["owner"]))
        elif "unlock" in message:
            lock.release()
            send_reply({})
        elif "heartbeat" not in message:
            return message


def receive_program(source: BinaryIO, work_dir: str, size: int, is_package: bool) -> None:
    """Read `size` bytes into `work_dir`: a Debian package as `gossipd.deb`, or an archive as `lib/`."""
    path = f"{work_dir}/gossipd.deb"
    with open(path, "wb") as file:
        while size and (data := source.read(min(size, 1 << 16))):
            size -= file.write(data)
    if not is_package:
        with tarfile.open(path) as archive:
            archive.extractall(f"{work_dir}/lib", filter="data")
        os.unlink(path)


def install_package(package: str) -> str:
    """Install a Debian package file with apt-get and return the directory of its Python modules.

    The package leaves the restart to `gossipd install`, which watches the health checks.
    The package index is not updated. On failure the script exits with apt's reason.
    """
    # A quiet apt reports its wait for a lock only by chance: apt 2.6 decides by an uninitialised variable.
    command = ["apt-get", "install", "--yes", "--quiet=0", "--allow-downgrades", package]
    # New hosts often run apt already, so wait for its lock. apt does not wait for the lock of the default
    # download directory, so use a private one.
    command += ["-o", "DPkg::Lock::Timeout=600", "-o", f"Dir::Cache::Archives={os.path.dirname(package)}/"]
    environment = {**os.environ, "DEBIAN_FRONTEND": "noninteractive", "LC_ALL": "C", REPORT_VARIABLE: "yes"}
    if shutil.which(command[0]) is None:
        sys.exit("gossipd: apt-get is required to install a Debian package; omit --package")
    # `install` sends these after apt has replaced the node's files, and a node loads modules on first use.
    forward_request("", {"do": "look"})
    for line in ("status --json", "members --json"):
        forward_request("", {"do": "run", "line": line})
    output = []
    apt = subprocess.Popen(
        command,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        env=environment,
        text=True,  # also splits at the carriage returns that end apt's progress lines
        errors="replace",
    )
    for text in filter(None, map(str.strip, apt.stdout or ())):
        output.append(text)
        if "lock" in text:
            print("waiting for the apt lock", flush=True)
    if apt.wait():
        reasons = [line for line in output if "Depends: " in line or line.startswith(("gossipd: ", "E:"))]
        reason = [*reasons, *output][0].removeprefix("gossipd: ")  # as the package's own scripts refuse
        sys.exit(f"gossipd: cannot install the Debian package: {reason}")
    return os.path.dirname(glob(PACKAGED_SCRIPT)[0])


def run_gossipd(work_dir: str, header: dict[str, Any]) -> int:
    """Receive the program that `header` announces, then its arguments; run it and return its exit status.

    Both come from standard input. `work_dir` must be private, because the cluster secret is written there.
    """
    source = sys.stdin.buffer
    if header.get("size"):
        receive_program(source, work_dir, header["size"], header["is_package"])
    invocation = json.loads(source.readline() or "{}")
    if not invocation:
        return 1
    if invocation["secret"]:
        with open(f"{work_dir}/secret", "w", encoding="utf-8") as file:  # the directory has mode 0700
            file.write(invocation["secret"])
        invocation["args"] += ["--secret", f"{work_dir}/secret"]
    program = header["program"] or f"{work_dir}/lib"
    if header["is_package"]:
        if "--dry-run" in invocation["args"]:
            print("would install the Debian package", flush=True)
            return 0
        program = install_package(f"{work_dir}/gossipd.deb")
        send_reply({"has_new_package": True})
    launcher_input = json.dumps([program, f"{program}/gossipd.py", *invocation["args"]]).encode()
    send_reply({"has_begun": True})  # in case the program crashes before it reports this itself
    os.environ[REPORT_VARIABLE] = "yes"
    os.environ[LISTING_VARIABLE] = json.dumps(invocation["listing"])
    python = f"{PACKAGE_DIR}/bin/python" if program.startswith(f"{PACKAGE_DIR}/") else sys.executable
    command = [python, "-I", "-c", LAUNCHER]
    return subprocess.run(command, input=launcher_input, stderr=subprocess.STDOUT).returncode


if __name__ == "__main__":
    parent = choose_staging_dir()
    send_reply(gather_facts(sys.argv[1], parent))
    program = serve_requests(sys.stdin.buffer)
    try:
        with tempfile.TemporaryDirectory(prefix="gossipd-", dir=parent) as directory:
            sys.exit(run_gossipd(directory, program) if program else 1)
    except OSError as problem:
        sys.exit(f"gossipd: {'the disk is full' if problem.errno == errno.ENOSPC else problem}")
