"""A locustfile that runs the clients of `gossipd.py load` as Locust users, for tests from many hosts.

Each pull is one Locust request. As in `load`, misbehaving clients count towards neither rate nor latency.
The exit status follows the rule of `load`: pending pulls get their outcome, and an interrupted test fails.
"""

from __future__ import annotations

from argparse import SUPPRESS
from functools import cache, partial
from random import Random
from time import monotonic
from typing import Any

import gevent
from gevent.event import Event
from gevent.lock import Semaphore
from locust import User, events, task
from locust.env import Environment

from gossip.common.config.errors import ConfigError
from gossip.common.usage.arguments import CommandLineParser
from gossip.lab.load.clients import CLIENT_KINDS, HTTP_PROBLEM, PULLING_CLIENTS, LoadContext, speaks_http
from gossip.lab.load.locust_precision import keep_fractions_of_milliseconds
from gossip.lab.load.options import (
    add_client_arguments,
    add_credential_arguments,
    distribute_clients,
    parse_mix,
    parse_target,
    prepare_tls,
    read_tls_settings,
)
from gossip.lab.load.summary import GRACE_S, decide_exit_status
from gossip.lab.load.tally import ERROR_PAUSE_S, TIMEOUT_REASONS, BadReply, error_reason

_PREPARING = Semaphore()  # otherwise every user would resolve the host and read the secret at once
_stopping = Event()
_speaks_http = cache(speaks_http)


class Client(User):
    """A Locust user that repeats the interaction of one kind of client."""

    abstract = True
    kind: str

    def on_start(self) -> None:
        with _PREPARING:
            self._load = _shared_context(self.environment)

    @task
    def act(self) -> None:
        """Run one interaction, and report it to Locust if it is a pull. A failed pull has no latency."""
        began = monotonic()
        problem = None
        try:
            CLIENT_KINDS[self.kind](self._load)
        except (OSError, BadReply) as error:
            problem = error_reason(error)
        # Locust's rate extends to the last reply, so one slow reply after the end would lower it.
        if self.kind in PULLING_CLIENTS and (problem or not _stopping.is_set()):
            last_valid = self._load.checkers[self.kind].last_valid
            if (
                not last_valid
                and problem not in TIMEOUT_REASONS
                and _speaks_http(self._load.target, self._load.timeout_s)
            ):
                problem = f"{self._load.target} {HTTP_PROBLEM}"
            self.environment.events.request.fire(
                request_type="pull",
                name=self.kind,
                response_time=None if problem else 1000 * (monotonic() - began),
                response_length=0 if problem else len(last_valid),
                exception=problem,
                context={},
            )
        if problem:
            gevent.sleep(ERROR_PAUSE_S)


# Locust runs the User classes in this module's globals and displays their names, so name them by kind.
CLIENTS: dict[str, type[Client]] = {kind: type(kind, (Client,), {"kind": kind}) for kind in CLIENT_KINDS}
globals().update(CLIENTS)


@cache
def _shared_context(environment: Environment) -> LoadContext:
    """Return the LoadContext of this process's users. Raise ValueError or ConfigError for a wrong option."""
    options: Any = environment.parsed_options
    parse_mix(options.mix)
    target = parse_target("--host", environment.host or "", allow_remote=options.allow_remote)
    tls = read_tls_settings(getattr(options, "secret", ()), getattr(options, "set", ()))
    return LoadContext(target, options.timeout_s, Random(), prepare_tls(tls, target))


def check_arguments(environment: Environment, **_: object) -> None:
    """Exit with a one-line error if an argument is invalid. Workers get theirs from the master later."""
    options: Any = environment.parsed_options
    if not options.worker:
        try:
            _shared_context(environment)
        except (ValueError, ConfigError) as error:
            CommandLineParser().error(str(error))


def assign_weights(environment: Environment, **_: object) -> None:
    """Set the weight of each User class so that each kind gets as many users as in `load`."""
    options: Any = environment.parsed_options
    runner: Any = environment.runner
    mix = parse_mix(options.mix)
    counts = distribute_clients(mix, max(len(mix), runner.target_user_count))
    for kind, client in CLIENTS.items():
        client.weight = counts.get(kind, 0)


def await_pending_pulls(environment: Environment, **_: object) -> None:
    """Make a test wait for its last pulls. Locust would drop them, and pass a node that answered none."""
    options: Any = environment.parsed_options
    environment.stop_timeout = options.stop_timeout or options.timeout_s + GRACE_S
    _stopping.clear()


def fail_if_interrupted(environment: Environment, **_: object) -> None:
    """Set the exit status if Locust quits during a test that has a `--run-time`, as it does on a signal."""
    options: Any = environment.parsed_options
    if options.run_time and not options.worker and not _stopping.is_set():
        has_failed = environment.stats.total.num_failures > 0
        environment.process_exit_code = decide_exit_status(has_failed=has_failed, is_interrupted=True)


keep_fractions_of_milliseconds()
events.init_command_line_parser.add_listener(add_client_arguments)
# Without a default, because the master's default would replace the credentials that a worker was given.
events.init_command_line_parser.add_listener(
    partial(add_credential_arguments, default=SUPPRESS, include_in_web_ui=False)
)
events.init.add_listener(check_arguments)
# gevent's timers count from its last iteration, so the time of the imports would shorten `--run-time`.
events.init.add_listener(lambda **_: gevent.get_hub().loop.update_now())
events.test_start.add_listener(assign_weights)
events.test_start.add_listener(await_pending_pulls)
events.test_stopping.add_listener(lambda **_: _stopping.set())
events.quitting.add_listener(fail_if_interrupted)
events.test_start.add_listener(lambda **_: _shared_context.cache_clear())  # the web form may change options
