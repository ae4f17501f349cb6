"""What valid settings need from this host: files, directories, programs and distinct ports.

A start, `--check-config` and `doctor` all use these checks, so they find the same faults. The checks write
nothing. Conditions that may change before the start are left out: free ports, locks and name resolution.
"""

import os
import shutil
import stat
from collections.abc import Callable, Collection, Iterator, Sequence
from functools import partial
from ipaddress import ip_address
from itertools import combinations
from pathlib import Path
from urllib.parse import urlsplit

from gevent.monkey import is_anything_patched

from gossip.common.config.checks import parse_check, parse_fallback_check
from gossip.common.config.data_dir import find_abandoned_spools, make_private_directory
from gossip.common.config.hooks import parse_hook
from gossip.common.config.loader import advertised_address, get_setting_value
from gossip.common.config.receivers import parse_receiver
from gossip.common.config.sinks import Sink, list_sinks, needs_spool, parse_sink
from gossip.common.util.disk import call_disk
from gossip.common.util.formatting import abbreviate, format_value
from gossip.common.util.paths import expand_path, read_file_mode
from gossip.common.util.standard_ssl import describe_replaced_ssl
from gossip.core.redaction import format_setting, redact_command
from gossip.core.settings import Settings, resolve_checks
from gossip.core.text import describe_error, printable
from gossip.core.views.fallback import read_declared_checks
from gossip.server.log.catalogue import find_unknown_events
from gossip.server.net.server import open_datagram_socket, parse_listen_address, try_binding
from gossip.server.snapshot_file import describe_newer_snapshot, find_snapshot
from gossip.server.start_error import describe_listen_error

_SERVERS = ("node.listen", "http.listen", "dns.listen")  # all of them listen on TCP
_SHEBANG_MAX_BYTES = 256


def find_contradictions(settings: Settings, unknown_keys: Collection[str] = ()) -> Iterator[str]:
    """Yield each fault that prevents a start on any host. The values of `unknown_keys` are placeholders."""
    yield from find_unknown_events(settings.log.leave_out)
    servers = {key: get_setting_value(settings, key) for key in _SERVERS if key not in unknown_keys}
    for (first_key, first), (second_key, second) in combinations(servers.items(), 2):
        if first and second and _is_same_port(first, second):
            yield (
                f"{second_key} = {format_value(second)}: {first_key} = {format_value(first)} "
                "uses this port too; choose another port"
            )


def find_start_faults(settings: Settings, provided: Sequence[Path] = ()) -> Iterator[str]:
    """Yield a line for each fault that prevents a start here, once the `provided` directories exist."""
    if is_anything_patched():  # the node's threads and pollers would be gevent's
        yield "Python was monkey-patched before gossipd started; move patch_all() out of sitecustomize.py"
    created = [*_list_own_directories(settings), *provided]
    for key, sink in list_sinks(settings.log):
        if sink.kind == "file" and sink.stream_fd is None:
            yield from _check(key, sink.target, partial(_file_problem, created=created))
    for key, directory in _find_directory_settings(settings):
        yield from _check(key, directory, partial(_storage_problem, key=key, settings=settings))
    if (socket := settings.control.socket) not in ("", "auto"):  # the node can run without the default one
        yield from _check("control.socket", socket, partial(_socket_problem, created=created))


def find_listen_faults(wanted: Settings, running: Settings, unknown_keys: Collection[str]) -> Iterator[str]:
    """Yield why this process could not listen at each address that `wanted` changes."""
    in_use = [str(get_setting_value(running, key)) for key in _SERVERS]
    own_ports = {parse_listen_address(each)[1] for each in in_use if each}
    for key in _SERVERS:
        listen = str(get_setting_value(wanted, key))
        if not listen or listen in in_use or key in unknown_keys:
            continue
        host, port = parse_listen_address(listen)
        if port in own_ports:  # a restart frees it, so try only the IP
            port = 0
        try:
            try_binding(host, port)
            if key == "dns.listen":
                open_datagram_socket(host, port).close()
        except OSError as error:
            yield describe_listen_error(key, listen, error)


