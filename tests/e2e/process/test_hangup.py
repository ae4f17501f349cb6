"""SIGHUP reloads, unless the node's terminal has just gone."""

import os
import signal
from contextlib import closing
from pathlib import Path

import pytest

from gossip.process import hangup
from tests.support.polling import wait_until
from tests.support.processes import GOSSIPD, HOST, free_ports
from tests.support.terminal.emulator import Terminal

NOHUP = ["sh", "-c", 'trap "" HUP; exec "$@"', "sh"]


@pytest.mark.parametrize(
    ("prefix", "options"),
    [([], []), ([], ["--no-shell"]), (NOHUP, ["--no-shell"])],
    ids=["shell", "plain", "nohup"],
)
def test_sighup_reloads_in_a_terminal(tmp_path: Path, prefix: list[str], options: list[str]) -> None:
    log = tmp_path / "log"
    command = [*prefix, *GOSSIPD, "--listen", f"{HOST}:{free_ports(1)[0]}", "--log-file", str(log), *options]

    def count(event: str) -> int:
        return log.read_text().count(f'"event":"{event}"') if log.exists() else 0

    with closing(Terminal(tmp_path, command)) as terminal:
        wait_until(lambda: count("control_opened"), "the start")
        terminal.child.send_signal(signal.SIGHUP)
        wait_until(lambda: count("settings_reloaded"), "the reload")
        if prefix:
            terminal._hang_up()
            wait_until(lambda: count("settings_reloaded") == 2, "that the node outlives its terminal")
            terminal.child.terminate()
        assert terminal.hang_up_and_wait() == 0


@pytest.mark.parametrize(
    ("steps", "together_s", "expected"),
    [
        ("close signal", 60, ["stop"]),
        ("signal close wait", 60, ["reload", "stop"]),
        ("close forget signal", 0, ["reload"]),
    ],
)
def test_the_signal_and_the_loss_of_the_terminal_stop_the_node_only_together(
    steps: str, together_s: float, expected: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(hangup, "_POLL_S", 0.01)
    monkeypatch.setattr(hangup, "_TOGETHER_S", together_s)
    window, terminal = os.openpty()
    calls = []
    handler = hangup.HangupHandler(
        terminal, reload=lambda: calls.append("reload"), stop=lambda: calls.append("stop")
    )
    actions = {
        "close": lambda: os.close(window),
        "signal": handler.handle_signal,
        "wait": lambda: wait_until(lambda: "stop" in calls),
        "forget": lambda: wait_until(lambda: handler._terminal is None),
    }
    for step in steps.split():
        actions[step]()
    os.close(terminal)
    assert calls == expected
