"""Architecture rules: the import layers, what the core may use, and that the manual matches the tree."""

import ast
import gc
import re
import subprocess
import sys
from collections.abc import Iterator
from functools import cache
from graphlib import TopologicalSorter
from pathlib import Path

import pytest

from tests.support.doc_samples import anchors_of

ROOT = Path(__file__).resolve().parents[2]
PACKAGE = sorted((ROOT / "gossip").rglob("*.py"))
SOURCES = [*PACKAGE, ROOT / "gossipd.py", *sorted((ROOT / "tools").rglob("*.py"))]
TESTS = sorted((ROOT / "tests").rglob("*.py"))

# The layers of gossip/ from the bottom up, and the layers that each may import besides the version.
MAY_IMPORT = {
    "version": "",
    "core": "",
    "common": "core",
    "server": "core common",
    "features": "core common server",
    "process": "core common server features",
    "client": "core common",
    "aio": "client",
    "ops": "core common server features",
    "lab": "core common server features process client",
    "testing": "core common server client lab",
    "cli": "core common server process ops lab",
}
# The order of the directories inside a layer. Modules that are not listed assemble the others.
INNER_LAYERS = {
    "common": {
        "util": "",
        "addressing": "util",
        "presentation": "util",
        "control": "util",
        "config": "util addressing",
        "usage": "util config",
    },
    "server": {
        "directory": "",
        "api": "directory",
        "net": "",
        "older_formats": "",
        "log": "net older_formats",
        "driver": "api net log",
        "problems": "api net log",
        "commands": "api directory problems",
        "control": "api problems commands",
    },
    "features": {
        **{path.stem: "" for path in (ROOT / "gossip" / "features").glob("[!_]*")},
        "web": "http",
        "consul": "http",
    },
    "lab": {"sim": "", "load": "", "replay": "", "demo": "sim replay"},
}
MAY_IMPORT_NODE = {
    "gossip.core.adversarial_node",
    "gossip.server.daemon",
    "gossip.server.driver",
    "gossip.lab.sim",
    "tools",
}

# The same for gossip/core/. Every layer above the foundation may import all of the foundation.
FOUNDATION = {
    "text": "",
    "backoff": "",
    "bounded_dict": "",
    "cause_limit": "",
    "performance_data": "",
    "rate_limit": "bounded_dict",
    "sink_schemes": "",
    "redaction": "text sink_schemes",
    "wire": "text",
    "settings": "",
    "host": "wire",
    "events": "wire settings",
    "fallback_events": "wire events",
    "problem_events": "wire events",
    "effects": "wire events",
    "states": "events",
    "uptime": "wire",
    "peers": "wire events states uptime",
    "legacy": "wire settings effects states peers",
}
CORE_LAYERS = FOUNDATION | {
    "detection": "",
    "membership": "detection",
    "user_messages": "membership",
    "dissemination": "detection membership user_messages",
    "adversary": "membership",
    "views": "detection membership dissemination",
    "origin": "",
    "snapshot": "membership views user_messages origin",
    "cluster_move": "membership snapshot",
    "merge": "membership dissemination user_messages",
    "replies": "detection membership dissemination views merge",
    "liveness": "detection membership dissemination",
    "node": """
        detection membership dissemination views user_messages snapshot cluster_move merge replies liveness
    """,
    "adversarial_node": "adversary snapshot node",
}
CORE_MAY_IMPORT = {
    "msgspec",  # for fast value classes; it does no I/O
    "__future__",
    "base64",
    "bisect",
    "collections",
    "dataclasses",
    "enum",
    "functools",
    "hashlib",
    "heapq",
    "ipaddress",
    "itertools",
    "math",
    "random",
    "re",
    "shlex",
    "struct",
    "typing",
    "unicodedata",
    "urllib",
}
CORE_BANNED = {
    "open": "return an effect; the daemon does the input and output",
    "print": "return an event or a value; the shell prints",
    "input": "take an argument",
    "exec": "nothing: the core runs no code from outside",
    "eval": "nothing: the core runs no code from outside",
}


def module_name(path: Path) -> str:
    parts = path.relative_to(ROOT).with_suffix("").parts
    return ".".join(parts[:-1] if parts[-1] == "__init__" else parts)


@cache
def tree_of(path: Path) -> ast.Module:
    return ast.parse(path.read_text(), str(path))


@cache
def nodes_of(path: Path) -> list[ast.AST]:
    return list(ast.walk(tree_of(path)))


def imports_of(path: Path) -> Iterator[str]:
    """Yield every imported module or name in full, wherever in the file it is imported."""
    for node in nodes_of(path):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            assert node.level == 0, f"{path}:{node.lineno}: import by the full name, not a relative one"
            yield from (f"{node.module}.{alias.name}" for alias in node.names)


def is_within(name: str, package: str) -> bool:
    return name == package or name.startswith(f"{package}.")


