"""A locustfile that runs the clients of `gossipd.py load` as Locust users, for tests from many hosts.

Each pull is one Locust request. As in `load`, misbehaving clients count towards neither rate nor latency.
The exit status follows the rule of `load`: pending pulls get their outcome, and a test fails if it is
interrupted or loses a worker.
"""

import logging
from argparse import SUPPRESS
from dataclasses import dataclass, field
from functools import cache, partial
from random import Random
from time import monotonic, time
from typing import Any

import gevent
from gevent.lock import Semaphore
from locust import User, events, task
from locust.env import Environment
from locust.runners import MasterRunner, WorkerRunner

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
from gossip.lab.load.summary import STRAGGLER_SHARE, decide_exit_status
from gossip.lab.load.tally import ERROR_PAUSE_S, TIMEOUT_REASONS, BadReply, error_reason

_PREPARING = Semaphore()  # otherwise every user would resolve the host and read the secret at once
_TIMER_SLACK_S = 0.5  # Locust starts the timer of `--run-time` shortly before it fires `test_start`
_REPORT_WAIT_S = 10.0  # how long a worker may take to report after its last pull
_REPEATS_S = 60.0  # more than the shed handshakes of one pull and their pauses take
_speaks_http = cache(speaks_http)


@dataclass
class Progress:
    """How far the latest test has come in this process.

    began, ended: the monotonic times of `test_start` and of the first `test_stopping` after it.
    rate_until: after the end, the Unix time up to which Locust measures the rate.
    awaited_workers: in a master, the workers that took part and have not reported their end of the test.
    """

    began: float | None = None
    ended: float | None = None
    pulls: int = 0
    rate_until: float = 0.0
    awaited_workers: set[str] = field(default_factory=set)

    def begin(self, environment: Environment, **_: object) -> None:
        if isinstance(environment.runner, MasterRunner):
            workers = environment.runner.clients
            self.awaited_workers = {worker.id for worker in workers.all if worker not in workers.missing}
        self.began = monotonic()
        self.ended = None
        self.pulls = 0

    def end(self, **_: object) -> None:
        if self.ended is None:
            self.ended = monotonic()
            self.rate_until = time()

    def observe_report(self, client_id: str, data: dict[str, Any], **_: object) -> None:
        """Note a worker's report. Its last one counts no users, and must not come before the test's end."""
        if data["user_count"]:
            self.awaited_workers.add(client_id)
        elif self.ended is not None:
            self.awaited_workers.discard(client_id)

    @property
    def duration_s(self) -> float:
        if self.began is None:
            return 0.0
        return (self.ended or monotonic()) - self.began


_progress = Progress()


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
        if self.kind in PULLING_CLIENTS:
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
            _progress.pulls += 1
            if _progress.ended is not None:
                self._keep_straggler_out_of_rate()
        if problem:
            gevent.sleep(ERROR_PAUSE_S)

    def _keep_straggler_out_of_rate(self) -> None:
        """Backdate the pull that was just reported if only a few users were still waiting, as `load` does.

        Locust's rate extends to the last reply, so one reply of 4 s would halve the rate of a 4 s test.
        """
        if self.environment.runner.user_count > STRAGGLER_SHARE * _progress.pulls:
            _progress.rate_until = time()
        stats = self.environment.stats
        for entry in (stats.total, stats.get(self.kind, "pull")):
            entry.last_request_timestamp = _progress.rate_until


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
    load = LoadContext(target, options.timeout_s, Random(), prepare_tls(tls, target))
    load.count_clients = lambda: environment.runner.user_count if environment.runner else 1
    return load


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
    environment.stop_timeout = options.stop_timeout or options.timeout_s + _REPEATS_S


def restore_stop_timeout(environment: Environment, **_: object) -> None:
    """Undo `await_pending_pulls` in a stopped worker, which would ignore its master for that long."""
    options: Any = environment.parsed_options
    if options.worker:
        environment.stop_timeout = options.stop_timeout


def send_last_report(environment: Environment, **_: object) -> None:
    """Make a worker report as soon as it has stopped. With `--autoquit`, its next report may be too late."""
    runner = environment.runner
    if isinstance(runner, WorkerRunner):
        report: dict[str, Any] = {}
        environment.events.report_to_master.fire(client_id=runner.client_id, data=report)
        runner.send_message("stats", report)


def await_last_reports(environment: Environment, **_: object) -> None:
    """Make a master that is about to quit wait until its workers have reported their pending pulls.

    Locust waits only 0.5 s, which is too short for a pull to time out. A master that stays up, as after the
    web UI's Stop button, has already waited for its users, so its workers are not told to quit.
    """
    runner = environment.runner
    if isinstance(runner, MasterRunner) and runner.user_count:
        runner.send_message("quit")
        with gevent.Timeout(environment.stop_timeout + _REPORT_WAIT_S, False):
            while runner.user_count:  # a worker's last report counts no users
                gevent.sleep(0.05)


def set_exit_status(environment: Environment, **_: object) -> None:
    """Fail a test that got no answer, lost a worker or ended early. Locust judges all other tests."""
    options: Any = environment.parsed_options
    if options.worker:
        return
    total = environment.stats.total
    has_pulled = _progress.began is not None and any(CLIENTS[kind].weight for kind in PULLING_CLIENTS)
    is_unanswered = has_pulled and total.num_requests == total.num_failures
    if is_unanswered:
        logging.getLogger(__name__).error("No pull was answered by %s", environment.host)
    if lost := ", ".join(sorted(_progress.awaited_workers)):
        logging.getLogger(__name__).error("These results are partial, because a worker was lost: %s", lost)
    has_failed = is_unanswered or bool(lost)
    is_timed = options.run_time and not environment.shape_class  # a load shape decides when its test ends
    is_interrupted = bool(is_timed) and _progress.duration_s < options.run_time - _TIMER_SLACK_S
    if has_failed or is_interrupted:
        environment.process_exit_code = decide_exit_status(
            has_failed=has_failed or total.num_failures > 0, is_interrupted=is_interrupted
        )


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
events.test_start.add_listener(_progress.begin)
events.worker_report.add_listener(_progress.observe_report)
events.test_stopping.add_listener(_progress.end)
events.test_stop.add_listener(restore_stop_timeout)
events.test_stop.add_listener(send_last_report)
events.test_stop.add_listener(await_last_reports)
events.quitting.add_listener(set_exit_status)
events.test_start.add_listener(lambda **_: _shared_context.cache_clear())  # the web form may change options
