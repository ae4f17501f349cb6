"""What programs around gossipd rely on, as one finds it from outside: in help, answers and signatures.

`released/promises.json` records what version 0.18.0 (commit 6f8c3809) offers. To record a release, copy this
file into a checkout of that release and run `python -m tests.compat.promises > promises.json` there. Never
record it from unreleased code.

An offer is a dict of dicts. At the end of each path is a text, which has to stay as it is, or a list of all
that may come, such as the types of a field. `broken` compares two offers.
"""

import inspect
import json
import re
import socket
import subprocess
import sys
import tempfile
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

from dns import query
from dns.message import make_query
from prometheus_client.parser import text_string_to_metric_families

import gossip
import gossip.aio
import gossip.testing
from tests.support import launch
from tests.support.polling import wait_until
from tests.support.processes import (
    DEADLINE_S,
    GOSSIPD,
    HOST,
    LONG_TIMEOUTS,
    ROOT,
    RUNTIME,
    HeadlessNode,
    Node,
    environment,
    free_ports,
    settings,
    starting,
)
from tests.support.tls import write_tls_files

type Offer = dict[str, Any]

PROGRAMS = (
    *("", "demo", "attach", "call", "follow", "doctor", "settings", "load", "sim", "replay", "lesson"),
    *("events", "files", "secret", "pass", "install", "uninstall", "notify"),
    *("roll", "inventory", "sim --scorecard"),
)
REPORTS = (
    "sim --nodes 3 --rounds 2",
    "load --spawn --clients 2 --pulls 100 --warmup-s 0",
    "doctor --socket {node}",
)
PYGOSSIPS = ("?", "!", "+{peer}", "7", "Y", "N")
PAGES = (
    *("/", "/metrics", "/healthz", "/readyz", "/members", "/members?state=4", "/sd", "/sd?role=db"),
    *("/v1/catalog/services", "/v1/catalog/nodes", "/v1/catalog/service/db", "/v1/catalog/datacenters"),
    *("/v1/health/service/db", "/v1/health/state/any", "/v1/status/leader", "/v1/agent/self"),
)
ASK = "ask load --tag role=lb"
WITH_JSON = (
    *("block {gone}", "members", "status", "blacklist", "explain {peer}", "pull {peer}", ASK, "set"),
    *("table", "state", "tags", "history", "disagree", "help members", "adversary", "reload", "join {peer}"),
)
TAGS = ("--tag", "role=db", "--tag", "http=8080")
DNS = ("db.role.gossip A", "two.node.gossip A", "_http._tcp.db.role.gossip SRV")
DEGRADED_WITH_JSON = (
    *("checks", "status", "members", "blacklist", "history --all", "unblock {blocked}"),
    *("explain {dead}", "explain {peer} --records", "pull {peer} --all", "pull {dead}"),
)
DEPLOY_COMMANDS = (
    "inventory --socket {node}",
    "inventory --socket {node} --host two",
    "roll two --socket {node} --json --dry-run -- true",
    "roll two --socket {node} --json --settle-s 0 -- echo deployed",
    "roll two --socket {node} --json --settle-s 0 -- false",
)
FAILING_COMMANDS = (
    "--no-such-option",
    "--check-config --set node.state=x",
    "call --socket {node} no-such-command",
    "call --socket {nowhere} members",
    "inventory --socket {nowhere}",
    "roll two --socket {nowhere} -- true",
    "roll no-such-member --socket {node} -- true",
    "secret --rotate no-such-file",
)
ON = ("member-join", "member-leave", "member-update", "user", "query")


def broken(promised: Any, found: Any, what: str = "") -> Iterator[str]:
    """Yield what was promised and is gone, each as a line."""
    if isinstance(promised, dict):
        for key, inner in promised.items():
            if isinstance(found, dict) and key in found:
                yield from broken(inner, found[key], f"{what} {key}")
            else:
                yield f"{what} {key}: promised, and gone"
    elif isinstance(promised, list):
        if promised and not set(found) <= set(promised):
            yield f"{what}: promised {' or '.join(promised)}; now {' or '.join(found)}"
    elif promised != found:
        yield f"{what}: promised {promised}; now {found}"


def library() -> Offer:
    """Return the names that programs import, with their parameters and defaults."""
    offer: Offer = {}
    for package in (gossip, gossip.aio, gossip.testing):
        for name in package.__all__:
            thing = getattr(package, name)
            if inspect.isclass(thing):
                offer[f"{package.__name__}.{name}"] = {
                    "is": {base.__name__: "" for base in thing.__mro__ if not _is_internal(base)},
                    "called": _parameters(thing),
                    **{part: _part(thing, part) for part in dir(thing) if not part.startswith("_")},
                }
    return offer


