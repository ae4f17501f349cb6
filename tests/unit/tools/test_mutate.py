"""The report of `make mutate`: how mutants are described, explained and counted."""

import pytest

from tools.mutate.__main__ import build_report, describe_change, main, parse_equivalent

MUTATED_MODULE = """
class Gate:
    def xǁGateǁfits__mutmut_orig(self, size):
        return size <= 10

    def xǁGateǁfits__mutmut_1(self, size):
        return size < 10

    def xǁGateǁfits__mutmut_2(self, size):
        return (
            size <= 11  # layout and comments do not matter
        )
"""
STRICT = "gossip.gate.Gate.fits: return size [-<=-]{+<+} 10"
LOOSE = "gossip.gate.Gate.fits: return size <= [-10-]{+11+}"


@pytest.fixture
def report(tmp_path, monkeypatch):
    """Return a function that reports on the two mutants above, with single spaces between columns."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / ".mutate/gossip").mkdir(parents=True)
    (tmp_path / ".mutate/gossip/gate.py").write_text(MUTATED_MODULE, encoding="utf-8")

    def build(statuses, equivalent=()):
        by_name = {f"gossip.gate.xǁGateǁfits__mutmut_{at}": each for at, each in enumerate(statuses, 1)}
        return [" ".join(line.split()) for line in build_report(by_name, set(equivalent))]

    return build


def test_a_change_is_shown_with_its_own_line_only():
    assert describe_change("a = 1\nf(x, key=k)\nb = 2", "a = 1\nf(x)\nb = 2") == "f(x[-, key=k-]{++})"


def test_survivors_are_listed_before_the_scores(report):
    assert report(["survived", "timeout", "killed", "killed", "caught by type check"]) == [
        STRICT,
        "",
        "module mypy killed equivalent survived untested score",
        "gossip.gate 1 3 0 1 0 75.0%",
        "total 1 3 0 1 0 75.0%",
    ]


def test_an_equivalent_mutant_is_neither_listed_nor_scored(report):
    lines = report(["survived", "no tests", "killed"], [STRICT])
    assert (lines[:2], lines[-1]) == ([LOOSE, ""], "total 0 1 1 1 0 50.0%")


def test_an_entry_is_stale_once_its_mutant_is_killed_but_not_while_it_is_untested(report):
    lines = report(["killed", "not checked"], [STRICT, LOOSE])
    assert lines[:2] == [f"stale entry in equivalent.txt: {STRICT}", ""]
    assert lines[-1] == "total 0 1 0 0 1 100.0%"


def test_every_equivalent_mutant_needs_a_reason():
    assert parse_equivalent(f"# Heading.\n\n# Why.\n{STRICT}\n{LOOSE}\n") == {STRICT, LOOSE}
    with pytest.raises(ValueError, match=r"add a `# reason` line above gossip\.gate"):
        parse_equivalent(f"# Why.\n{STRICT}\n\n{LOOSE}\n")


def test_a_path_that_does_not_exist_is_refused(capsys):
    with pytest.raises(SystemExit):
        main(["gossip/core/nowhere.py"])
    assert "gossip/core/nowhere.py is not a source path" in capsys.readouterr().err
