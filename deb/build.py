"""Builds the Debian package from this clone into dist/; `make deb` runs it.

The package runs on the interpreter that runs this script, at the same path. It has an environment of its own
for that Python, with all that a node needs, compiled.
"""

import gzip
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path
from typing import Final

from gossip.common.util.manifest import describe_omitted_modules
from gossip.common.util.program import ROOT
from gossip.ops.deploy.layout import PACKAGE_DIR, Resource
from gossip.ops.deploy.local_install import ProgramLocation, is_hidden
from gossip.ops.deploy.program_files import pinned_requirements, program_fingerprint
from gossip.ops.deploy.target import InstallTarget
from gossip.version import __version__, full_version

HERE: Final = Path(__file__).parent
HOME: Final = Path(PACKAGE_DIR)
PYTHON: Final = Path(sys.executable).resolve()
MINOR: Final = sys.version_info[1]
PACKAGES: Final = HOME / "lib" / f"python3.{MINOR}" / "site-packages"
SCRIPTS: Final = ("postinst", "prerm", "postrm")


def main() -> None:
    """Build the package, and print where it is."""
    if shutil.which("dpkg-deb") is None:
        sys.exit("make deb requires dpkg-deb; run it on Debian or in a Debian container")
    if is_hidden(PYTHON):
        sys.exit(f"the service could not run {PYTHON}; choose a system-wide one: make deb DEB_PYTHON=PATH")
    number = full_version()
    architecture = output("dpkg", "--print-architecture")
    target = ROOT / "dist" / f"gossipd_{number}_{architecture}.deb"
    target.parent.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(dir=target.parent) as folder:
        root, package = Path(folder, "root"), Path(folder, target.name)
        fill(root)
        size = sum(path.lstat().st_size for path in root.rglob("*")) // 1024
        fields = {"version": number, "architecture": architecture, "kib": size}
        control = (HERE / "control").read_text().format(**fields)
        if packages := list_python_packages():  # a plain dependency may be unpacked after `preinst` has run
            control = control.replace("Depends:", f"Pre-Depends: {', '.join(packages)}\nDepends:")
        write(root / "DEBIAN" / "control", control)
        preinst = (HERE / "preinst").read_text().format(python=PYTHON, minor=MINOR)
        write(root / "DEBIAN" / "preinst", preinst, 0o755)
        for name in SCRIPTS:
            write(root / "DEBIAN" / name, (HERE / name).read_text(), 0o755)
        build = ("dpkg-deb", "--root-owner-group", "-Zxz", "-z3", "--build", str(root), str(package))
        output(*build)
        package.replace(target)  # so there is never half a package
    print(f"{target.relative_to(ROOT)}  {target.stat().st_size / 2**20:.0f} MiB")


def list_python_packages() -> list[str]:
    """Return the Debian packages that own this interpreter and its standard library, which Debian splits."""
    command = ("dpkg-query", "--search", PYTHON, Path(tomllib.__file__).resolve())
    found = subprocess.run(command, capture_output=True, text=True, check=False)  # fails if dpkg owns neither
    return sorted(set(re.findall(r"^([a-z0-9+.-]+)(?::\w+)?: /", found.stdout, re.MULTILINE)))


def fill(root: Path) -> None:
    """Make all files that the package puts on a machine."""
    for warning in describe_omitted_modules():
        print(warning, file=sys.stderr)
    root.mkdir(0o755)
    InstallTarget(str(root)).apply(Resource("program", str(PACKAGES), program_fingerprint()))
    place = ProgramLocation(HOME / "bin" / "python", PACKAGES, PACKAGES / "gossip" / "manual", is_copy=False)
    environment = f"home = {PYTHON.parent}\ninclude-system-site-packages = false\n"
    write(root / "usr/lib/gossipd/pyvenv.cfg", environment)
    (root / "usr/lib/gossipd/bin").mkdir()
    (root / "usr/lib/gossipd/bin/python").symlink_to(PYTHON)
    write(root / "usr/bin/gossipd", place.launcher_text(), 0o755)
    write(root / "usr/lib/systemd/system/gossipd.service", place.unit_text())
    write(root / "usr/share/doc/gossipd/copyright", licences())
    changes = gzip.compress((ROOT / "CHANGELOG.md").read_bytes(), mtime=0)
    (root / "usr/share/doc/gossipd/CHANGELOG.md.gz").write_bytes(changes)
    (root / "etc/gossipd").mkdir(parents=True)
    for path in (root, *root.rglob("*")):  # whatever the umask is here
        if not path.is_symlink():
            path.chmod(0o755 if path.is_dir() or path.stat().st_mode & 0o100 else 0o644)


def licences() -> str:
    """Say what others have written that is in the package, and where its licences are."""
    listed = "".join(f"  {pin.replace('==', ' ')}\n" for pin in pinned_requirements())
    head = f"gossipd {__version__} bundles the following packages. Their licences are in\n{PACKAGES}:\n"
    return f"{head}\n{listed}"


def output(*command: str) -> str:
    """Return what a program prints."""
    done = subprocess.run(command, check=True, capture_output=True, text=True)
    return done.stdout.strip()


def write(path: Path, text: str, mode: int = 0o644) -> None:
    """Write a file, and make its folder."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text, "utf-8")
    path.chmod(mode)


if __name__ == "__main__":
    main()