def find_runtime_faults(settings: Settings) -> Iterator[str]:
    """Yield a line for each program or file that keeps a hook, receiver, health check or sink from working.

    A node runs despite these faults, because it opens such files at each use and they may yet be installed.
    """
    for sink in map(parse_sink, settings.log.sinks):
        yield from _find_sink_faults(sink)
        if sink.is_http:
            yield from _check_proxy("log.sinks", sink.http_url)
    yield from find_program_faults(settings)
    for receiver in map(parse_receiver, settings.notify.urls):
        yield from _check_proxy("notify.urls", receiver.url)
        yield from _check_ca("notify.urls", receiver.ca_file)
    for name, check in resolve_checks(settings.checks, settings.health).items():
        key = f"checks.{abbreviate(name)}"
        spec = parse_check(check.run)
        yield from _check_ca(key, spec.ca_file)
        yield from _check_program(key, check.run, spec.program)
    for name, url in read_declared_checks(settings).items():
        yield from _check_ca(f"services.{name}.fallback_check", parse_fallback_check(url).ca_file)


def find_program_faults(settings: Settings) -> Iterator[str]:
    """Yield a line for each hook or `exec:` receiver whose program cannot start."""
    for text in settings.hooks.run:
        yield from _check_program("hooks.run", text, parse_hook(text).program)
    for receiver in map(parse_receiver, settings.notify.urls):
        yield from _check_program("notify.urls", receiver.name, receiver.program)


def _check_proxy(setting: str, url: str) -> Iterator[str]:
    """Yield a line if the environment names a proxy for `url` that gossipd cannot use, such as SOCKS."""
    parts = urlsplit(url)
    if parts.scheme != "https" or not parts.hostname:
        return
    from gossip.server.net.outbound.http_proxy import find_proxy  # urllib.request is slow to import

    try:
        find_proxy(parts.hostname, parts.port or 443)
    except ValueError as error:
        yield (
            f"{setting}: {parts.hostname} cannot be reached, because https_proxy or all_proxy is "
            f"unusable: {error}; name an HTTP proxy in https_proxy, or list the host in no_proxy"
        )


def create_own_directories(settings: Settings) -> None:
    """Create the directories that `find_start_faults` expects a start to create. Raises OSError."""
    for directory in _list_own_directories(settings):
        if not call_disk(directory, directory.is_dir):  # a frozen disk blocks even a needless mkdir
            call_disk(directory, partial(make_private_directory, directory))


def is_own_directory(settings: Settings, path: str) -> bool:
    """Return whether a start needs a directory at `path`."""
    return any(each.is_relative_to(_absolute(path)) for each in _list_own_directories(settings))


def _check(setting: str, value: str, find_problem: Callable[[str], str], target: str = "") -> Iterator[str]:
    """Yield the line for the problem that `find_problem` finds with `target`, by default the `value`."""
    try:
        problem = call_disk(target or value, partial(find_problem, target or value))
    except (OSError, ValueError) as error:  # an inaccessible directory, or a NUL in the path
        problem = f"cannot be used ({describe_error(error)})"
    except RuntimeError as error:  # ~user doesn't exist
        problem = str(error)
    if problem:
        yield f"{setting} = {format_value(value)}: {printable(problem)}"


def _is_same_port(first: str, second: str) -> bool:
    """Return whether two listen addresses exclude each other. `[::]` covers IPv4, too."""
    (first_host, first_port), (second_host, second_port) = map(parse_listen_address, (first, second))
    ips = {ip_address(first_host), ip_address(second_host)}
    highest_version = max(ip.version for ip in ips)
    is_covered = any(ip.is_unspecified and ip.version == highest_version for ip in ips)
    return first_port == second_port and (len(ips) == 1 or is_covered)


# Directories, log files and the control socket.


def _find_directory_settings(settings: Settings) -> Iterator[tuple[str, str]]:
    """Yield the key and path of each directory that the node creates if it is missing."""
    if settings.node.data_dir:
        yield "node.data_dir", settings.node.data_dir
    if settings.log.spool_dir and needs_spool(settings.log.sinks):
        yield "log.spool_dir", settings.log.spool_dir


