"""`make test-quick` finds the tests of a changed file, or says that it found none."""

import subprocess
from pathlib import Path

import pytest

from tools import select_tests
from tools.select_tests import ROOT, find_tests

TESTS = {
    "unit/core/test_node.py": "",
    "unit/net/test_stream.py": "",
    "unit/net/test_stream_limits.py": "",
    "unit/net/test_streamer.py": "",
    "unit/log/test_stream.py": "",
    "integration/agent/test_daemon.py": "from gossip.net import resolver\nimport gossip.net.stream",
    "e2e/web/test_page.py": "from tests.support.browser import open_page",
    "outside/test_ssh.py": "from gossip.net.resolver import resolve",
}


@pytest.fixture
def project(tmp_path, monkeypatch):
    for name, text in TESTS.items():
        path = tmp_path / "tests" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    monkeypatch.setattr(select_tests, "ROOT", tmp_path)
    identity = ["-c", "user.name=test", "-c", "user.email=test@example.org", "-c", "commit.gpgsign=false"]
    for command in (["init"], ["add", "."], ["commit", "-m", "Add tests"]):
        subprocess.run(["git", *identity, *command], cwd=tmp_path, check=True, capture_output=True)
    return tmp_path


@pytest.mark.parametrize(
    ("changed", "expected"),
    [
        ("tests/unit/net/test_stream.py", ["unit/net/test_stream.py"]),
        ("gossip/net/stream.py", ["unit/net/test_stream.py", "unit/net/test_stream_limits.py"]),
        ("gossip/net/resolver.py", ["integration/agent/test_daemon.py"]),
        ("tests/support/browser.py", ["e2e/web/test_page.py"]),
        ("gossip/web/static/ring.js", ["e2e/web/test_page.py"]),
        ("gossip/health/checks.py", []),
        ("README.md", []),
    ],
)
def test_the_first_matching_rule_selects_the_tests(project, changed, expected):
    assert find_tests(project, Path(changed)) == [project / "tests" / name for name in expected]


def test_a_file_without_tests_is_reported(project, capfd):
    (project / "gossip").mkdir()
    (project / "gossip" / "new.py").touch()
    (project / "tests/unit/log/test_stream.py").write_text("# changed")
    (project / "tests/unit/core/test_node.py").write_text("# changed")
    (project / "tests/unit/net/test_stream.py").unlink()
    assert select_tests.main("HEAD") == 0
    assert capfd.readouterr() == (
        "tests/unit/log/test_stream.py\n",
        "found no test for gossip/new.py; `make test` may cover it\n",
    )


def test_an_unknown_commit_is_an_error(project, capfd):
    assert select_tests.main("no-such-branch") == 2
    assert "cannot compare with no-such-branch" in capfd.readouterr().err


def test_every_module_of_the_package_selects_a_test():
    modules = [path.relative_to(ROOT) for path in (ROOT / "gossip").rglob("*.py")]
    assert modules and [module for module in modules if not find_tests(ROOT, module)] == []
