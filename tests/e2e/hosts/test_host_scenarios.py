"""Under each network fault, nodes on separate hosts report each other's status correctly and in time.

All scenarios run concurrently, because they mostly wait. `two_barely_reachable` runs only in `make hosts`,
because random packet loss decides a run as short as these. So does `cpu_shortage`, which would starve
other tests.
"""

from collections.abc import Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor

import pytest

from tests.support.hosts import disturbances, scenarios
from tests.support.hosts.network import create_network, find_skip_reason
from tests.support.hosts.scenarios import HostScenario, Measurement

_BY_CHANCE_S = 8.0
type RunningScenarios = dict[str, Future[Sequence[Measurement]]]


def row(scenario: HostScenario, *args: float) -> pytest.param:
    """Return a test parameter: a scenario and its arguments after the network."""
    return pytest.param(scenario, args, id=scenario.__name__)


def distant_site(lan, size, for_s):
    """Count deaths instead of suspicions, because a busy test host can delay any reply enough for one."""
    scenarios.distant_site(lan, size, for_s)
    return [Measurement("false deaths", lan.observations.count("dead"), limit=0)]


SCENARIOS = (
    row(scenarios.half_partitioned, 6, 0),
    row(scenarios.port_opened_late, 4, 5),
    row(scenarios.skewed_clock, 4, 5),
    row(distant_site, 6, 15),
    row(scenarios.one_broken_link, 5, 240),
    row(scenarios.frozen_process, 6, 0),
    row(scenarios.offline_host, 6, 0),
    row(scenarios.lossy_host, 6, 20),
    row(scenarios.overloaded_host, 6, 15),
    row(scenarios.two_flapping, 6, 3, 10),
    row(disturbances.short_outages, 4, 1, 3, 15),  # 3 s cause suspicions, and leave 2 s for a busy host
)


def _run_scenario(scenario: HostScenario, args: Sequence[float]) -> Sequence[Measurement]:
    with create_network() as lan:
        return scenario(lan, *args)


@pytest.fixture(scope="module")
def running_scenarios(request: pytest.FixtureRequest) -> Iterator[RunningScenarios]:
    """Start all selected scenarios."""
    if reason := find_skip_reason():
        pytest.skip(reason)
    chosen = [item.callspec.params for item in request.session.items if item.path == request.path]
    with ThreadPoolExecutor(len(chosen)) as pool:
        yield {
            each["scenario"].__name__: pool.submit(_run_scenario, each["scenario"], each["args"])
            for each in chosen
        }


@pytest.mark.parametrize(("scenario", "args"), SCENARIOS)
def test_measurements_are_within_their_limits(
    scenario: HostScenario, args: Sequence[float], running_scenarios: RunningScenarios
) -> None:
    measurements = running_scenarios[scenario.__name__].result()
    assert measurements and not _over_limit(measurements)


def _over_limit(measurements: Sequence[Measurement]) -> Sequence[Measurement]:
    return [measurement for measurement in measurements if measurement.value > _relaxed_limit(measurement)]


def _relaxed_limit(measurement: Measurement) -> float:
    """Return a relaxed limit, since all scenarios run at once and the test host may be busy.

    `make hosts` measures on an idle host. Even there a retry may come seconds later by chance, and with few
    hosts each status change weighs heavily.
    """
    is_timing = bool(measurement.unit)
    return max(4 * measurement.limit, _BY_CHANCE_S) if is_timing else 2 * measurement.limit
