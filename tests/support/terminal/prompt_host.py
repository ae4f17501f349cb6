"""A process with the prompt on a fake node, for `test_prompt.py`: `prompt_host.py HISTORY_FILE`.

SIGUSR1 emits one notice, SIGUSR2 a burst of notices, SIGTERM closes the prompt.
"""

import signal
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[3]))

import gevent

from gossip.core.events import StateChanged
from gossip.core.settings import ShellSettings
from gossip.core.wire.address import Address
from gossip.features.shell.local import LocalShell
from gossip.features.shell.prompt import Prompt
from gossip.server.api import NodeApi
from gossip.server.commands.registry import REGISTRY, CommandResult, command
from tests.support.fake_node import FakeNodeApi

BURST = 40
CHANGED = Address("128.84.213.43", 9876)
TICKS = 30


@command("tick", "let another greenlet run many times beside the prompt, and tell of it")
def _tick(fake_node: NodeApi, args: list[str]) -> CommandResult:
    def tick() -> None:
        for _ in range(TICKS):
            gevent.sleep(0.01)
        fake_node.on_join(CHANGED)

    gevent.spawn(tick)
    return CommandResult(("ticking",))


@command("block-me", "wait for long, as a join of a silent node does")
def _wait(fake_node: NodeApi, args: list[str]) -> CommandResult:
    print("waiting", flush=True)
    gevent.sleep(600)
    return CommandResult(("waited",))


@command("block-deaf", "wait for long, while another thread receives SIGINT")
def _wait_deaf(fake_node, args):
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
    try:
        return _wait(fake_node, args)
    finally:
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGINT})


@command("break-watch", "have a bug in what watch shows")
def _break(fake_node: NodeApi, args: list[str]) -> CommandResult:
    fake_node.convergence = lambda: 1 / 0
    return CommandResult(("broken",))


@command("break-prompt", "have a bug in reading the next line")
def _break_prompt(fake_node, args):
    Prompt._read_line = lambda self: 1 / 0
    return CommandResult()


def _main() -> int:
    fake_node = FakeNodeApi()
    prompt = Prompt(LocalShell(fake_node), ShellSettings(history=sys.argv[1], keys="emacs"))
    fake_node.on_join = lambda address: prompt.notify(f"{address} --> 7")
    gevent.spawn(gevent.sleep, 3600)  # a node always waits for its next round
    gevent.signal_handler(signal.SIGUSR1, _emit_state_change, prompt, fake_node)
    gevent.signal_handler(signal.SIGUSR2, _burst, prompt)
    gevent.signal_handler(signal.SIGTERM, prompt.close)
    prompt.run([f"the fake node; {len(REGISTRY)} commands"])
    print(f"ended, stopped: {fake_node.is_stopped}")
    return 0


def _emit_state_change(prompt: Prompt, fake_node: FakeNodeApi) -> None:
    """Simulate a state change: a notice for the prompt, and an event for traces."""
    prompt.notify(f"{CHANGED} --> 7")
    fake_node.emit(StateChanged(CHANGED, 1, 7, 1_630_281_124, "first-hand"))


def _burst(prompt: Prompt) -> None:
    for number in range(BURST):
        prompt.notify(f"news {number}")
        gevent.sleep(0.02)


if __name__ == "__main__":
    sys.exit(_main())