def _is_internal(base: type) -> bool:
    """Return whether a class is one of gossipd's own that the library does not export."""
    exported = {*gossip.__all__, *gossip.aio.__all__, *gossip.testing.__all__}
    return base.__module__.startswith("gossip.") and base.__name__ not in exported


def _part(thing: type, name: str) -> Offer:
    found = inspect.getattr_static(thing, name)
    found = getattr(found, "__func__", found)
    if not inspect.isfunction(found):
        return {}
    is_async = inspect.iscoroutinefunction(found) or inspect.isasyncgenfunction(found)
    return {"waits": "async" if is_async else "blocks", **_parameters(getattr(thing, name))}


def _parameters(called: Any) -> Offer:
    """Return how each parameter is given. A new one must have a default, so those without are a list."""
    try:
        parameters = inspect.signature(called).parameters
    except ValueError:  # an exception's
        return {}
    offer: Offer = {"needs": ["nothing"]}
    for place, (name, one) in enumerate(parameters.items()):
        is_by_name = one.kind in (one.KEYWORD_ONLY, one.VAR_KEYWORD, one.VAR_POSITIONAL)
        default = "" if one.default is one.empty else f" = {one.default!r}"
        default = re.sub(r" = <function.*", " = a function", default)
        offer[name] = f"{one.kind.description}{'' if is_by_name else f', number {place + 1}'}{default}"
        if one.default is one.empty and one.kind not in (one.VAR_KEYWORD, one.VAR_POSITIONAL):
            offer["needs"].append(name)
    return offer


def log_events() -> Offer:
    """Return each event's fields and their types; `absent` is one for those that aren't always there."""
    defined = json.loads((ROOT / "config" / "events.schema.json").read_text())["$defs"]

    def types(field: Any) -> set[str]:
        if "$ref" in field:
            return types(defined[field["$ref"].rpartition("/")[2]])
        for several in ("anyOf", "oneOf"):
            if several in field:
                return {kind for one in field[several] for kind in types(one)}
        if "type" not in field:
            return {_type(value) for value in field.get("enum", [field.get("const")])}
        return {field["type"]} if isinstance(field["type"], str) else set(field["type"])

    return {
        name: {
            field: sorted(types(meaning) | (set() if field in event["required"] else {"absent"}))
            for field, meaning in event["properties"].items()
        }
        for name, event in defined.items()
        if "properties" in event
    }


def log_event_values() -> Offer:
    """Return the values that the schema lists for enumerated fields, by event and field."""
    defined = json.loads((ROOT / "config" / "events.schema.json").read_text())["$defs"]

    def values(schema: Any) -> Iterator[str]:
        if isinstance(schema, dict):
            yield from schema.get("enum", ())
            for inner in schema.values():
                yield from values(inner)
        elif isinstance(schema, list):
            for inner in schema:
                yield from values(inner)

    return {
        f"{name}.{field}": dict.fromkeys(values(schema), "")
        for name, event in defined.items()
        for field, schema in event.get("properties", {}).items()
        if any(values(schema))
    }


def command_line() -> Offer:
    """Return the options and arguments of each of the programs, with what the options take."""
    offer: Offer = {}
    for program in PROGRAMS:
        text = _printed(*program.split(), "--help")
        options = re.findall(r"^  (?:-\w, )?(--[\w-]+|[A-Z]+)(?: (\S+))?(?:  |$)", text, re.MULTILINE)
        offer[f"gossipd {program}".strip()] = {name: "takes a value" * bool(takes) for name, takes in options}
    return offer


def _printed(*arguments: str) -> str:
    own = environment(Path(RUNTIME.name))
    return launch.start([*GOSSIPD, *arguments], env=own, stdout=subprocess.PIPE).communicate()[0].decode()


def files() -> Offer:
    """Return the files that `gossipd files NAME` prints. Pages of the manual may move."""
    return {name: {} for name in _printed("files").splitlines() if not name.endswith(".md")}


def make_targets() -> Offer:
    """Return what `make` can make."""
    return dict.fromkeys(re.findall(r"^([a-z][\w-]*):", (ROOT / "Makefile").read_text(), re.MULTILINE), "")


def documented_make_targets() -> Offer:
    """Return the targets that the user pages name. Only these are recorded; the developers' may change."""
    text = "".join(page.read_text() for page in (ROOT / "README.md", *ROOT.glob("docs/*.md")))
    return {name: "" for name in make_targets() if re.search(rf"\bmake {name}(?![\w-])", text)}


