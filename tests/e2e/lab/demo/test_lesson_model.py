"""The lesson's JavaScript model reaches the same beliefs as simulated nodes, given the same queries."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import pytest
from playwright.sync_api import Browser, Page

from gossip.core.adversary.attacks import STRATEGIES, Attack, AttackContext
from gossip.core.effects import ReplyStep, SendRequest
from gossip.core.events import RequestPurpose
from gossip.core.settings import (
    AttentionSettings,
    GossipSettings,
    NodeSettings,
    PullSettings,
    Settings,
    StreamSettings,
    SuspicionSettings,
)
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.reply import RawReply, RequestFailure
from gossip.lab.replay.standalone import STATIC
from gossip.lab.sim.node import SimNode
from gossip.lab.sim.scenario import Links
from gossip.lab.sim.world import SimulatedWorld

PEOPLE, LIAR, LIE = 20, 11, 2
ROUND_S, TAKES = 100.0, 0.2  # a whole second is a tick of the lesson's clock
WARM_UP, ROUNDS = 12, 15
ADDRESSES = [Address(f"10.0.0.{number}", 5001) for number in range(1, PEOPLE + 1)]
ANN = ADDRESSES[0]


def _lies(scene: AttackContext) -> Iterator[Entry]:
    return (Entry(ANN, scene.now, LIE) for entry in scene.targets if entry.address == ANN)


def _answer(scene: AttackContext) -> Iterator[ReplyStep]:
    yield scene.build_table(_lies(scene))


class UnsignedWorld(SimulatedWorld):
    """A world in which signed records are stripped, as for Pygossip nodes."""

    def _deliver_result(self, actor: SimNode, peer: Address, result: RawReply | RequestFailure) -> None:
        if isinstance(result, RawReply):
            lines = result.data.splitlines(keepends=True)
            result = RawReply(
                end=result.end, data=b"".join(line for line in lines if not line.startswith(b"#"))
            )
        super()._deliver_result(actor, peer, result)


@dataclass
class Played:
    """A simulator run: who queried whom, and each node's belief about Ann after each round."""

    asked: list[dict[str, Any]]
    believed: list[list[int]]
    checks: int  # queries to Ann that were caused by second-hand updates


def play(trust: str, seed: int) -> Played:
    links = Links(delay_low_s=TAKES * ROUND_S / 2, delay_high_s=TAKES * ROUND_S / 2)
    world = (SimulatedWorld if trust == "seal" else UnsignedWorld)(seed, links)
    for address in ADDRESSES:
        world.add_node(_settings(address, trust), address)
    played, began = Played([], [], 0), WARM_UP * ROUND_S

    def note(actor: SimNode, call: SendRequest) -> None:
        at = (world.now - began) / ROUND_S
        if call.purpose is RequestPurpose.ROUND and at + TAKES / 2 > 0:
            asker, other = ADDRESSES.index(actor.address), ADDRESSES.index(call.peer)
            played.asked.append({"asker": asker, "other": other, "at": at})
        played.checks += call.purpose is RequestPurpose.PROBE and at > 0

    world.on_request.append(note)
    world.run_until(began)
    assert all(
        len(actor.node.views.members(world.read_clock(actor))) == PEOPLE for actor in world.nodes.values()
    )
    ann, liar = world.nodes[ANN], world.nodes[ADDRESSES[LIAR]]
    world.apply_output(ann, ann.node.set_state(7, world.read_clock(ann)))
    world.apply_output(liar, liar.node.adversary.set_strategy("about_ann"))
    for turn in range(1, ROUNDS + 1):
        world.run_until(began + turn * ROUND_S)
        entries = [actor.node.table.entry_of(ANN) for actor in world.nodes.values()]
        played.believed.append([entry.state for entry in entries if entry is not None])
    return played


def _settings(address: Address, trust: str) -> Settings:
    return Settings(
        node=NodeSettings(
            listen=str(address), join=tuple(str(each) for each in ADDRESSES if each != address), state=4
        ),
        gossip=GossipSettings(trust="hearsay" if trust == "newest" else "verify", interval_s=ROUND_S),
        streams=StreamSettings(dialled=0),
        suspicion=SuspicionSettings(first_answer_s=60.0, silent_s=3600.0),
        pull=PullSettings(pull_timeout_s=60.0),
        # Probes caused by an update are sent at once.
        attention=AttentionSettings(jitter_rounds=0.0, cooldown_rounds=0.0, distrust_s=86_400.0),
    )


@pytest.fixture(scope="module")
def model(browser: Browser) -> Iterator[Page]:
    page = browser.new_page()
    source = (STATIC / "lesson_model.js").read_text("utf-8")
    page.add_script_tag(type="module", content=f"{source}\nwindow.talks = {{ play, beliefAt }};")
    page.wait_for_function("window.talks")
    yield page
    page.close()


@pytest.mark.parametrize("seed", [1, 2, 3])
@pytest.mark.parametrize("trust", ["newest", "owner", "seal"])
def test_the_model_matches_real_nodes_after_each_round(
    trust: str, seed: int, model: Page, monkeypatch: pytest.MonkeyPatch
) -> None:
    about_ann = Attack("give Ann a new number", _answer, lambda scene: scene.build_updates(_lies(scene)))
    monkeypatch.setitem(STRATEGIES, "about_ann", about_ann)
    played = play(trust, seed)
    assert any(LIE in believed for believed in played.believed) == (trust == "newest")
    got = model.evaluate(
        """([asked, trust, people, rounds, liar, lie, takes]) => {
            const start = Array.from({ length: people }, () => ({ number: 4, since: -99 }));
            start[0] = { number: 7, since: 0 };
            const world = { owner: 0, liars: new Set([liar]), lie, away: new Set(), trust, takes };
            const all = talks.play(start, asked, world);
            const of = (person, at) => talks.beliefAt(start[person], all[person], at).number;
            const after = (_, round) => start.map((_, person) => of(person, round + 1));
            const checks = all.flat().filter(({ checks, at }) => checks && at + takes < rounds);
            return [Array.from({ length: rounds }, after), checks.length];
        }""",
        [played.asked, trust, PEOPLE, ROUNDS, LIAR, LIE, TAKES],
    )
    assert got == [played.believed, played.checks]
