"""The progress bar of long commands."""

import io
import os
import sys
import termios

from gossip.common.util.progress import ProgressLine


def test_a_closed_terminal_does_not_end_the_command(monkeypatch):
    emulator, terminal = os.openpty()
    with io.TextIOWrapper(io.FileIO(terminal, "w"), "utf-8") as stderr, monkeypatch.context() as patch:
        patch.setattr(sys, "stderr", stderr)
        line = ProgressLine()
        line.draw("half")
        assert os.read(emulator, 100)
        os.close(emulator)
        line.draw("")


def test_a_long_line_does_not_wrap(monkeypatch):
    emulator, terminal = os.openpty()
    termios.tcsetwinsize(terminal, (24, 20))
    with io.TextIOWrapper(io.FileIO(terminal, "w"), "utf-8") as stderr, monkeypatch.context() as patch:
        patch.setattr(sys, "stderr", stderr)
        ProgressLine().draw("x" * 50)
        with io.FileIO(emulator) as screen:
            assert screen.read(100).count(b"x") == 19