def _type(value: object) -> str:
    return {str: "string", bool: "boolean", dict: "object", list: "array"}.get(type(value), "number")


def _fields(value: Any, path: str = "") -> Offer:
    """Return all fields in some JSON with their types; null could stand for any, and isn't one."""
    found: Offer = {path: [] if value is None else [_type(value)]}
    inner = value.items() if isinstance(value, dict) else enumerate(value) if isinstance(value, list) else ()
    for key, one in inner:
        if "/" in str(key):  # the URL of a sink, and no field
            continue
        name = "[]" if isinstance(value, list) else f".{key}"
        for where, types in _fields(one, path + name).items():
            found[where] = sorted({*found.get(where, ()), *types})
    return found


class Client:
    """A program at the control socket, as docs/CONTROL.md describes it."""

    def __init__(self, address: str) -> None:
        self._sock = socket.socket(socket.AF_UNIX)
        self._sock.connect(f"{RUNTIME.name}/gossipd/{address.replace(':', '_')}.sock")
        self._sock.settimeout(60)
        self._lines = self._sock.makefile("r", encoding="utf-8")
        self.heard: Offer = {}
        self.read("hello")

    def read(self, kind: str) -> Any:
        """Return the next answer of a kind."""
        while True:
            answer = json.loads(self._lines.readline())
            known = {key: value for key, value in answer.items() if key != "event"}
            self.heard[answer["is"]] = {**self.heard.get(answer["is"], {}), **_fields(known)}
            if answer["is"] == kind:
                return answer

    def ask(self, kind: str = "outcome", **request: object) -> Any:
        self.send(**request)
        return self.read(kind)

    def send(self, **request: object) -> None:
        self._sock.sendall(json.dumps({"id": 1, **request}).encode() + b"\n")

    def run(self, line: str | list[str]) -> list[str]:
        answer = self.ask(do="run", line=line)
        assert answer["ok"], answer
        return list(answer["lines"])

    def offers(self, text: str) -> list[str]:
        return [offer["text"] for offer in self.ask("offers", do="complete", text=text)["offers"]]

    def close(self) -> None:
        self._lines.close()
        self._sock.close()


def running() -> Offer:
    """Return what a node offers to those who talk to it, and to its hooks."""
    with tempfile.TemporaryDirectory() as folder, starting(Path(folder)) as spawn, ExitStack() as ending:
        port, http, dns, other, nobody = free_ports(5)
        tell = f"exec:sh -c 'cat >{folder}/told; echo $GOSSIPD_JSON >{folder}/told.json'"
        hook = f"sh -c 'cat >{folder}/$GOSSIPD_EVENT.stdin; env -0 >{folder}/$GOSSIPD_EVENT.env'"
        tls = write_tls_files(Path(folder), mode="prefer")
        own = settings(
            hooks__run=json.dumps([f"{on}={hook}" for on in ON]),
            notify__urls=json.dumps([tell]),
            notify__problems="false",  # on a slow host, the empty service would cause the first alert
            checks__web="exec:false",
            health__every_s=0.5,
            health__keep_ill="true",
            services__db='{ tags = { role = "db" }, port_tag = "http" }',
            http__listen=f"{HOST}:{http}",
            dns__listen=f"{HOST}:{dns}",
            log__sinks=f"tcp://{HOST}:{nobody}",
            log__spool_dir=folder,
            **{f"tls__{key}": getattr(tls, key) for key in ("mode", "cert", "key", "ca")},
        )
        node: Node = spawn(HeadlessNode, port, "--name", "one", "--tag", "role=lb", "--log-file", "-", *own)
        node.wait_event("control_opened")
        client = ending.enter_context(closing(Client(node.address)))
        client.ask(do="follow", json=True)
        peer: Node = spawn(Node, other, "--name", "two", *TAGS, "--join", node.address)
        node.wait_event("hook_finished", on="member-join")
        client.ask(do="trace", address=peer.address, json=True)
        peer.ask("tags zone=eu")
        node.wait_event("hook_finished", on="member-update")
        them = {"peer": peer.address, "gone": f"{HOST}:{nobody}"}
        client.run(["event", "--", "deploy", "v 42"])
        node.wait_event("hook_finished", on="user:deploy")
        node.wait_event("member_ill", member=node.address)
        # Others are told of the members once the node has met them all, which takes a busy machine a while.
        wait_until(lambda: bool(_asked(dns, *DNS[0].split())), "an answer from DNS")
        offer = {
            "commands": _commands(client),
            "answers with --json": {
                line: _fields(json.loads(client.run(f"{line.format(**them)} --json")[0]))
                for line in WITH_JSON
            },
            "dns": {name: {"answer": _answer(dns, *name.split())} for name in DNS},
            "http": {page: _page(f"http://{HOST}:{http}{page}") for page in PAGES},
            "metrics": _metrics(f"http://{HOST}:{http}/metrics"),
        }
        client.ask("picture", do="look")
        for line in PYGOSSIPS:
            client.run(line.format(peer=peer.address))
        assert peer.stop() == 0
        node.wait_event("hook_finished", on="member-leave")
        offer["control socket"] = client.heard
        # The answers above were given while the check was starting, which would delay the alert by a minute.
        with closing(Client(node.address)) as operator:
            operator.ask(do="run", line="set health.startup_s 0")
        offer["reports with --json"] = {line: _report(line.format(node=node.address)) for line in REPORTS}
        node.wait_event("people_told")
        assert re.search("web (fails|has been failing)", (Path(folder) / "told").read_text())
        offer["messages to people"] = {"JSON": _fields(json.loads((Path(folder) / "told.json").read_text()))}
        offer["hooks"] = {on: _given(Path(folder), on) for on in ON}
        return offer