@pytest.fixture(autouse=True, scope="module")
def no_garbage_collection() -> Iterator[None]:
    """Disable the collector while a million AST nodes are alive, which halves the run time."""
    gc.disable()
    yield
    tree_of.cache_clear()
    nodes_of.cache_clear()
    gc.enable()


CORE = [path for path in SOURCES if is_within(module_name(path), "gossip.core")]


def test_no_layer_may_import_one_above_it() -> None:
    for layers in (MAY_IMPORT, CORE_LAYERS):
        below: set[str] = set()
        for layer, others in layers.items():
            assert set(others.split()) <= below, f"{layer} may import {others}, but only {below} are below it"
            below.add(layer)


def test_imports_point_downwards() -> None:
    for path in PACKAGE:
        if path == ROOT / "gossip" / "__init__.py":
            continue
        layer = module_name(path).split(".")[1]
        assert layer in MAY_IMPORT, f"{path}: {layer} is a new layer: add a row to MAY_IMPORT"
        allowed = {layer, *MAY_IMPORT[layer].split(), "version"}
        for name in imports_of(path):
            if is_within(name, "gossip"):
                assert name.split(".")[1] in allowed, (
                    f"{module_name(path)} imports {name}, but {layer} may import only {sorted(allowed)}: "
                    "pass a value or a callable in, or move the code down"
                )


@pytest.mark.parametrize("layer", INNER_LAYERS)
def test_imports_inside_a_layer_point_downwards(layer: str) -> None:
    for part, others in INNER_LAYERS[layer].items():
        paths = [path for path in PACKAGE if is_within(module_name(path), f"gossip.{layer}.{part}")]
        assert paths, f"there is no {layer}/{part}"
        for path in paths:
            used = {name.split(".")[2] for name in imports_of(path) if is_within(name, f"gossip.{layer}")}
            wrong = used - {part, *others.split()}
            assert not wrong, f"{path} imports {wrong}: pass a value in, or move the code down"


def test_imports_inside_the_core_point_downwards() -> None:
    used: dict[str, set[str]] = {layer: set() for layer in CORE_LAYERS}
    for path in CORE:
        importer = module_name(path).split(".")[2:]
        for name in imports_of(path):
            if importer and is_within(name, "gossip.core") and name.split(".")[2] != importer[0]:
                used[importer[0]].add(name.split(".")[2])
    for layer, others in CORE_LAYERS.items():
        wrong = used[layer] - {*others.split(), *(FOUNDATION if layer not in FOUNDATION else ())}
        assert not wrong, f"core/{layer} imports {wrong}: pass a value in, or move the code up"
        assert used[layer] >= set(others.split()), f"core/{layer} no longer imports all of {others}"


def test_no_modules_import_each_other() -> None:
    """Imports inside functions and under TYPE_CHECKING count too."""
    modules = {module_name(path): path for path in SOURCES}
    graph = {
        module: {name if name in modules else name.rpartition(".")[0] for name in imports_of(path)}
        for module, path in modules.items()
    }
    assert set(TopologicalSorter(graph).static_order()) >= set(graph)  # a CycleError names the cycle


def test_the_package_imports_neither_tools_nor_tests() -> None:
    """They are not installed."""
    for path in [*PACKAGE, ROOT / "gossipd.py"]:
        assert not {name.split(".")[0] for name in imports_of(path)} & {"tools", "tests"}, path


def test_only_the_daemon_and_the_simulator_import_the_node() -> None:
    for path in SOURCES:
        importer = module_name(path)
        for name in imports_of(path):
            if name.startswith(("gossip.core.node.", "gossip.core.adversarial_node.")):
                assert any(is_within(importer, allowed) for allowed in MAY_IMPORT_NODE), (
                    f"{importer} imports {name}: go through the daemon or the simulator"
                )


def test_only_the_lifecycle_changes_the_state_of_an_address() -> None:
    """The snapshot sets the initial states, and displaced hosts have no address."""
    changes_state = re.compile(r"\.state = |\b_?(table|tombstones|candidates)\.(add|remove)\(")
    found = {module_name(path) for path in CORE if changes_state.search(path.read_text())}
    assert found == {
        "gossip.core.membership.lifecycle",
        "gossip.core.membership.displaced",
        "gossip.core.snapshot",
    }


def test_only_the_feed_publishes_host_changes() -> None:
    found = {module_name(path) for path in SOURCES if re.search(r"HostChange\(\w", path.read_text())}
    assert found == {"gossip.core.membership.feed"}


def test_the_core_is_pure() -> None:
    for path in CORE:
        for name in imports_of(path):
            if is_within(name, "gossip"):
                continue
            assert name.split(".")[0] in CORE_MAY_IMPORT, (
                f"{module_name(path)} imports {name}: take the time as an Instant, randomness as a Random, "
                "and return effects for the rest"
            )
            if name.split(".")[0] == "random":
                assert name == "random.Random", f"{path}: imports {name}: draw from the Random passed in"
        for node in nodes_of(path):
            if isinstance(node, ast.Call) and isinstance(node.func, ast.Name):
                banned = node.func.id
                assert banned not in CORE_BANNED, f"{path}:{node.lineno}: {banned}(): {CORE_BANNED[banned]}"


