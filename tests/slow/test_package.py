"""The package: what `pip install .` brings, and that it works away from the clone."""

import os
import re
import subprocess
import sys
import sysconfig
import tomllib
from pathlib import Path
from runpy import run_path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from gossip.common.util.program import read_bundled_file
from gossip.version import full_version
from hatch_build import for_pypi
from tests.support.plugins.missing_packages import require_module
from tests.support.processes import HOST, ROOT, free_ports

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
NOT_EXTRAS = {"node", "dev", "fuzz", "mutate", "race"}


def pins(path: Path) -> dict[str, str]:
    """Return the versions that a file of requirements pins, without those of other files."""
    lines = (line.partition(" #")[0] for line in path.read_text().splitlines() if re.match(r"\w", line))
    found = [one for one in map(Requirement, lines) if one.marker is None or one.marker.evaluate()]
    return {canonicalize_name(one.name): str(one.specifier).removeprefix("==") for one in found}


def test_the_pinned_versions_are_ones_that_the_package_takes() -> None:
    extras = PROJECT["optional-dependencies"]
    files = {path.stem: path for path in ROOT.glob("requirements/*.txt")}
    assert set(files) - NOT_EXTRAS <= set(extras)
    wanted = {files["node"]: PROJECT["dependencies"]}
    wanted |= {files[name]: extras[name] for name in extras if name in files}
    for path, texts in wanted.items():
        pinned = pins(path)
        for requirement in map(Requirement, texts):
            if requirement.marker is not None and not requirement.marker.evaluate():
                continue
            version = pinned.get(canonicalize_name(requirement.name))
            assert version is not None, f"{path.name} doesn't pin {requirement.name}"
            assert version in requirement.specifier, (
                f"{path.name} has {version}, pyproject.toml {requirement}"
            )


def test_the_readme_on_pypi_names_pages_that_the_package_has() -> None:
    text = for_pypi((ROOT / "README.md").read_text())
    assert re.findall(r"]\((?!https:)", text) == []
    named = re.findall(r"`gossipd files ([^`]+)`", text)
    assert set(named) >= {path.name for path in (ROOT / "docs").glob("*.md")}
    assert all(map(read_bundled_file, named))


@pytest.mark.parametrize(
    ("link", "text"),
    [
        ("[Sites](docs/MULTI-SITE.md#dns)", "Sites (`gossipd files MULTI-SITE.md`)"),
        ("[PROTOCOL.md](docs/internals/PROTOCOL.md)", "`gossipd files internals/PROTOCOL.md`"),
        ("[the unit](config/gossipd.service)", "the unit (`gossipd files gossipd.service`)"),
        ("[Internals](docs/internals/)", "Internals"),
        ("[Changes](CHANGELOG.md)", "Changes"),
        ("[below](#limits)", "below"),
        ("[Serf](https://example.org/a.md)", "[Serf](https://example.org/a.md)"),
    ],
)
def test_a_relative_link_on_pypi_becomes_a_command_or_its_label(link: str, text: str) -> None:
    assert for_pypi(link) == text


def prepare_build(tmp_path, monkeypatch, scripts):
    """Return a function that builds an empty package in `tmp_path`, with `scripts` in place of dpkg's."""
    for name, script in {"dpkg": "echo amd64", **scripts}.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    build = run_path(str(ROOT / "deb" / "build.py"))["main"]
    monkeypatch.setitem(build.__globals__, "ROOT", tmp_path)
    monkeypatch.setitem(build.__globals__, "fill", lambda root: root.mkdir())
    monkeypatch.setitem(build.__globals__, "is_hidden", lambda python: False)
    return build


def test_a_build_that_fails_leaves_the_debian_package_before_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    scripts = {"dpkg-deb": 'for last; do :; done; echo half >"$last"; exit 2'}
    build = prepare_build(tmp_path, monkeypatch, scripts)
    before = tmp_path / "dist" / f"gossipd_{full_version()}_amd64.deb"
    before.parent.mkdir()
    before.write_text("whole")
    with pytest.raises(subprocess.CalledProcessError):
        build()
    assert [path.read_text() for path in before.parent.iterdir()] == ["whole"]


OWNED = "python3.15-minimal: /usr/bin/python3.15\nlibpython3.15-stdlib:amd64: /usr/lib/python3.15/a.py"


@pytest.mark.parametrize(
    ("search", "needed"),
    [
        (f"echo '{OWNED}'", ["libpython3.15-stdlib, python3.15-minimal"]),
        ("echo 'dpkg-query: no path found matching pattern /opt/python' >&2; exit 1", []),
    ],
    ids=["owned by dpkg", "installed by hand"],
)
def test_the_package_depends_on_the_packages_that_own_its_python(tmp_path, monkeypatch, search, needed):
    scripts = {"dpkg-query": search, "dpkg-deb": 'cp "$5/DEBIAN/control" "$6"'}
    build = prepare_build(tmp_path, monkeypatch, scripts)
    build()
    (control,) = (tmp_path / "dist").iterdir()
    assert re.findall(r"^Pre-Depends: (.*)", control.read_text(), re.MULTILINE) == needed
    assert "\nDepends: libc6" in control.read_text()


