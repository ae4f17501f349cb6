"""A locustfile that runs the clients of `gossipd.py load` as Locust users, for tests from many hosts.

Each pull is one Locust request. As in `load`, misbehaving clients count towards neither rate nor latency.
"""

from __future__ import annotations

from functools import cache
from random import Random
from time import monotonic
from typing import Any

import gevent
from locust import User, events, task
from locust.env import Environment

from gossip.common.usage.arguments import CommandLineParser
from gossip.core.wire.address import Address
from gossip.lab.load.clients import CLIENT_KINDS, PULLING_CLIENTS, LoadContext
from gossip.lab.load.locust_precision import keep_fractions_of_milliseconds
from gossip.lab.load.options import add_client_arguments, distribute_clients, parse_mix, parse_target
from gossip.lab.load.tally import ERROR_PAUSE_S, BadReply, error_reason


class Client(User):
    """A Locust user that repeats the interaction of one kind of client."""

    abstract = True
    kind: str

    def on_start(self) -> None:
        self._load = _shared_context(
            _parse_environment(self.environment), self.environment.parsed_options.timeout_s
        )

    @task
    def act(self) -> None:
        """Run one interaction, and report it to Locust if it is a pull. A failed pull has no latency."""
        began = monotonic()
        problem = None
        try:
            CLIENT_KINDS[self.kind](self._load)
        except (OSError, BadReply) as error:
            problem = error_reason(error)
        if self.kind in PULLING_CLIENTS:
            self.environment.events.request.fire(
                request_type="pull",
                name=self.kind,
                response_time=None if problem else 1000 * (monotonic() - began),
                response_length=0 if problem else len(self._load.checkers[self.kind].last_valid),
                exception=problem,
                context={},
            )
        if problem:
            gevent.sleep(ERROR_PAUSE_S)


# Locust runs the User classes in this module's globals and displays their names, so name them by kind.
CLIENTS: dict[str, type[Client]] = {kind: type(kind, (Client,), {"kind": kind}) for kind in CLIENT_KINDS}
globals().update(CLIENTS)


@cache
def _shared_context(target: Address, timeout_s: float) -> LoadContext:
    """Return the LoadContext that this process's users share."""
    return LoadContext(target, timeout_s, Random())


def _parse_environment(environment: Environment) -> Address:
    """Return the target's address. Raise ValueError if the host or mix (argument or web form) is wrong."""
    options: Any = environment.parsed_options
    parse_mix(options.mix)
    return parse_target("--host", environment.host or "", allow_remote=options.allow_remote)


def check_arguments(environment: Environment, **_: object) -> None:
    """Exit with a one-line error if an argument is invalid. Workers get theirs from the master later."""
    options: Any = environment.parsed_options
    if not options.worker:
        try:
            _parse_environment(environment)
        except ValueError as error:
            CommandLineParser().error(str(error))


def assign_weights(environment: Environment, **_: object) -> None:
    """Set the weight of each User class so that each kind gets as many users as in `load`."""
    options: Any = environment.parsed_options
    runner: Any = environment.runner
    mix = parse_mix(options.mix)
    counts = distribute_clients(mix, max(len(mix), runner.target_user_count))
    for kind, client in CLIENTS.items():
        client.weight = counts.get(kind, 0)


keep_fractions_of_milliseconds()
events.init_command_line_parser.add_listener(add_client_arguments)
events.init.add_listener(check_arguments)
events.test_start.add_listener(assign_weights)