def operations() -> Offer:
    """Return what a cluster offers to operators: during a deploy, while it is degraded, and on disk."""
    with tempfile.TemporaryDirectory() as directory, starting(Path(directory)) as spawn:
        port, http, peer_port, dead_port, unused = free_ports(5)
        data_dir, check_file = Path(directory, "data"), Path(directory, "healthy")
        check_file.touch()
        own = settings(
            node__data_dir=data_dir,
            http__listen=f"{HOST}:{http}",
            checks__web=f"exec:test -e {check_file}",
            health__every_s=0.5,
            hooks__accept_from=HOST,
            notify__urls="exec:true",
        )
        node: Node = spawn(HeadlessNode, port, "--name", "one", *own, *LONG_TIMEOUTS)
        peer: Node = spawn(Node, peer_port, "--name", "two", *TAGS, "--join", node.address, *LONG_TIMEOUTS)
        node.wait_event("member_added", member=peer.address)
        for each in (node, peer):
            each.wait_event("control_opened")
        wait_until(lambda: _body(f"http://{HOST}:{http}/sd").startswith("["), "the complete member list")
        addresses = {
            "node": node.address,
            "peer": peer.address,
            "dead": f"{HOST}:{dead_port}",
            "blocked": f"{HOST}:{unused}",
            "nowhere": f"{HOST}:{unused}",
        }
        with closing(Client(node.address)) as client:
            offer = {
                "plain text": _plain_text(client, f"http://{HOST}:{http}"),
                "exit statuses": {line: str(_run(line, addresses).returncode) for line in FAILING_COMMANDS},
                "deploy commands": {line: _deploy_result(line, addresses) for line in DEPLOY_COMMANDS},
                "control socket, unsolicited": _unsolicited_messages(client, peer),
            }

            victim: Node = spawn(Node, dead_port, "--name", "three", "--join", node.address)
            node.wait_event("member_added", member=victim.address)
            victim.kill()
            node.wait_event("member_blacklisted", member=victim.address)
            node.wait_event("people_told")
            check_file.unlink()
            node.wait_event("member_ill", member=node.address)
            client.run(f"block {addresses['blocked']}")
            offer["answers with --json, degraded"] = {
                line: _fields(json.loads(client.ask(do="run", line=_with_json(line, addresses))["lines"][0]))
                for line in DEGRADED_WITH_JSON
            }
        assert node.stop() == 0
        (snapshot_file,) = data_dir.glob("*.json")
        header, snapshot = map(json.loads, snapshot_file.read_text().splitlines())
        offer["snapshot"] = {"header": _fields(header), "body": _fields(snapshot)}
        return offer


def _with_json(line: str, addresses: dict[str, str]) -> str:
    return f"{line.format(**addresses)} --json"


def _run(line: str, addresses: dict[str, str]) -> subprocess.CompletedProcess[str]:
    return launch.run([*GOSSIPD, *line.format(**addresses).split()], env=environment(Path(RUNTIME.name)))


def _deploy_result(line: str, addresses: dict[str, str]) -> Offer:
    result = _run(line, addresses)
    assert result.stdout, result.stderr
    return {"exit status": str(result.returncode), "JSON": _fields(json.loads(result.stdout))}


