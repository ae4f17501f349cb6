"""Where simulations run: in processes of this machine, or on the machines of a Dask cluster."""

from __future__ import annotations

import argparse
import os
from concurrent.futures import Executor, ProcessPoolExecutor
from importlib import import_module
from multiprocessing import parent_process
from signal import SIG_DFL, SIGINT, signal
from threading import Thread

from gossip.config.arguments import bounded_int
from gossip.config.loader import ConfigError
from gossip.util.formatting import abbreviate, format_value
from gossip.util.program import install_extra_command


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add what `executor` takes. The results are the same with all of it."""
    add, jobs = parser.add_argument, os.cpu_count() or 1
    many = f"how many runs at once (default {jobs})"
    add("--jobs", metavar="N", type=bounded_int(1, 1024), default=jobs, help=many)
    add("--dask", metavar="ADDRESS", help="run on the Dask cluster with this scheduler")


def create_executor(jobs: int, dask: str | None) -> Executor:
    """Return what takes the runs; raise ConfigError if there is no such thing."""
    if dask is None:
        return ProcessPoolExecutor(jobs, initializer=init_worker)
    try:
        client = import_module("distributed").Client(dask)
    except ModuleNotFoundError:
        raise ConfigError(f"--dask needs distributed: {install_extra_command('dask')}") from None
    except (OSError, ValueError) as error:
        raise ConfigError(
            f"--dask {format_value(dask)}: {abbreviate(str(error))}; expected the scheduler's ip:port"
        ) from None
    pool: Executor = client.get_executor(pure=False)
    return pool


def init_worker() -> None:
    """Let a process end at Ctrl-C or with the one that started it, and not only after its run."""
    signal(SIGINT, SIG_DFL)
    Thread(target=_exit_with_parent, daemon=True).start()


def _exit_with_parent() -> None:
    if parent := parent_process():
        parent.join()
    os._exit(1)
