"""The scorecard: aggregating runs into cells, evaluating targets, formatting, and a small end-to-end run."""

import json
import math
import re
from pathlib import Path

import pytest
from msgspec.structs import replace

from gossip.cli import main
from gossip.core.adversary.attacks import STRATEGIES
from gossip.lab.sim import scorecard
from gossip.lab.sim.results import RunResult
from gossip.lab.sim.scorecard import (
    LIAR_SHARES,
    Cell,
    build_cell_scenario,
    evaluate_targets,
    iter_cell_keys,
    summarize_cell,
)
from tests.support import launch
from tests.support.processes import GOSSIPD, ROOT, environment

ATTACKS_MD = ROOT / "docs" / "internals" / "ATTACKS.md"
CALM = RunResult(
    seed=1,
    nodes=10,
    liars=0,
    interval_s=3.0,
    rounds=30.0,
    member_hours=10 * 100 / 3600,
    news=(2.0, 4.0),
    news_98=(2.0, 4.0),
    news_99=(2.0, 4.0),
    unknown=0,
    deaths=(),
    deaths_all=(),
    missed=0,
    wrong=0,
    strikes=0,
    distrusted=0,
    caught=0.0,
    connections=300,
    bytes=0,
    outside=0,
    victim=0,
    poisoned=(0.0, 0.0),
    converged=0.0,
    arrivals=(),
)


def lied_to(**found: object) -> RunResult:
    found = {"news_99": found.get("news", CALM.news), **found}
    return replace(CALM, **({"liars": 3, "member_hours": 7 * 100 / 3600} | found))


def cell(*runs: RunResult, attack: str = "forge", share: float = 0.3, trust: str = "verify") -> Cell:
    return summarize_cell(attack, share, trust, runs, [CALM])


def test_a_cell_is_a_multiple_of_the_attack_free_runs() -> None:
    found = cell(lied_to(news=(3.0, 9.0), connections=900), lied_to(news=(3.0, 3.0), connections=600))
    assert (found.news_p50, found.news_p99) == (3.0, 9.0)
    assert (found.news_p50_x, found.news_p99_x) == (1.5, 2.25)
    assert (found.pulls, found.pulls_x) == (2.5, 2.5)
    assert (found.trials, found.news, found.unknown) == (2, 4, 0)


def test_a_cell_takes_peak_poisoning_and_victim_rate_and_sums_harm() -> None:
    one = lied_to(poisoned=(0.0, 0.4, 0.1), victim=10, wrong=1, strikes=2, distrusted=3, caught=1.0)
    two = lied_to(poisoned=(0.0, 0.2, 0.3), victim=5, wrong=1, strikes=1, distrusted=0, caught=0.0)
    found = cell(one, two, trust="hearsay")
    assert (found.poisoned, found.poisoned_last) == (0.4, 0.2)
    assert (found.wrong, found.strikes, found.distrusted, found.caught) == (2, 3, 3, 0.5)
    assert found.victim == 1.0


def test_the_victim_rate_is_per_started_hour() -> None:
    in_two_hours = lied_to(victim=20, member_hours=7 * 1.5)
    assert cell(in_two_hours).victim == 1.0
    assert cell(replace(in_two_hours, member_hours=7 * 1.0)).victim == 2.0


def test_a_lost_update_counts_as_infinitely_slow() -> None:
    found = cell(lied_to(news=(2.0,) * 199, unknown=1))
    assert (found.news_p50, found.news_p99, found.unknown, found.news) == (2.0, 2.0, 1, 200)
    found = cell(lied_to(news=(), unknown=2))
    assert (found.news_p50, found.news_p99) == (math.inf, math.inf)
    assert "never" in scorecard.format_scorecard([found])[3]
    assert json.loads(json.dumps(scorecard.scorecard_to_json([found])))["cells"][0]["news_p50"] is None


def test_only_violations_and_poisoning_in_verify_mode_are_unsafe() -> None:
    poison = lied_to(poisoned=(0.1, 0.0))
    assert cell(poison).is_unsafe
    assert not cell(poison, trust="hearsay").is_unsafe
    assert cell(lied_to(violation="x (round 3.00)"), trust="hearsay").is_unsafe
    assert not cell(lied_to(news=(90.0, 90.0), wrong=5, victim=900)).is_unsafe


def met(*cells: Cell) -> list[bool]:
    return [verdict.met for verdict in evaluate_targets([cell(CALM, attack="", share=0.0), *cells])]


def test_each_target_is_judged_by_the_cells_it_is_about() -> None:
    slow = lied_to(news=(4.1, 4.1))  # 2.05 of the median
    assert met(cell(lied_to())) == [True, True, True]
    assert met(cell(lied_to(poisoned=(0.1, 0.0)))) == [False, True, True]
    assert met(cell(slow)) == [True, False, True]
    assert met(cell(lied_to(victim=11))) == [True, True, False]
    assert met(cell(slow, share=0.5), cell(lied_to())) == [True] * 3
    assert met(cell(slow, trust="hearsay"), cell(lied_to())) == [True] * 3
    assert met(cell(lied_to(wrong=1)), cell(lied_to(), attack="slander")) == [True] * 4
    assert met(cell(lied_to(wrong=1), attack="slander")) == [True, True, False, True]


