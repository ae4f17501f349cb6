"""`gossipd install` fetches packages for another Python from an environment without pip, as uv creates."""

import os
import subprocess
import sysconfig
import tarfile
import venv
import zipfile
from pathlib import Path

import pytest

from gossip.ops.deploy.program_files import pinned_requirements
from tests.support.processes import ROOT

BUILD_ARCHIVE = """
import pathlib, sys
from gossip.ops.deploy.program_files import build_archive
print(build_archive(".cpython-399-x86_64-linux-gnu.so", "glibc 2.36", pathlib.Path(sys.argv[1])))
"""


@pytest.fixture
def build_without_pip(tmp_path):
    """A function that builds an archive in an environment with all of our packages except pip."""
    venv.create(tmp_path / "tool", symlinks=True)
    (packages,) = tmp_path.glob("tool/lib/python*/site-packages")
    for path in Path(sysconfig.get_path("purelib")).iterdir():
        if not path.name.startswith("pip"):
            (packages / path.name).symlink_to(path)

    def build(**variables):
        command = [tmp_path / "tool/bin/python", "-c", BUILD_ARCHIVE, tmp_path]
        environment = {"PIP_CONFIG_FILE": os.devnull, "PIP_NO_INDEX": "1", **variables}
        return subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True)

    return build


def write_wheel(directory, name, version):
    stem = f"{name.replace('-', '_').replace('.', '_')}-{version}"
    metadata = f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n"
    with zipfile.ZipFile(directory / f"{stem}-cp399-cp399-manylinux2014_x86_64.whl", "w") as wheel:
        wheel.writestr(f"{stem}.dist-info/METADATA", metadata)
        wheel.writestr(f"{stem}.dist-info/WHEEL", "Wheel-Version: 1.0\n")
        wheel.writestr(f"{name}/for_the_host.py", "")


def test_the_archive_has_the_packages_for_the_host(build_without_pip, tmp_path):
    for requirement in pinned_requirements():
        write_wheel(tmp_path, *requirement.split("=="))
    built = build_without_pip(PIP_FIND_LINKS=str(tmp_path))
    assert built.returncode == 0, built.stderr
    with tarfile.open(built.stdout.strip()) as archive:
        names = archive.getnames()
    assert {"gossipd.py", "gevent/for_the_host.py"} <= set(names)
    assert not [name for name in names if "pip" in name.split("/")]


def test_a_python_that_cannot_provide_pip_gets_a_remedy(build_without_pip, tmp_path):
    (tmp_path / "venv.py").write_text("raise SystemExit('ensurepip is not available')")
    built = build_without_pip(PYTHONPATH=str(tmp_path))
    assert "on Debian, run `apt-get install python3-venv`" in built.stderr.splitlines()[-1]