def _storage_problem(text: str, key: str, settings: Settings) -> str:
    """Return why the node cannot use the directory of a setting, or the data of a later release in it."""
    if problem := _directory_problem(text):
        return problem
    directory = Path(text).expanduser()
    spools = []
    if key == "log.spool_dir":
        spools = [directory]
    else:
        try:
            own = advertised_address(settings)
        except ValueError:  # the fault of another setting, which has its own message
            return ""
        snapshot = find_snapshot(directory, own)
        if snapshot and (problem := describe_newer_snapshot(snapshot)):
            return problem
        if needs_spool(settings.log.sinks) and not settings.log.spool_dir:
            # A node whose address has changed also adopts the spools of its former addresses.
            spools = [directory / f"{own.file_name}.spool", *find_abandoned_spools(directory, own)]
            spools += [snapshot.with_suffix(".spool")] if snapshot else []
    if not spools:
        return ""
    from gossip.server.log.ship.spool import describe_newer_spool  # a plain node has no spool

    return next(filter(None, map(describe_newer_spool, spools)), "")


def _list_own_directories(settings: Settings) -> list[Path]:
    """Return the data and spool directories, and those below them that hold a log file or the socket."""
    own = [_absolute(directory) for _, directory in _find_directory_settings(settings)]
    files = [sink.target for _, sink in list_sinks(settings.log) if sink.kind == "file"]
    files.append(settings.control.socket)
    parents = [_absolute(file).parent for file in files if file not in ("", "auto")]
    return [*own, *(parent for parent in parents if any(map(parent.is_relative_to, own)))]


def _absolute(text: str) -> Path:
    """Return a path in a form that can be compared with others. Never raises."""
    path = os.path.expanduser(text)
    try:
        return Path(os.path.abspath(path))
    except OSError:  # the working directory was deleted
        return Path(path)


def _will_be_created(directory: Path, created: Sequence[Path]) -> bool:
    """Return whether a directory is missing now, but is among those `created` or one of their parents."""
    return not read_file_mode(directory) and any(
        each.is_relative_to(_absolute(str(directory))) for each in created
    )


def _may_access(path: Path, mode: int) -> bool:
    """Like `os.access`, but count capabilities too, as opening a file does."""
    return os.access(path, mode, effective_ids=os.access in os.supports_effective_ids)


def _explain_denial(path: Path, name: str) -> str:
    """Return why the existing `path`, which the text calls `name`, is not writable. Raises OSError."""
    if os.statvfs(path).f_flag & os.ST_RDONLY:
        return f"{name} is on a read-only file system; make that writable, or choose another path"
    return f"this user cannot write to {name}"


def _why_unwritable(directory: Path, created: Sequence[Path]) -> str:
    """Return why the node could not create a file in a directory, or "" if it could."""
    if directory.is_dir():
        return (
            "" if _may_access(directory, os.W_OK | os.X_OK) else _explain_denial(directory, "its directory")
        )
    return "" if _will_be_created(directory, created) else "its directory does not exist"


def _file_problem(text: str, created: Sequence[Path]) -> str:
    """Return why the log file at this path could not be opened for writing, or ""."""
    path = Path(text).expanduser()
    mode = read_file_mode(path)
    if stat.S_ISDIR(mode) or _will_be_created(path, created):
        return "is a directory; expected a file"
    if mode:
        why = "" if _may_access(path, os.W_OK) else _explain_denial(path, "it")
    else:
        why = _why_unwritable(path.parent, created)
    return why and f"cannot be opened ({why})"


def _directory_problem(text: str) -> str:
    """Return why the directory at this path could be neither written to nor created, or ""."""
    path = Path(text).expanduser().absolute()
    existing = next(
        directory
        for directory in (path, *path.parents)
        if read_file_mode(directory) or directory.is_symlink()
    )
    if existing.is_dir() and _may_access(existing, os.W_OK | os.X_OK):
        return ""
    which = "it" if existing == path else format_setting(str(existing))
    why = _explain_denial(existing, which) if existing.is_dir() else f"{which} is not a directory"
    return f"cannot be used ({why})"