def _plain_text(client: Client, url: str) -> Offer:
    """Return the text that scripts parse, with placeholders for the ports and timestamps."""

    def without_numbers(lines: list[str]) -> str:
        return re.sub(r",\d+,", ",TIMESTAMP,", re.sub(r":\d+", ":PORT", "\n".join(lines)))

    return {
        "?": without_numbers(client.run("?")),
        "!": without_numbers(client.run("!")),
        "columns of members": " ".join(client.run("members")[0].split()),
        "/healthz": _body(f"{url}/healthz"),
        "/readyz": _body(f"{url}/readyz"),
    }


def _body(url: str) -> str:
    try:
        with urllib.request.urlopen(url) as response:
            return response.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.read().decode()


def _unsolicited_messages(client: Client, peer: Node) -> Offer:
    """Return the control messages that are not the final response to a request."""
    client.ask(do="follow")
    peer.ask("state 4")
    client.read("news")
    client.ask(do="answer", name="load")
    peer.type(b"ask load --to one\n")
    client.send(do="reply", id=client.read("question")["id"], text="0.12")
    peer.wait_stdout("0.12")
    client.ask("early", do="run", line="ask load --to two --json", live=True)
    client.read("outcome")
    client.ask("problem", do="no-such-request")
    return {kind: client.heard[kind] for kind in ("news", "question", "early", "problem")}


def _commands(client: Client) -> Offer:
    """Return the shell's commands with their options; what takes something ends with a space."""
    return {
        command: dict.fromkeys(client.offers(f"{command.strip()} --"), "") for command in client.offers("")
    }


def _report(line: str) -> Offer:
    """Return the fields of what a program reports, whatever its exit status."""
    command = [*GOSSIPD, *line.split(), "--json"]
    done = subprocess.run(command, env=environment(Path(RUNTIME.name)), stdout=subprocess.PIPE)
    report = json.loads(done.stdout)
    if "notes" in report:
        report["notes"] = []  # there are some if the machine is busy
    return _fields(report)


def _page(url: str) -> Offer:
    with urllib.request.urlopen(url) as answer:
        kind = answer.headers["Content-Type"]
        return {"is": kind, **(_fields(json.load(answer)) if "json" in kind else {})}


def _asked(port: int, name: str, kind: str) -> list[Any]:
    return query.udp(make_query(name, kind), HOST, DEADLINE_S, port).answer


def _answer(port: int, name: str, kind: str) -> str:
    """Return what DNS says, without the ports of the nodes, which differ each time."""
    (answer,) = _asked(port, name, kind)
    return re.sub(r"-\d+(?=\.addr)", "-PORT", " ".join(map(str, answer)))


def _metrics(url: str) -> Offer:
    with urllib.request.urlopen(url) as answer:
        families = list(text_string_to_metric_families(answer.read().decode()))
    return {
        sample.name: {"type": family.type, **dict.fromkeys(sample.labels, "a label")}
        for family in families
        for sample in family.samples
    }


def _given(folder: Path, on: str) -> Offer:
    """Return the environment of a hook's program, and its input, where the IP and the ports are the same."""
    lines = (folder / f"{on}.env").read_text().split("\0")[:-1]
    variables = dict(line.split("=", 1) for line in lines if line.startswith(("GOSSIPD_", "SERF_")))
    variables.pop("GOSSIPD_SOCKET_DIR", None)  # inherited from the test process
    given = json.loads(variables["GOSSIPD_JSON"])
    return {
        "standard input": (folder / f"{on}.stdin").read_text(),
        "JSON": _fields(given),
        **{name: "" if re.search("ADDRESS|JSON|LTIME", name) else value for name, value in variables.items()},
    }


def offered() -> Offer:
    """Return all that this version offers."""
    return {
        "library": library(),
        "log events": log_events(),
        "log event values": log_event_values(),
        "command line": command_line(),
        "files": files(),
        "make": make_targets(),
        **running(),
        **operations(),
    }


def as_text(offer: Offer) -> str:
    """Return an offer as JSON, with one line for each command, event, page and so on."""
    kinds = []
    for kind, subjects in offer.items():
        lines = (f"  {json.dumps(name)}: {json.dumps(what)}" for name, what in sorted(subjects.items()))
        kinds.append(f" {json.dumps(kind)}: {{\n" + ",\n".join(lines) + "\n }")
    return "{\n" + ",\n".join(kinds) + "\n}\n"


if __name__ == "__main__":
    sys.stdout.write(as_text(offered() | {"make": documented_make_targets()}))
