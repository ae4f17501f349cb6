"""Real file systems that hang. Both kinds need root."""

import os
import subprocess
from contextlib import contextmanager

import pytest


@contextmanager
def mount_image(directory):
    """Mount a small ext4 file system, which `freeze` can stop, on the new `directory`."""
    if os.geteuid() or not os.path.exists("/dev/loop-control"):
        pytest.skip("the kernel cannot mount an image for this user")
    image = directory.with_suffix(".img")
    directory.mkdir()
    subprocess.run(["/sbin/mkfs.ext4", "-q", image, "8M"], check=True, capture_output=True)
    subprocess.run(["mount", "-o", "loop", image, directory], check=True)
    try:
        yield directory
    finally:
        subprocess.run(["umount", "-l", directory], check=True)


@contextmanager
def freeze(mount_point):
    """Make every write wait, even in a process that has been killed."""
    assert os.path.ismount(mount_point)
    subprocess.run(["/sbin/fsfreeze", "-f", mount_point], check=True)
    try:
        yield
    finally:
        subprocess.run(["/sbin/fsfreeze", "-u", mount_point], check=True)


@contextmanager
def hang_share(directory):
    """Cover `directory` with a FUSE mount that nobody serves, like a share whose server has gone."""
    if os.geteuid() or not os.path.exists("/dev/fuse"):
        pytest.skip("the kernel cannot mount FUSE for this user")
    with open("/dev/fuse", "r+b", buffering=0) as fuse:
        options = f"fd={fuse.fileno()},rootmode=40000,user_id=0,group_id=0"
        mount = ["mount", "-i", "-c", "-t", "fuse", "-o", options, "none", str(directory)]
        subprocess.run(mount, pass_fds=[fuse.fileno()], check=True)
        try:
            yield fuse  # once this is closed, every access fails instead
        finally:
            subprocess.run(["umount", "-c", "-l", directory], check=True)
