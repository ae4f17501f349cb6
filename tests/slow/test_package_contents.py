"""Every way of packaging or copying gossipd takes the project's files, and none of the user's.

tests/outside/ does the same with a real Docker, and for upgrades under systemd.
"""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import launch
from tests.support.deploy.used_clone import TOKEN, WARNING, copy_project, find_secrets, plant_secrets
from tests.support.plugins.missing_packages import require_module
from tests.support.processes import GOSSIPD, ROOT, HeadlessNode, environment, free_ports

ARCHIVE = """
import importlib.machinery, pathlib, sys
from gossip.ops.deploy.program_files import build_archive
build_archive(importlib.machinery.EXTENSION_SUFFIXES[0], "", pathlib.Path(sys.argv[1]))
"""
FILL_DEB = "import pathlib, runpy, sys; runpy.run_path('deb/build.py')['fill'](pathlib.Path(sys.argv[1]))"
FINGERPRINT = "from gossip.ops.deploy.program_files import program_fingerprint; print(program_fingerprint())"


def python(directory, *arguments):
    if "hatchling" in arguments:
        require_module("hatchling")
    done = launch.run([sys.executable, *arguments], cwd=directory, env=environment(directory))
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def create(file):
    file.parent.mkdir(parents=True, exist_ok=True)
    file.touch()


# Each way unpacks its package under `out`, and returns the directory with gossipd.py.


def wheel(source, out, target="wheel"):
    python(source, "-m", "hatchling", "build", "-t", target, "-d", out)
    shutil.unpack_archive(*out.glob("*.whl"), out / "wheel", "zip")
    return out / "wheel"


def wheel_of_sdist(source, out):
    python(source, "-m", "hatchling", "build", "-t", "sdist", "-d", out)
    subprocess.run(["tar", "-xf", *out.glob("*.tar.gz"), "-C", out], check=True)
    return wheel(*out.glob("gossipd-*/"), out)


def ssh_archive(source, out):
    python(source, "-c", ARCHIVE, out)
    subprocess.run(["tar", "-xf", *out.glob("*/*.tar.gz"), "-C", out], check=True)
    return out


def deb(source, out):
    python(source, "-c", FILL_DEB, out / "root")
    return next(out.glob("root/usr/lib/gossipd/lib/*/site-packages"))


def image(source, out):
    python(source, "-I", "gossip/common/util/manifest.py", out)
    return out


def install_command(root):
    for name in (f"usr/bin/python3.{sys.version_info.minor}", "etc/passwd", "etc/group"):
        create(root / name)
    return ["install", "--root", root, "--listen", "127.0.0.1:5001"]


def install(source, out):
    python(source, "gossipd.py", *install_command(out))
    return out / "opt/gossipd/lib"


@pytest.fixture(scope="module")
def clone(tmp_path_factory):
    directory = copy_project(tmp_path_factory.mktemp("clone"))
    plant_secrets(directory)
    return directory


@pytest.mark.parametrize("build", [wheel, wheel_of_sdist, ssh_archive, deb, image, install])
def test_a_package_holds_no_secret_and_says_that_it_lacks_the_edits(clone, tmp_path, build):
    package = build(clone, tmp_path)
    assert find_secrets(tmp_path) == []
    assert WARNING in python(package, "gossipd.py", "--check-config")
    assert "hooks/TOKEN" in python(package, "gossipd.py", "files", "production.toml")
    assert {"templates/nginx.j2", "SECURITY.md"} <= {*python(package, "gossipd.py", "files").split()}


@pytest.mark.parametrize("way", ["wheel", "sdist", "deb", "image", "install", "ssh"])
def test_each_way_names_the_modules_that_it_leaves_out(clone, tmp_path, way):
    arguments = {
        "wheel": ["-m", "hatchling", "build", "-t", "wheel", "-d", tmp_path],
        "sdist": ["-m", "hatchling", "build", "-t", "sdist", "-d", tmp_path],
        "deb": ["-c", FILL_DEB, tmp_path / "root"],
        "image": ["-I", "gossip/common/util/manifest.py", tmp_path],
        "install": ["gossipd.py", *install_command(tmp_path), "--dry-run"],
        "ssh": ["gossipd.py", "install", "root@127.0.0.1"],
    }[way]
    if "hatchling" in arguments:
        require_module("hatchling")
    without_ssh = environment(clone) | {"PATH": str(tmp_path)}  # the warning precedes any connection
    done = launch.run([sys.executable, *arguments], cwd=clone, env=without_ssh)
    assert re.findall(r"(\S+) is left out", done.stdout + done.stderr) == ["gossip/site_settings.py"]
    assert done.returncode == (way == "ssh"), done.stderr


