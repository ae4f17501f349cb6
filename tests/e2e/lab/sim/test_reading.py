"""The node of docs/internals/READING.md is short, needs nothing but Python, and lives among real nodes."""

import ast
import re
import sys
from pathlib import Path

from tests.support.polling import wait_until
from tests.support.processes import HOST, LONG_TIMEOUTS, ROOT, Node, Process, free_ports, starting

PAGE = ROOT / "docs" / "internals" / "READING.md"


def program() -> str:
    """Return the program that the page shows."""
    (code,) = re.findall(r"^```python\n(.*?)^```$", PAGE.read_text("utf-8"), re.M | re.S)
    assert isinstance(code, str)
    return code


class ShortNode(Process):
    """The page's node, as its reader starts it."""

    program = (sys.executable, "-u", "mine.py")


def test_the_example_needs_only_python() -> None:
    code = program()
    imported = [node for node in ast.walk(ast.parse(code)) if isinstance(node, ast.Import | ast.ImportFrom)]
    names = {name.name for each in imported if isinstance(each, ast.Import) for name in each.names}
    names |= {str(each.module) for each in imported if isinstance(each, ast.ImportFrom)}
    assert names <= sys.stdlib_module_names


def test_the_files_to_read_next_have_what_the_page_names() -> None:
    rows = re.findall(r"^\| \[.*?\]\(\.\./\.\./(.*?)\) \| (.*) \|$", PAGE.read_text("utf-8"), re.MULTILINE)
    assert rows
    for file, question in rows:
        code = (ROOT / file).read_text("utf-8")
        assert all(f"def {name}(" in code for name in re.findall(r"`([a-z_]+)`", question)), file


def test_the_example_works_among_real_nodes(tmp_path: Path) -> None:
    quick = program().replace("time.sleep(3)", "time.sleep(0.1)")
    assert quick != program()
    (tmp_path / "mine.py").write_text(quick)
    port, *ports = free_ports(3)
    own, seed = f"{HOST}:{port}", f"{HOST}:{ports[0]}"
    with starting(tmp_path) as start:
        short = start(ShortNode, own, seed)
        first, second = (
            start(Node, port, "--join", join, *LONG_TIMEOUTS)
            for port, join in zip(ports, (own, seed), strict=True)
        )
        for node in (first, second):
            node.wait_event("member_added", member=own, state=0)

        short.type(b"x\n7\n")
        second.type(b"state 5\n")
        for node in (first, second):
            node.wait_event("state_changed", member=own, state=7)
        short.wait_stdout(f"'{second.address}': 5")

        second.kill()
        wait_until(lambda: short.stdout.endswith(f"\n{{'{first.address}': 0}}\n"), lambda: short.stdout)
        first.wait_event("member_blacklisted", member=second.address)
        assert not first.events("member_suspected", member=own)
        assert short.stderr == ""
