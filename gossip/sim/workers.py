"""Where simulations run: in processes of this machine, or on the machines of a Dask cluster."""

from __future__ import annotations

import argparse
import os
from concurrent.futures import Executor, ProcessPoolExecutor
from importlib import import_module
from multiprocessing import parent_process
from signal import SIG_DFL, SIGINT, signal
from threading import Thread

from gossip.config.arguments import whole
from gossip.config.loader import ConfigError
from gossip.util.formatting import cut, shown
from gossip.util.program import to_install


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add what `executor` takes. The results are the same with all of it."""
    add, jobs = parser.add_argument, os.cpu_count() or 1
    many = f"how many runs at once (default {jobs})"
    add("--jobs", metavar="N", type=whole(1, 1024), default=jobs, help=many)
    add("--dask", metavar="ADDRESS", help="run on the Dask cluster with this scheduler")


def executor(jobs: int, dask: str | None) -> Executor:
    """Return what takes the runs; raise ConfigError if there is no such thing."""
    if dask is None:
        return ProcessPoolExecutor(jobs, initializer=begin)
    try:
        client = import_module("distributed").Client(dask)
    except ModuleNotFoundError:
        raise ConfigError(f"--dask needs distributed: {to_install('dask')}") from None
    except (OSError, ValueError) as error:
        raise ConfigError(
            f"--dask {shown(dask)}: {cut(str(error))}; expected the scheduler's ip:port"
        ) from None
    pool: Executor = client.get_executor(pure=False)
    return pool


def begin() -> None:
    """Let a process end at Ctrl-C or with the one that started it, and not only after its run."""
    signal(SIGINT, SIG_DFL)
    Thread(target=_end_with_parent, daemon=True).start()


def _end_with_parent() -> None:
    if parent := parent_process():
        parent.join()
    os._exit(1)