def test_the_tests_of_the_core_do_without_gevent(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("COVERAGE_PROCESS_CONFIG", raising=False)  # `make coverage` would import gevent
    modules = [module_name(path) for path in TESTS if path.is_relative_to(ROOT / "tests" / "unit" / "core")]
    command = [sys.executable, "-c", f"import sys, {', '.join(modules)}; print(*sys.modules)"]
    imported = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout.split()
    assert modules[0] in imported and "gevent" not in imported


# A student's program runs in a real process, with a time limit.
SIM = [
    path
    for path in SOURCES
    if module_name(path).startswith(("gossip.lab.sim.", "tools.cpu_model", "tools.search", "tools.figures"))
    and not is_within(module_name(path), "gossip.lab.sim.student")
]


def test_the_simulator_reads_no_clock_and_draws_from_its_seed() -> None:
    for path in SIM:
        for name in imports_of(path):
            assert name.split(".")[0] not in ("time", "datetime", "secrets", "uuid", "gevent"), (
                f"{module_name(path)} imports {name}: time comes from the Timeline, randomness from the seed"
            )
            if name.split(".")[0] == "random":
                assert name == "random.Random", (
                    f"{path}: imports {name}: draw from a Random made from the seed"
                )


def test_nothing_is_monkey_patched() -> None:
    for path in SOURCES:
        for node in nodes_of(path):
            name = getattr(node, "attr", None) or getattr(node, "id", "")
            assert not name.startswith("patch_"), f"{path}:{node.lineno}: import what you need from gevent"


# Their output goes through a pipe to another program.
PRINTS_FOR_PROGRAMS = ("gossip.ops.deploy.bootstrap", "tools.bench", "tools.race.kinship_programs")
RUNS_WITHOUT_PACKAGE = "gossip.common.util.manifest"


def test_all_commands_print_through_one_module() -> None:
    """That module copes with any locale, and with a closed pipe."""
    for path in SOURCES:
        module = module_name(path)
        if any(
            is_within(module, each)
            for each in ("gossip.common.util.terminal", RUNS_WITHOUT_PACKAGE, *PRINTS_FOR_PROGRAMS)
        ):
            continue
        for node in nodes_of(path):
            called = ast.unparse(node.func) if isinstance(node, ast.Call) else ""
            is_progress = module == "gossip.common.util.progress"  # a progress bar has no newline
            assert called != "print" and (is_progress or not re.fullmatch(r"sys\.std\w+\.write", called)), (
                f"{path}:{node.lineno}: write by gossip/common/util/terminal.py"
            )


def test_no_text_is_read_or_written_as_the_locale_wants() -> None:
    for path in SOURCES:
        for node in nodes_of(path):
            if isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute):
                arguments = len(node.args) + len(node.keywords)
                is_vague = arguments <= (node.func.attr == "write_text")
                assert not is_vague or node.func.attr not in ("read_text", "write_text"), (
                    f'{path}:{node.lineno}: say "utf-8", or the page has other letters elsewhere'
                )


def test_no_handler_swallows_our_own_bugs() -> None:
    """Only the prompt may catch any error, because it must not stop its node. It prints the traceback."""
    for path in SOURCES:
        for node in nodes_of(path):
            if isinstance(node, ast.ExceptHandler):
                if path.match("shell/prompt.py") and "_describe_bug(error)" in ast.unparse(node):
                    continue
                broad = node.type is None or (isinstance(node.type, ast.Name) and node.type.id == "Exception")
                assert not broad, f"{path}:{node.lineno}: name the exceptions that are the other side's fault"


def test_links_lead_to_files_and_each_page_is_in_the_index() -> None:
    pages = sorted((ROOT / "docs").rglob("*.md"))
    for page in [ROOT / "README.md", ROOT / "CHANGELOG.md", *pages]:
        for link, anchor in re.findall(r"\]\((?!https?:)([^)#]*)#?([^)]*)\)", page.read_text()):
            target = page.parent / link if link else page
            assert target.exists(), f"{page.name}: there is no {link}"
            assert not anchor or anchor in anchors_of(target), f"{page.name}: {link} has no #{anchor}"
        for path in re.findall(r"`((?:gossip|config|docs|tests|tools)/[\w./-]+)`", page.read_text()):
            is_history = page.name == "CHANGELOG.md"
            assert is_history or (ROOT / path).exists(), f"{page.name} names {path}, which is not there"
    index = (ROOT / "README.md").read_text().partition("\n## Manual\n")[2]
    internals = ROOT / "docs" / "internals" / "README.md"
    index += internals.read_text().replace("](", "](docs/internals/")
    for page in pages:
        assert f"({page.relative_to(ROOT)})" in index, f"{page.name}: add it to the index in a README.md"