def test_an_installed_package_leaves_out_no_module(clone, tmp_path):
    command = ["gossipd.py", *install_command(tmp_path / "host"), "--dry-run"]
    assert "left out" not in python(wheel(clone, tmp_path), *command)


def test_an_editable_installation_copies_nothing(clone, tmp_path):
    installed = wheel(clone, tmp_path, "wheel:editable")
    assert sorted(path.suffix for path in installed.iterdir()) == [".dist-info", ".pth"]
    assert find_secrets(installed) == []


def test_a_copy_passes_on_only_its_own_files(clone, tmp_path):
    first = ssh_archive(clone, tmp_path)
    for name in ("cluster.secret", "gevent/key", "gossip/shipped/key", "gossip/shipped/gossipd.toml"):
        (first / name).write_text(f"# {TOKEN}\n")
    second = install(first, tmp_path / "host")
    assert find_secrets(second) == []
    assert WARNING in python(second, "-S", "gossipd.py", "--check-config")  # only the copied dependencies
    assert python(second, "-c", FINGERPRINT) == python(clone, "-c", FINGERPRINT)


def test_only_a_node_that_reads_the_replaced_file_warns(clone, spawn, tmp_path):
    package = image(clone, tmp_path / "image")

    class PackagedNode(HeadlessNode):
        program = (sys.executable, str(package / "gossipd.py"))

    def warns(*arguments):
        node = spawn(PackagedNode, free_ports(1)[0], *arguments)
        node.wait_event("listener_started")
        return WARNING in node.log()

    default = package / "config/gossipd.toml"
    assert warns() and warns("--config", str(default))
    assert not warns("--config", shutil.copy(default, tmp_path))
    default.write_text('node.name = "mounted"\n')
    assert not warns()
    assert WARNING not in python(clone, "gossipd.py", "--check-config")


def test_comments_and_line_endings_are_dropped_without_a_warning(tmp_path):
    clone = copy_project(tmp_path / "clone")
    original = Path(ROOT, "gossip/common/config/originals/gossipd.toml").read_text()
    (clone / "config/gossipd.toml").write_text(f"{original}# {TOKEN}\n", "utf-8-sig", newline="\r\n")
    package = image(clone, tmp_path / "image")
    assert find_secrets(package) == []
    assert "edited" not in python(package, "gossipd.py", "--check-config")


@pytest.mark.parametrize(
    ("edit", "is_secured"),
    [
        ('tls.secret = "cluster.secret"', True),
        ('gossip.allow = ["10.0.0.0/8"]', True),
        ('node.name = "a"', False),
    ],
)
def test_a_node_that_only_the_omitted_edits_secured_does_not_start_open(tmp_path, edit, is_secured):
    clone = copy_project(tmp_path / "clone")
    (clone / "config/gossipd.toml").write_text(edit)
    package = image(image(clone, tmp_path / "first"), tmp_path / "second")

    def check(*options):
        return launch.run([sys.executable, str(package / "gossipd.py"), "--check-config", *options])

    public = ("--listen", "0.0.0.0:5001", "--set", "node.advertise=192.0.2.7:5001")
    done = check(*public)
    assert (done.returncode, "anyone could join" in done.stderr) == (2 * is_secured, is_secured)
    assert check().returncode == 0, "a trial on loopback"
    assert check(*public, "--set", "gossip.allow=192.0.2.0/24").returncode == 0
    assert check(*public, "--config", "/dev/null").returncode == 0
    secret = tmp_path / "cluster.secret"
    secret.write_text(launch.run([*GOSSIPD, "secret"]).stdout)
    assert check(*public, "--secret", str(secret), "--set", "tls.mode=prefer").returncode == 0
