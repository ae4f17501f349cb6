"""Third-party programs for `make outside`. A test whose program is missing is skipped, with the reason."""

import fcntl
import os
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import pytest

# What was fetched once stays there: Debians, and programs of conda-forge.
CACHE_DIR = Path(os.environ.get("GOSSIPD_OUTSIDE", "/var/tmp/gossipd-outside"))
# The test hosts' Python. A Debian package runs on the interpreter that built it, so this host has the same
# one at the same path. That cannot be in the cache, which a service does not see.
HOST_PYTHON = Path("/usr/local/lib/test-hosts-python/bin/python3.15")
_PATH = f"{os.environ['PATH']}:/usr/local/bin:/usr/sbin:/sbin"
_UNPACK = """
mkdir -p "$1" && cd "$1"
libraries=$(apt-get install --simulate --no-install-recommends "$2" | awk '/^Inst lib/ {print $2}')
apt-get download "$2" $libraries
for package in *.deb; do dpkg -x "$package" .; done
"""


def debian(program: str, package: str = "") -> str:
    """Return the path of a program of Debian."""
    if found := shutil.which(program, path=_PATH):
        return found
    pytest.skip(f"{program} is missing; on Debian: apt-get install {package or program}")


def debian_unpacked(package: str, name: str, path: str) -> Path:
    """Return a file of a Debian package that is only unpacked, into the cache's directory `name`.

    The libraries that this host lacks are unpacked too. This suits a package that conflicts with another.
    """
    home = CACHE_DIR / name
    return fetch_once(home / path, [debian("sh"), "-ec", _UNPACK, "sh", home, package])


def vendor(program: str) -> str:
    """Return the path of a program that neither Debian nor conda-forge has."""
    found = shutil.which(program, path=f"{_PATH}:/opt/{program}/bin:/usr/share/{program}/bin")
    return found or pytest.skip(f"{program} is missing; its makers have packages")


def conda(package: str, program: str) -> Path:
    """Return the path of a program of conda-forge. `package` may name a version, as in `python=3.14`."""
    home = CACHE_DIR / package.replace("=", "-")
    return _fetch_from_conda(home / "bin" / program, package, home)


def host_python() -> Path:
    """Return `HOST_PYTHON`, and install it on this host first. Needs root."""
    require_root()
    home, link = HOST_PYTHON.parents[1], CACHE_DIR / "host-python"
    _fetch_from_conda(link / "bin" / HOST_PYTHON.name, "python=3.15", home, ["ln", "-sfn", home, link])
    return HOST_PYTHON


def copy_in_host_python() -> str:
    """Return the option of `mmdebstrap` that copies `HOST_PYTHON` into its image."""
    home = host_python().parents[1]
    return f"--customize-hook=copy-in {home} {home.parent}"


def _fetch_from_conda(program: Path, package: str, home: Path, *afterwards: Sequence[str | Path]) -> Path:
    if not program.exists() and shutil.which("micromamba", path=_PATH) is None:
        pytest.skip(f"{program.name} is missing, and so is micromamba, which would fetch it from conda-forge")
    create = ["micromamba", "create", "-y", "-q", "-p", home, "-c", "conda-forge", package]
    return fetch_once(program, create, *afterwards)


def fetch_once(path: Path, *commands: Sequence[str | Path]) -> Path:
    """Return `path`, which is cached between runs. If it does not exist, run `commands` to create it."""
    CACHE_DIR.mkdir(parents=True, exist_ok=True)
    with (CACHE_DIR / f"{path.relative_to(CACHE_DIR).parts[0]}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # another run may be at it
        if not path.exists():
            print(f"fetching {path.name} ...", file=sys.stderr, flush=True)
        for command in [] if path.exists() else commands:
            done = subprocess.run(
                command, capture_output=True, text=True, env=os.environ | {"PATH": _PATH}, check=False
            )
            if done.returncode:
                pytest.skip(f"{path.name} can't be had: {(done.stdout + done.stderr).strip()[-300:]}")
    return path


def require_root() -> None:
    """Skip the test for all but root."""
    if os.geteuid():
        pytest.skip("needs root")