def test_type_checkers_find_misspelt_names(tmp_path: Path) -> None:
    require_module("mypy")
    program = tmp_path / "program.py"
    program.write_text("from gossip import Cluster, Clustr\n")
    mypy = (sys.executable, "-m", "mypy", "--follow-imports=skip", f"--cache-dir={tmp_path}")
    ran = subprocess.run([*mypy, "gossip/__init__.py", program], cwd=ROOT, capture_output=True, text=True)
    assert re.findall('has no attribute "([^"]+)"', ran.stdout) == ["Clustr"], ran.stdout + ran.stderr


def test_make_install_brings_the_program_and_the_library_to_any_folder(tmp_path: Path) -> None:
    """Into an environment that has all other packages already, so nothing is fetched."""
    venv = tmp_path / "venv"
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", venv], check=True)
    (packages,) = venv.glob("lib/python*/site-packages")
    (packages / "others.pth").write_text(sysconfig.get_path("purelib"))
    for stamp in (".installed", ".installed-extras"):
        (venv / stamp).touch()
    pip = "PIP=python -m pip install --quiet --no-index --no-build-isolation"
    made = subprocess.run(["make", "install", f"VENV={venv}", pip], cwd=ROOT, capture_output=True, text=True)
    assert f"now run:  . {venv}/bin/activate" in made.stdout, made.stderr
    for command in (
        "gossipd --version",
        "python -c 'import gossip.version as own; print(\"gossipd\", own.full_version())'",
    ):
        script = f". {venv}/bin/activate; {command}"
        ran = subprocess.run(["sh", "-c", script], cwd=tmp_path, capture_output=True, text=True)
        assert ran.stdout == f"gossipd {full_version()}\n", ran.stderr


def test_an_installed_wheel_needs_no_clone(tmp_path: Path) -> None:
    def run(*command: str | Path, cwd: Path = tmp_path, typed: str = "") -> str:
        kept = {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")}
        environment = {**kept, "PYTHONPATH": str(installed)}
        done = subprocess.run(command, cwd=cwd, env=environment, input=typed, capture_output=True, text=True)
        assert done.returncode == 0, done.stderr
        return done.stdout

    installed = tmp_path / "installed"
    run(sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", tmp_path, cwd=ROOT)
    (wheel,) = tmp_path.glob(f"gossipd-{full_version()}-*.whl")
    pip = (sys.executable, "-m", "pip", "--disable-pip-version-check", "install", "--quiet")
    run(*pip, "--no-deps", "--no-index", "--target", installed, wheel)
    gossipd = installed / "bin" / "gossipd"

    assert run(gossipd, "--version") == f"gossipd {full_version()}\n"
    assert run(gossipd, "settings", "dns.domain").endswith('domain = "gossip"\n')
    assert run(gossipd, "files", "nginx") == (ROOT / "config" / "templates" / "nginx.j2").read_text()
    assert run(gossipd, "files", "SECURITY.md") == (ROOT / "docs" / "SECURITY.md").read_text()
    assert run(gossipd, "files", "PROTOCOL") == (ROOT / "docs" / "internals" / "PROTOCOL.md").read_text()
    assert f" {installed}/gossipd.py --no-shell " in run(gossipd, "files", "gossipd.service")
    for text in (run(gossipd, "--help"), run(gossipd, "follow", "--help"), run(gossipd, "settings")):
        assert not re.search(r"gossipd\.py|(?<!/)(docs|config)/|requirements", text)
        assert not re.search(r"clone's\W+/|/gossipd\.toml\s+in\s+a\s+clone", text)  # a path in the package
    assert "*.toml files; repeatable (default none)" in " ".join(run(gossipd, "--help").split())
    first = f"{HOST}:{free_ports(2)[0]}"
    assert f"{first} --> 7" in run(gossipd, "demo", "--nodes", "2", "--listen", first, typed="7\nquit\n")
    assert "rolling_restart" in run(gossipd, "sim", "--list")
    text = """
from gossip import Cluster
from gossip.common.util.program import SHIPPED_DIR
with Cluster(name="web-1") as cluster:
    print(cluster.me.name, *sorted(path.name for path in SHIPPED_DIR.iterdir()))
"""
    printed = run(sys.executable, "-c", text).split()
    assert printed == ["web-1", *sorted(path.name for path in (ROOT / "config").iterdir())]
    assert (installed / "gossip" / "py.typed").is_file()

    (installed / "gossip" / "__init__.py").write_text(
        "from .hooks import register\n"
    )  # as PyPI's gossip does
    done = subprocess.run(
        [gossipd, "--version"], env={"PYTHONPATH": str(installed)}, capture_output=True, text=True
    )
    assert done.stdout == f"gossipd {full_version()}\n"
    assert f"another package called gossip is in {installed}" in done.stderr
