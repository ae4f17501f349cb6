"""The rules that matter: who imports whom, what the core may use, how long things get."""

from __future__ import annotations

import ast
import gc
import re
import subprocess
import sys
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
SOURCES = sorted([*(ROOT / "gossip").rglob("*.py"), ROOT / "gossipd.py"])
TESTS = sorted((ROOT / "tests").rglob("*.py"))
FUNCTION_LINES_MAX = 70

# The rooms of gossip/, from the bottom up, and which others each may import.
MAY_IMPORT = {
    "core": "",
    "config": "core",
    "net": "core config",
    "log": "core config net",
    "shell": "core config",
    "monitoring": "core net log shell",
    "discovery": "core config net log shell",
    "outages": "core config net log discovery",
    "page": "core config log shell monitoring",
    "runtime": "core config net log shell monitoring discovery outages page",
    "install": "core config net shell discovery",
    "client": "config shell",
    "aio": "client",
    "lab": "core config net log monitoring page runtime client",
    "testing": "core config shell lab client",
    "cli": "core config shell discovery outages page runtime install lab",
}
MAY_IMPORT_NODE = {"gossip.agent.daemon", "gossip.sim", "tools.bench"}

# The same for the rooms and files of gossip/core/. All of them may use the ground.
GROUND = {"lines": "", "settings": "", "events": "lines settings", "effects": "lines events"}
CORE_ROOMS = GROUND | {
    "belief": "",
    "contact": "belief",
    "attacks": "",
    "adversary": "belief attacks",
    "shown": "belief contact adversary",
    "user_messages": "belief",
    "snapshot": "belief shown user_messages",
    "merge": "belief contact shown user_messages",
    "node": "belief contact adversary shown user_messages snapshot merge",
}
CORE_MAY_IMPORT = {
    "msgspec",  # quick classes; it does no input or output
    "__future__",
    "base64",
    "collections",
    "dataclasses",
    "enum",
    "functools",
    "hashlib",
    "ipaddress",
    "itertools",
    "math",
    "random",
    "re",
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
def trees_are_no_garbage() -> Iterator[None]:
    """Look for none among a million nodes of source: half the time."""
    gc.disable()
    yield
    tree_of.cache_clear()
    nodes_of.cache_clear()
    gc.enable()


CORE = [path for path in SOURCES if is_within(module_name(path), "gossip.core")]


def test_no_room_may_import_one_above_it() -> None:
    below: set[str] = set()
    for room, others in MAY_IMPORT.items():
        assert set(others.split()) <= below, f"{room} may import {others}, but only {below} are below it"
        below.add(room)


def test_imports_point_downwards() -> None:
    for path in SOURCES:
        if path in (ROOT / "gossipd.py", ROOT / "gossip" / "__init__.py"):
            continue
        room = module_name(path).split(".")[1]
        assert room in MAY_IMPORT, (
            f"{path}: {room} is a new room: add a row to MAY_IMPORT, or use an old room"
        )
        allowed = {room, *MAY_IMPORT[room].split()}
        for name in imports_of(path):
            if is_within(name, "gossip") and name != "gossip.__version__":
                assert name.split(".")[1] in allowed, (
                    f"{module_name(path)} imports {name}, but {room} may import only {sorted(allowed)}: "
                    "pass a value or a callable in, or move the code down"
                )


def test_the_core_is_read_from_the_ground_up() -> None:
    below: set[str] = set()
    for room, others in CORE_ROOMS.items():
        assert set(others.split()) <= below, f"core/{room} may import {others}, but only {below} are below it"
        below.add(room)
    used: dict[str, set[str]] = {room: set() for room in CORE_ROOMS}
    for path in CORE:
        importer = module_name(path).split(".")[2:]
        for name in imports_of(path):
            if importer and is_within(name, "gossip.core") and name.split(".")[2] != importer[0]:
                used[importer[0]].add(name.split(".")[2])
    for room, others in CORE_ROOMS.items():
        wrong = used[room] - {*others.split(), *(GROUND if room not in GROUND else ())}
        assert not wrong, f"core/{room} imports {wrong}: pass a value in, or move the code up"
        assert used[room] >= set(others.split()), f"core/{room} no longer imports all of {others}"


def test_only_the_interpreters_import_the_node() -> None:
    for path in SOURCES:
        importer = module_name(path)
        for name in imports_of(path):
            if is_within(name, "gossip.core.node"):
                assert any(is_within(importer, allowed) for allowed in MAY_IMPORT_NODE), (
                    f"{importer} imports {name}: go through the daemon or the simulator"
                )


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


def test_the_tests_of_the_core_do_without_gevent() -> None:
    modules = [f"tests.core.{path.stem}" for path in sorted((ROOT / "tests" / "core").glob("*.py"))]
    command = [sys.executable, "-c", f"import sys, {', '.join(modules)}; print(*sys.modules)"]
    imported = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout.split()
    assert modules[0] in imported and "gevent" not in imported


SIM = [path for path in SOURCES if is_within(module_name(path), "gossip.sim")]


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


def test_only_the_entry_point_patches() -> None:
    for path in SOURCES:
        if path.name == "gossipd.py":
            continue
        for node in nodes_of(path):
            if isinstance(node, ast.Attribute):
                assert not node.attr.startswith("patch_"), (
                    f"{path}:{node.lineno}: gossipd.py alone patches; import what you need from gevent"
                )


def test_nothing_that_waits_is_imported_before_the_patch() -> None:
    """It could keep a function that holds up all greenlets."""
    command = [sys.executable, "-S", "-c", "import gossip.cli.main, sys; print(*sys.modules)"]
    imported = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout.split()
    waiting = {"select", "selectors", "socket", "ssl", "subprocess", "threading", "queue"}
    assert "gossip.cli.main" in imported and not waiting & set(imported)


def test_the_patch_looks_through_no_installed_packages() -> None:
    command = [sys.executable, "-c", "import gossipd, sys; gossipd.patch(); print(*sys.modules)"]
    imported = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout.split()
    assert "gevent.monkey" in imported and "importlib.metadata" not in imported


def test_a_plain_node_imports_nothing_of_what_is_off() -> None:
    program = (
        "import gossipd, sys; gossipd.patch(); import gossip.agent.process; "
        "print(*(name for name, module in sys.modules.items() if module))"
    )
    run = subprocess.run(
        [sys.executable, "-c", program],
        cwd=ROOT,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        check=True,
    )
    imported = run.stdout.decode().split()
    ours = (
        "discovery",
        "lab",
        "log.ship.shipper",
        "monitoring.http_server",
        "page",
        "net.tls.policy",
        "outages",
    )
    others = ("cryptography", "dns", "http.client", "jinja2", "prometheus_client", "prompt_toolkit")
    python = ("asyncio", "dataclasses", "json.decoder", "ssl")
    off = [*(f"gossip.{name}" for name in ours), *others, *python]
    assert not [name for name in imported if any(is_within(name, one) for one in off)]


# Where files are opened that no user has written, and why not by `util/text_file.py`.
OPENS_OTHER_FILES = {
    "gossip.util.program": "comes with gossipd",
    "gossip.config.reference": "comes with gossipd",
    "gossip.util.text_file": "is the door",
    "gossip.deploy.bootstrap": "runs alone, on another machine",
    "gossip.deploy.program_files": "comes with gossipd, or was installed for it",
    "gossip.deploy.ssh": "comes with gossipd, or was packed",
    "gossip.lab": "what its own processes write, and the system's figures",
    "gossip.log": "the log files and the spool of a node",
    "gossip.web.standalone": "comes with gossipd",
    "gossip.web.site": "comes with gossipd",
    "gossip.agent.snapshot_store": "a node's data folder",
    "gossip.shell.output": "writes what a command shows, and reads nothing",
    "gossipd": "comes with gossipd",
}


def test_text_from_people_comes_through_one_door() -> None:
    """It knows how editors, spreadsheets and other systems save a text."""
    used = set()
    for path in SOURCES:
        module = module_name(path)
        allowed = next((name for name in OPENS_OTHER_FILES if is_within(module, name)), None)
        for node in nodes_of(path):
            called = ast.unparse(node.func) if isinstance(node, ast.Call) else ""
            opens = called == "open" or re.search(r"(?<!\bos)\.(open|read_text|read_bytes)$", called)
            if opens and not is_within(module, "gossip.core"):  # which can't open files
                assert allowed, f"{path}:{node.lineno}: read what people bring by gossip/util/text_file.py"
                used.add(allowed)
    assert used == set(OPENS_OTHER_FILES), "one of them opens no file any more"


# They read it through a pipe.
PRINTS_FOR_PROGRAMS = ("gossip.deploy.bootstrap", "tools.bench")


def test_all_commands_write_for_the_screen_in_one_way() -> None:
    """There, no locale and no closed pipe can make them fail."""
    for path in SOURCES:
        module = module_name(path)
        if any(is_within(module, each) for each in ("gossip.util.terminal", *PRINTS_FOR_PROGRAMS)):
            continue
        for node in nodes_of(path):
            called = ast.unparse(node.func) if isinstance(node, ast.Call) else ""
            is_progress = module == "gossip.util.progress"  # which has no line's end
            assert called != "print" and (is_progress or not re.fullmatch(r"sys\.std\w+\.write", called)), (
                f"{path}:{node.lineno}: write by gossip/util/terminal.py"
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


def test_functions_stay_short() -> None:
    for path in [*SOURCES, *TESTS]:
        for node in nodes_of(path):
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
                length = (node.end_lineno or 0) - node.lineno + 1
                assert length <= FUNCTION_LINES_MAX, (
                    f"{path}:{node.lineno}: {node.name} has {length} lines: keep branches, move leaves out"
                )


def test_no_handler_swallows_our_own_bugs() -> None:
    for path in SOURCES:
        for node in nodes_of(path):
            if isinstance(node, ast.ExceptHandler):
                broad = node.type is None or (isinstance(node.type, ast.Name) and node.type.id == "Exception")
                assert not broad, f"{path}:{node.lineno}: name the exceptions that are the other side's fault"


def test_contributing_names_each_room() -> None:
    text = (ROOT / "docs" / "CONTRIBUTING.md").read_text()
    for room in MAY_IMPORT:
        name = f"{room}/" if (ROOT / "gossip" / room).is_dir() else f"{room}.py"
        assert f"\n      {name} " in text, f"CONTRIBUTING.md: give {name} a line in the list of files"


def anchors_of(page: Path) -> list[str]:
    """Return what links can name in a page: its headings, in small letters and with dashes."""
    headings = re.findall(r"^#+ (.*)$", page.read_text(), re.MULTILINE)
    return [re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings]


def test_links_lead_to_files_and_each_page_is_in_the_index() -> None:
    pages = [ROOT / "README.md", *(ROOT / "docs").glob("*.md")]
    for page in [*pages, ROOT / "CHANGELOG.md", *(ROOT / "docs").glob("*/*.md")]:
        for link, anchor in re.findall(r"\]\((?!https?:)([^)#]*)#?([^)]*)\)", page.read_text()):
            target = page.parent / link if link else page
            assert target.exists(), f"{page.name}: there is no {link}"
            assert not anchor or anchor in anchors_of(target), f"{page.name}: {link} has no #{anchor}"
        for path in re.findall(r"`((?:gossip|config|docs|tests)/[\w./-]+)`", page.read_text()):
            assert (ROOT / path).exists(), f"{page.name} names {path}, which is not there"
    index = pages[0].read_text()
    for page in pages[1:]:
        assert f"(docs/{page.name})" in index, f"{page.name}: give it a row in README.md"


def test_the_paths_in_recipes_exist() -> None:
    text = (ROOT / "docs" / "CONTRIBUTING.md").read_text()
    recipes = text.partition("## Eight recipes")[2].split("\n\n")[1:]
    assert len(recipes) == 8
    for recipe in recipes:
        paths = re.findall(r"`((?:gossip|config|docs|tests)/[^`]+)`", recipe)
        assert paths, f"no path in: {recipe[:60]}"
        for path in paths:
            assert (ROOT / path).is_file(), f"docs/CONTRIBUTING.md names {path}, which is not there"


def test_every_module_says_what_it_is() -> None:
    for path in SOURCES:
        assert ast.get_docstring(tree_of(path)), f"{path}: begin it with a docstring"