def test_a_missed_target_names_the_worst_cell_first() -> None:
    late = [cell(lied_to(news=(at, at)), attack=name) for name, at in (("frame", 6.0), ("sybil", 9.0))]
    found = {verdict.target: verdict.found for verdict in evaluate_targets([*late, cell(lied_to())])}
    assert found["honest updates at 30%, median: <= 2.0 x"] == (
        "sybil at 30% 4.50, frame at 30% 3.00; the other 1 cells meet it"
    )
    assert found["0 % poisoned, every attack and share"] == "at most 0.00%"


def test_a_little_poison_is_not_shown_as_none() -> None:
    row = scorecard.format_scorecard([cell(lied_to(poisoned=(0.0001,)))])[3].split()
    assert row[3:5] == ["0.01", "%"]


def test_every_attack_is_played_at_every_share_in_both_modes_after_the_attack_free_one() -> None:
    columns = list(iter_cell_keys(list(STRATEGIES)))
    assert len(columns) == 2 * (1 + len(STRATEGIES) * len(LIAR_SHARES)) == len(set(columns))
    assert columns[0] == ("", 0.0, "verify")
    scenario = build_cell_scenario(("forge", 0.3, "hearsay"), 50, 7)
    assert (scenario.nodes, scenario.liars, scenario.attack, scenario.seed) == (50, 0.3, "forge", 7)
    assert scenario.settings.gossip.trust == "hearsay"


def test_a_small_scorecard(tmp_path: Path) -> None:
    argv = "sim --scorecard --attack forge --nodes 5 --trials 1 --seed 3 --json --jobs 2"
    command = [*GOSSIPD, *argv.split()]
    ran = launch.run(command, env=environment(tmp_path))
    cells = json.loads(ran.stdout)["cells"]
    by = {(one["attack"], one["share"], one["trust"]): one for one in cells}
    assert len(by) == len(cells) == 12
    assert by["", 0.0, "verify"]["news_p50_x"] == 1.0
    assert all(one["poisoned"] == 0 for one in cells if one["trust"] == "verify")
    assert by["forge", 0.3, "hearsay"]["poisoned"] > 0.1


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ("--attack nice", 'gossipd: --attack "nice": expected "garbage" or '),
        ("--nodes 1", "--nodes: expected a whole number from 2 to 10000"),
        ("--trials 0", "--trials: expected a whole number from 1 to"),
        ("--jobs 0", "--jobs: expected a whole number from 1 to"),
        ("--seed -1", "--seed: expected a whole number from 0 to"),
        ("--worst README.md", '--worst "README.md": expected a file with a table of the attacks'),
        ("--loss 0.1", "unrecognized arguments: --loss 0.1"),
    ],
)
def test_an_invalid_argument_is_a_one_line_error(
    capsys: pytest.CaptureFixture[str], words: str, expected: str
) -> None:
    try:
        status = main.main(["sim", "--scorecard", *words.split()])
    except SystemExit as stopped:
        status = stopped.code
    assert status == 2
    error = capsys.readouterr().err
    assert expected in error
    assert error.count("\n") == 1


def test_the_page_has_a_row_for_each_attack_in_order() -> None:
    rows = re.findall(r"^\| `(\w+)` \|(?: [^|]+ \|){2} ([^|]*) \|$", ATTACKS_MD.read_text(), re.M)
    assert [attack for attack, _ in rows] == list(STRATEGIES)
    assert all(re.fullmatch(r"\d+ % false|\d+\.\d x (time|calls)|nothing", worst) for _, worst in rows)


def test_a_row_gets_the_worst_of_its_attack_alone() -> None:
    page = "| attack | worst |\n| `max` | lies | 3.0 x calls |\n| `forge` | more | - |\n"
    assert scorecard.has_attack_table(page) and not scorecard.has_attack_table("| `max` |\n")

    def worst(*cells: Cell) -> str:
        *before, last = scorecard.fill_in_worst_results(page, cells).splitlines()
        assert before == page.splitlines()[:2]
        return last.removeprefix("| `forge` | more | ").removesuffix(" |")

    calm, slow = cell(lied_to(), trust="hearsay"), cell(lied_to(news=(3.0, 3.0)))
    assert worst(calm, cell(lied_to())) == "nothing"
    assert worst(calm, cell(lied_to()), slow) == "1.5 x time"
    assert worst(calm, cell(lied_to(connections=3000)), slow).endswith(" x calls")
    assert worst(cell(lied_to(poisoned=(0.91, 0.2)), trust="hearsay"), slow) == "91 % false"
