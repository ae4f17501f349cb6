"""The manifest matches the tree. `.ci/run lint` also compares it with git, which a download lacks."""

from tests.support.processes import ROOT

LISTED = (ROOT / "gossip/manifest.txt").read_text().splitlines()


def test_every_module_is_listed():
    modules = {str(path.relative_to(ROOT)) for path in ROOT.glob("gossip/**/*.py")}
    assert modules - {*LISTED} == set(), "run `git add`, then `make manifest`"


def test_every_listed_file_exists():
    assert [name for name in LISTED if not (ROOT / name).is_file()] == [], "run `make manifest`"
