"""Run simulations in parallel, in local worker processes or on a Dask cluster."""

import argparse
import os
import sys
from concurrent.futures import Executor, ProcessPoolExecutor
from importlib import import_module
from multiprocessing import get_context, parent_process
from signal import SIG_DFL, SIGINT, signal
from threading import Thread

from gossip.common.config.loader import ConfigError
from gossip.common.usage.arguments import bounded_int
from gossip.common.util.cores import count_usable_cores
from gossip.common.util.formatting import abbreviate, format_value
from gossip.common.util.program import install_extra_command


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add `--jobs` and `--dask`, the options for `create_executor`. Neither affects the results."""
    add = parser.add_argument
    many = "how many runs at once (default: one per usable core)"
    add("--jobs", metavar="N", type=bounded_int(1, 1024), default=count_usable_cores(), help=many)
    add("--dask", metavar="ADDRESS", help="run on the Dask cluster with this scheduler")


def create_executor(jobs: int, dask: str | None) -> Executor:
    """Return a pool of `jobs` processes, or an executor for the Dask scheduler at the address `dask`.

    Raise ConfigError if Dask is not installed or the scheduler cannot be reached.
    """
    if dask is None:
        # With the default, a fork server, a run that is killed ends with a warning about leaked semaphores.
        # Forking is safe here, as no thread has started yet, except with the system libraries of macOS.
        context = get_context("spawn" if sys.platform == "darwin" else "fork")
        return ProcessPoolExecutor(jobs, context, init_worker)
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
    """Make a worker process exit immediately on Ctrl-C or when its parent exits."""
    signal(SIGINT, SIG_DFL)
    Thread(target=_exit_with_parent, daemon=True).start()


def _exit_with_parent() -> None:
    """Block until the parent process has ended, then exit this process."""
    if parent := parent_process():
        parent.join()
    os._exit(1)
