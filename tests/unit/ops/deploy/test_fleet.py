"""How parallel work on hosts reacts to signals."""

import os
import signal
import time
from contextlib import redirect_stdout
from threading import Semaphore, get_ident, main_thread

import pytest

from gossip.common.util.terminal import flush_output
from gossip.ops.deploy.fleet import Fleet
from tests.support.processes import DEADLINE_S


def test_every_signal_is_handled_even_if_a_worker_thread_receives_it() -> None:
    """The kernel may pick any thread, and such a signal does not wake a blocked main thread."""
    handled = Semaphore(0)

    def work(_: object) -> None:
        for _ in range(2):
            signal.pthread_kill(get_ident(), signal.SIGUSR1)
            assert handled.acquire(timeout=DEADLINE_S)

    before = signal.getsignal(signal.SIGUSR1)
    with pytest.raises(KeyboardInterrupt):
        Fleet().run_parallel(work, [None], lambda _: handled.release(), [signal.SIGUSR1])
    assert signal.getsignal(signal.SIGUSR1) == before


def test_a_signal_is_handled_even_if_the_main_thread_is_delayed_beyond_its_tick() -> None:
    """The handler of SIGUSR2 stands in for a busy machine, which keeps the interrupted thread waiting."""
    handled = Semaphore(0)

    def delay(*_: object) -> None:
        time.sleep(0.2)
        signal.raise_signal(signal.SIGUSR1)

    def work(_: object) -> None:
        time.sleep(0.05)  # to interrupt the main thread in the middle of its wait
        signal.pthread_kill(main_thread().ident, signal.SIGUSR2)
        assert handled.acquire(timeout=DEADLINE_S)

    before = signal.signal(signal.SIGUSR2, delay)
    try:
        with pytest.raises(KeyboardInterrupt):
            Fleet().run_parallel(work, [None], lambda _: handled.release(), [signal.SIGUSR1])
    finally:
        signal.signal(signal.SIGUSR2, before)


def test_results_go_to_stderr_if_ctrl_c_has_ended_their_reader(capsys: pytest.CaptureFixture[str]) -> None:
    reader, writer = os.pipe()
    handled = Semaphore(0)

    def work(_: object) -> None:
        os.close(reader)
        signal.pthread_kill(get_ident(), signal.SIGUSR1)
        assert handled.acquire(timeout=DEADLINE_S)
        fleet.board.finish("web-1", "updated")
        fleet.board.finish("web-2", "still drained")

    with open(writer, "w", encoding="utf-8") as pipe, redirect_stdout(pipe):
        fleet = Fleet()
        fleet.board.add_hosts(["web-1", "web-2"])
        with pytest.raises(KeyboardInterrupt):
            fleet.run_parallel(work, [None], lambda _: handled.release(), [signal.SIGUSR1])
        flush_output()
    printed = capsys.readouterr().err
    assert (printed.count("updated"), printed.count("still drained")) == (1, 1)