def _socket_problem(text: str, created: Sequence[Path]) -> str:
    """Return why the control socket could not be created at this path, or ""."""
    path = Path(text).expanduser()
    mode = read_file_mode(path)
    if (mode and not stat.S_ISSOCK(mode)) or _will_be_created(path, created):
        return "is not a socket; choose another path"
    why = _why_unwritable(path.parent, created)
    return why and f"cannot listen there ({why})"


# Certificates and credentials. They are loaded as their users load them, and the modules only if needed.


def _find_sink_faults(sink: Sink) -> Iterator[str]:
    """Yield a line for each file that a sink's options name and that cannot be used."""
    yield from _check_ca("log.sinks", sink.option("ca"))
    if cert := sink.option("cert"):
        yield from _check("log.sinks, option cert", cert, partial(_cert_problem, key_file=sink.option("key")))
    if authorization := sink.option("authorization"):
        yield from _check("log.sinks, option authorization", authorization, _authorization_problem)


def _check_ca(setting: str, ca_file: str) -> Iterator[str]:
    if ca_file:
        yield from _check(f"{setting}, option ca", ca_file, _ca_problem)


def _ca_problem(ca_file: str) -> str:
    from gevent.ssl import SSLContext

    from gossip.server.net.outbound.https import TlsOptions, client_context

    if problem := _unreadable_problem(ca_file) or describe_replaced_ssl(SSLContext):
        return problem
    try:
        client_context(TlsOptions(ca_file=ca_file))
    except OSError:
        return "holds no usable certificate; expected a CA's certificate in PEM format"
    return ""


def _cert_problem(cert_file: str, key_file: str) -> str:
    from gossip.server.net.outbound.https import TlsOptions, client_context

    if problem := _unreadable_problem(cert_file):
        return problem
    try:
        client_context(TlsOptions(cert_file=cert_file, key_file=key_file, verify=False))
    except OSError as error:
        expected = "expected a certificate and its private key, in PEM format and without a password"
        return f"cannot be used ({describe_error(error)}); {expected}"
    return ""


def _authorization_problem(file: str) -> str:
    from gossip.server.log.ship.http_transport import read_authorization

    if problem := _unreadable_problem(file):
        return problem
    read_authorization(file)
    return ""


def _unreadable_problem(text: str) -> str:
    path = Path(expand_path(text))
    return "" if path.is_file() and _may_access(path, os.R_OK) else "expected a file that this user may read"


# Programs.


def _check_program(setting: str, value: str, program: Sequence[str]) -> Iterator[str]:
    """Yield the line for a problem with `program`, if there is one. The line may end up in the log."""
    if program:
        yield from _check(setting, redact_command(value), _program_problem, program[0])


def _program_problem(program: str) -> str:
    """Return why the system could not run `program`, or ""."""
    path = shutil.which(program)
    if path is None:
        return f"found no program {format_value(program)} that this user may run"
    if not _may_access(Path(path), os.R_OK):  # a binary needs only the permission to execute it
        return ""
    with open(path, "rb") as file:
        head = file.read(_SHEBANG_MAX_BYTES)
    problem = "" if b"\0" in head else _script_problem(head.partition(b"\n")[0])
    return problem and f"the script {format_value(path)} {problem}"


def _script_problem(first_line: bytes) -> str:
    """Return why a script with this first line cannot start, or ""."""
    if not first_line.startswith(b"#!"):
        return "does not begin with #!; expected a first line such as #!/bin/sh"
    if first_line.endswith(b"\r"):
        return "has Windows line ends (CRLF); convert it, for example with dos2unix"
    interpreter, *arguments = os.fsdecode(first_line[2:]).split() or [""]
    needed = [interpreter]
    if interpreter.endswith("/env") and len(arguments) == 1 and not arguments[0].startswith("-"):
        needed += arguments
    missing = [name for name in needed if shutil.which(name) is None]
    return f"needs the interpreter {format_value(missing[0])}, which is missing" if missing else ""
