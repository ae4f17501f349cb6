"""The files of requirements agree, requirements.txt is complete, and no host gets a test package."""

import re
import shutil
from importlib.metadata import requires

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from gossip.ops.deploy import program_files
from tests.support.processes import ROOT

EVERYTHING = ROOT / "requirements.txt"
FOR_HOSTS = [ROOT / "requirements" / f"{name}.txt" for name in ("node", "dns", "templates")]


def read_pins(*paths):
    """Return the requirements in some files, without those of included files."""
    lines = (line for path in paths for line in path.read_text().splitlines() if re.match(r"\w", line))
    return {Requirement(line.partition(" #")[0]) for line in lines}


def list_names(requirements):
    """Return the names of the requirements that apply on this host."""
    needed = (each for each in requirements if each.marker is None or each.marker.evaluate({"extra": ""}))
    return {canonicalize_name(each.name) for each in needed}


def test_requirements_txt_repeats_the_pins_for_hosts_and_includes_no_file():
    assert read_pins(*FOR_HOSTS) <= read_pins(EVERYTHING)
    assert not re.search("^-", EVERYTHING.read_text(), re.MULTILINE)


def test_every_file_pins_a_package_to_the_same_version():
    versions = {}
    for pin in read_pins(EVERYTHING, *ROOT.glob("requirements/*.txt")):
        assert re.fullmatch(r"==[\w.]+", str(pin.specifier)), pin
        version = versions.setdefault((canonicalize_name(pin.name), str(pin.marker)), pin.specifier)
        assert pin.specifier == version, pin


@pytest.mark.parametrize("path", [EVERYTHING, FOR_HOSTS[0]], ids=lambda path: path.name)
def test_indirect_dependencies_are_pinned_too(path):
    pinned = list_names(read_pins(path))
    assert list_names(Requirement(each) for name in pinned for each in requires(name) or ()) <= pinned


def test_only_the_tests_include_requirements_txt():
    including = [path.name for path in ROOT.glob("requirements/*.txt") if "-r ../" in path.read_text()]
    assert including == ["dev.txt"]


def test_install_copies_no_test_package():
    assert list_names(map(Requirement, program_files.pinned_requirements())) == list_names(
        read_pins(*FOR_HOSTS)
    )


def test_a_copy_with_only_requirements_txt_installs_the_same_packages(monkeypatch, tmp_path):
    in_a_clone = program_files._dependencies().keys()
    shutil.copy(EVERYTHING, tmp_path)
    monkeypatch.setattr(program_files, "ROOT", tmp_path)
    assert program_files._dependencies.__wrapped__().keys() == in_a_clone
