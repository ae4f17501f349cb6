"""The reason of an `exec:` check keeps the cause, and omits performance data and passwords."""

from collections.abc import Callable
from pathlib import Path

import pytest

from gossip.common.config.checks import parse_check
from gossip.features.checks.output import OUTPUT_BYTES
from gossip.features.checks.runner import run_check
from tests.support.processes import DEADLINE_S

type ReasonOf = Callable[[str], str]
SHORT_CAUSE = "DB CRITICAL: 98 of 100 used"
LONG_CAUSE = "DB CRITICAL: the connection pool of the database shop is full, 98 of 100 used"


@pytest.fixture
def reason_of(tmp_path: Path) -> ReasonOf:
    def run(output: str) -> str:
        (tmp_path / "output").write_text(f"{output}\n", "utf-8")
        return run_check(parse_check(f"exec:sh -c 'cat {tmp_path}/output; exit 2'"), DEADLINE_S) or ""

    return run


@pytest.mark.parametrize("cause", [SHORT_CAUSE, LONG_CAUSE])
@pytest.mark.parametrize(
    "data",
    [
        "time=1m30s;5;10",
        "time=0.02s postgres=1;90;95;0;100",
        "time=1s lag=5;@10:20;~:30",
        "used=3;4;5 state=broken",
        pytest.param("'a b c d e f g h'=1s " * 500, id="beyond the limit"),
    ],
)
def test_performance_data_is_omitted(cause: str, data: str, reason_of: ReasonOf) -> None:
    assert reason_of(f"{cause} | {data}") == cause


@pytest.mark.parametrize(
    "data",
    [
        "time=0.02s",
        "users=98",
        " time=0,02s;  size=3KB;",
        "'C: used'=97% 'Bob''s'=U rate=-1.5e-3B/s",
        "api_token=5 used=3",
        "status=503 attempts=3 connect_time=0.02s total_time=9.5s size=0B",
    ],
)
def test_data_without_thresholds_goes_only_if_it_displaces_the_cause(data: str, reason_of: ReasonOf) -> None:
    assert reason_of(f"{LONG_CAUSE} | {data}") == LONG_CAUSE
    assert reason_of(f"{SHORT_CAUSE} | {data}") == f"{SHORT_CAUSE} | {data}".replace("token=5", "token=…")


@pytest.mark.parametrize("rest", ["rc=2; not mounted", "lag=93s exceeds 30s", "db=UP", "peer=10.0.0.1:80"])
def test_other_text_after_a_bar_stays(rest: str, reason_of: ReasonOf) -> None:
    assert reason_of(f"DB CRITICAL: down | {rest}") == f"DB CRITICAL: down | {rest}"


@pytest.mark.parametrize(
    "line",
    [
        "2027-01-01 12:00:00,123 | ERROR | app.health | upstream billing request failed | status=503",
        "CRITICAL: failed | status=503",
        "REPLICATION CRITICAL | lag=512s",
        "MySQL replication - [CRITICAL] | lag=512s",
        "CRITICAL | replication_lag=512s",
    ],
)
def test_a_value_that_is_the_cause_stays(line: str, reason_of: ReasonOf) -> None:
    assert reason_of(line) == line


@pytest.mark.parametrize("length", [1010, 5000, OUTPUT_BYTES])
def test_the_cause_at_the_end_of_a_long_line_survives(length: int, reason_of: ReasonOf) -> None:
    assert reason_of(" password=hunter2 was refused".rjust(length, "x")).endswith(" password=… was refused")


def test_a_password_that_the_limit_cuts_stays_hidden(reason_of: ReasonOf) -> None:
    assert reason_of(" at postgres://me:hunter".rjust(OUTPUT_BYTES, "x") + "2@db/shop").endswith("x at")
