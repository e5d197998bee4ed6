"""When an orchestrator splits a model for speed, how it cuts the stages, and when it undoes that."""

from __future__ import annotations

import random
from collections import defaultdict
from collections.abc import Callable
from dataclasses import replace
from itertools import combinations
from typing import Any

import pytest

from dcnr.client.routing import Router
from dcnr.ids import PeerId
from dcnr.model.analysis import analyse
from dcnr.model.inference_memory import memory
from dcnr.model.rewrite import SERVING, rewritten
from dcnr.model.templates import gpt
from dcnr.orchestrator.inference.latency import HOP_S, StageSpeed, predict
from dcnr.orchestrator.inference.splitting import ends_by_speed, layout_of
from dcnr.orchestrator.primary import PrimaryRole
from dcnr.orchestrator.standby.role import StandbyRole
from dcnr.protocol import messages as m
from tests.orchestrator.test_replicas import LIMITS, Bench
from tests.runtime.transport.community import community

NETWORK = analyse(gpt(layers=4, dim=512, heads=2, vocab=8000, context=40).definition())
LAYOUT = layout_of(rewritten(NETWORK, SERVING), "int8")


class Lan(Bench):
    """Machines a, b, ... with these GFLOP/s, which load at once. ``whole`` and ``stage`` change what their replicas report."""

    def __init__(self, *gflops: float, **capabilities: Any) -> None:
        super().__init__(network=NETWORK)
        self.whole, self.stage = defaultdict[str, Any](dict), dict[str, Any]()
        for name, speed in zip("abcd", gflops, strict=False):
            self.join(name, speed, **{"hostname": name} | capabilities)
        self.follow()

    def run(self, seconds: float = 50.0) -> Lan:
        self.wait(seconds, self._heartbeats)
        return self

    def _heartbeats(self) -> None:
        for peer, node in self.effects.nodes.items():
            speeds = {"prefill_per_s": 2.5 * node.capabilities.gflops, "tokens_per_s": node.capabilities.gflops}
            node.servings = tuple(
                replace(
                    m.ServingState(serving=id, state="ready", slots=4, preemptible=order.preemptible),
                    **self.stage if order.parts else speeds | self.whole[peer],
                )
                for id, order in self.asked[peer].items()
            )

    def change(self, name: str, **fields: Any) -> None:
        self.effects.nodes[PeerId(name)] = replace(self.effects.nodes[PeerId(name)], **fields)

    def hosts(self, *, split: bool = True) -> str:
        return "".join(p for p, asked in self.asked.items() for order in asked.values() if bool(order.parts) == split)

    @property
    def comparison(self) -> m.SplitComparison:
        return self.models.comparisons()[0]

    def undone(self) -> list[str]:
        return [event.data["reason"] for event in self.events if event.kind == "split_undone"]


def test_the_prediction_follows_the_slowest_stage_or_link_and_counts_the_head_once() -> None:
    half = StageSpeed(prefill_per_s=25, tokens_per_s=5, share=0.5, round_trip_s=0.04)
    assert predict([replace(half, share=1.0)], 1000).response_s(11) == pytest.approx(42)
    assert 20 < predict([half, half], 1000).first_token_s < 23
    assert 40 < predict([half, replace(half, prefill_per_s=12.5)], 1000).first_token_s < 44
    assert 80 < predict([replace(half, bytes_per_s=1e5), half], 1000, 8000).first_token_s < 84
    slow_head = predict([half, replace(half, tokens_per_s=1)], 1000, head_share=0.5)
    assert slow_head.token_s == pytest.approx(0.25 / 5 + 0.75 + 0.04 + 2 * HOP_S)


@pytest.mark.parametrize("seed", range(10))
def test_no_cuts_within_memory_have_a_faster_slowest_stage(seed: int) -> None:
    draw, end = random.Random(seed), len(LAYOUT.vnodes)
    speeds = {PeerId(name): draw.uniform(1, 3) for name in "abc"}
    rooms = {peer: int(draw.uniform(0.4, 0.7) * LAYOUT.size(0, end, 100)) for peer in speeds}
    slowest = {
        (a, b, end): max(
            share / speed for share, speed in zip(LAYOUT.shares((a, b, end)), speeds.values(), strict=True)
        )
        for a, b in combinations(LAYOUT.cuts[:-1], 2)
        if all(LAYOUT.size(*span, 100) <= rooms[p] for p, span in zip(rooms, ((0, a), (a, b), (b, end)), strict=True))
    }
    ends = tuple(ends_by_speed(LAYOUT, rooms, speeds.__getitem__, 100))
    assert slowest[ends] == pytest.approx(min(slowest.values()), rel=0.002)


@pytest.mark.parametrize(
    ("gflops", "shares"), [((10,) * 4, (0.25,) * 4), ((30, 10), (0.75, 0.25)), ((10, 10, 0.5), (0.5, 0.5))]
)
def test_stages_are_cut_by_speed_beside_the_whole_replicas(gflops: tuple[float], shares: tuple[float]) -> None:
    lan = Lan(*gflops)
    lan.whole["a"] = {"mean_prompt_tokens": 1000, "mean_completion_tokens": 10}
    assert (lan.run().hosts(), lan.hosts(split=False)) == ("abcd"[: len(shares)], "ab")
    assert lan.comparison.forecasts[1].shares == pytest.approx(shares, abs=0.01)
    whole, _, split = lan.told[1].replicas
    assert 1.15 < split.prefill_per_s / whole.prefill_per_s < 1 / shares[0]


def test_a_split_for_memory_is_cut_by_speed() -> None:
    needs = memory(NETWORK, "int8", LIMITS)
    lan = Lan(30, 10, memory_bytes=needs.fixed + needs.least - 1).run()
    (order,) = lan.asked[PeerId("a")].values()
    shares = LAYOUT.shares([len(order.parts[0].vnodes), len(LAYOUT.vnodes)])
    assert shares[[part.host.peer for part in order.parts].index("a")] == pytest.approx(0.75, abs=0.01)
    assert "as the spare" in lan.comparison.reason


@pytest.mark.parametrize(
    ("capabilities", "second", "reason"),
    [
        ({}, {"latency_s": 0.04}, "near each other"),
        ({}, {"unreachable": {"a": 0.0}}, "near each other"),
        ({"hostname": "one"}, {}, "near each other"),
        ({"hostname": "one", "pinned_cores": (0,)}, {}, "near each other"),
        ({"upload_limit_bytes_per_s": 5e4}, {}, "times as fast"),
        ({"often_away": True}, {}, "often paused"),
        ({}, {"leaving": True}, "1 PNode: paused"),
        ({}, {"trains": True}, "1 PNode: busy with training"),
        ({}, {"foreign_bytes": 1 << 30}, "too little free memory"),
    ],
)
def test_unsuitable_machines_get_no_stage(capabilities: dict[str, Any], second: dict[str, Any], reason: str) -> None:
    lan = Lan(10, 10, **capabilities)
    lan.change("b", **second)
    assert not lan.run().hosts()
    assert reason in lan.comparison.reason


def test_pnodes_that_are_pinned_to_different_cores_count_as_machines() -> None:
    lan = Lan(10, hostname="one", pinned_cores=(0,))
    lan.join("b", hostname="one", pinned_cores=(1,))
    assert lan.run().hosts() == "ab"


def test_a_model_that_answers_at_once_is_not_split() -> None:
    lan = Lan(250, 250)
    lan.whole["a"] = {"mean_prompt_tokens": 500, "mean_completion_tokens": 1}
    whole, split = lan.run().comparison.forecasts
    assert whole.response_s > 1.5 * split.response_s
    assert not lan.hosts()


@pytest.mark.parametrize("role", [PrimaryRole(split_for_speed=False), StandbyRole])
def test_a_standby_and_an_orchestrator_with_the_switch_do_not_split(role: Any) -> None:
    lan = Lan(10, 10)
    lan.effects.why_no_splits = role.why_no_splits
    assert (lan.run().hosts(), lan.comparison.reason) == ("", role.why_no_splits)


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        (lambda lan: lan.whole["a"].update(waiting=1), "requests are queued"),
        (lambda lan: lan.follow(2, replicas=2), "requests are queued"),
        (lambda lan: lan.whole.update(a={"state": "loading"}, b={"state": "loading"}), "as the spare"),
        (lambda lan: lan.stage.update(mean_prompt_tokens=20, mean_completion_tokens=300), "no longer faster"),
        (lambda lan: lan.stage.update(serving_class="torch"), "other tokens"),
        (lambda lan: lan.stage.update(state="failed", reason="a crash"), "a crash"),
        (lambda lan: lan.change("b", leaving=True), "paused"),
        (lambda lan: lan.change("b", trains=True), "busy with training"),
        (lambda lan: lan.whole["b"].update(serving="other", open=1), "needs its machines"),
        (lambda lan: setattr(lan.effects, "session_states", lambda: {"s": "waiting"}), "session waits"),
        (lambda lan: setattr(lan.effects, "session_states", lambda: {"s": "running"}), "first choice"),
        (lambda lan: lan.follow(2, avoid=("a",)), "does not reach"),
        (lambda lan: [lan.join(name, hostname=name) for name in "cd"], "more machines"),
        (lambda lan: lan.models.gone(1), "no client"),
    ],
)
def test_a_split_is_undone(change: Callable[[Lan], object], reason: str) -> None:
    lan = Lan(10, 10).run()
    assert lan.hosts() == "ab"
    change(lan)
    assert not lan.run().hosts()
    assert [reason in found for found in lan.undone()] == [True]


@pytest.mark.parametrize(("tokens", "hosts"), [(30, "ab"), (500, "")])
def test_only_a_long_prefill_shows_that_a_split_is_slower_than_predicted(tokens: int, hosts: str) -> None:
    lan = Lan(10, 10).run()
    lan.stage = {"prefill_tokens": tokens}
    lan.run(4).stage = {"prefill_per_s": 24.0}
    assert lan.run().hosts() == hosts


def test_one_slow_prompt_does_not_skew_the_stages() -> None:
    lan = Lan(10, 10).run(15)
    lan.whole["b"] = {"prefill_per_s": 6.0}
    assert (lan.run().hosts(), lan.comparison.forecasts[1].shares) == ("ab", pytest.approx((0.5, 0.5), abs=0.01))


def test_a_split_that_was_fast_ends_only_after_three_slow_prompts() -> None:
    lan, hosts = Lan(10, 10).run(), []
    for speed in (45.0, 20.0, 20.0, 20.0):
        lan.stage = {"prefill_tokens": 500}
        lan.run(4).stage = {"prefill_per_s": speed}
        hosts.append(lan.run().hosts())
    assert hosts == ["ab", "ab", "ab", ""]


def test_shorter_requests_do_not_make_a_split_seem_slow_before_the_next_comparison() -> None:
    lan = Lan(10, 10).run()
    lan.whole["a"] = {"mean_prompt_tokens": 200, "mean_completion_tokens": 10}
    for _ in range(6):
        whole, _, split = lan.run(2).told[1].replicas
        assert split.prefill_per_s > whole.prefill_per_s
        assert lan.comparison.forecasts[0].first_token_s == lan.comparison.prompt_tokens / whole.prefill_per_s


def test_a_queue_withdraws_the_split_whose_requests_then_finish() -> None:
    lan = Lan(10, 10).run()
    lan.stage = {"open": 4, "waiting": 1}
    assert len(lan.run(4).told[1].replicas) == 3
    assert (len(lan.run().told[1].replicas), lan.hosts()) == (2, "ab")
    lan.stage = {}
    assert not lan.run(6).hosts()


@pytest.mark.trial
def test_noisy_speeds_near_the_threshold_start_one_split_that_stays() -> None:
    lan, draw, gains = Lan(10, 10), random.Random(1), []
    for _ in range(120):
        for name in "ab":
            lan.whole[name] = {"prefill_per_s": draw.uniform(22, 28), "tokens_per_s": draw.uniform(3.4, 4.4)}
        if len(forecasts := lan.run(10).comparison.forecasts) == 2:
            gains.append(forecasts[0].response_s / forecasts[1].response_s)
    assert 20 < sum(gain < LIMITS.split_gain for gain in gains) < 100
    assert (lan.hosts(), lan.undone()) == ("ab", [])


@pytest.mark.trial
def test_alternating_load_makes_splits_ever_rarer() -> None:
    lan, rounds = Lan(10, 10), []
    for number in range(24):
        lan.whole["a"] = {}
        if lan.run(60).hosts():
            rounds.append(number)
        lan.whole["a"] = {"waiting": 1}
        lan.run(20)
    assert rounds == [0, 1, 3, 7, 14]


def test_a_rare_question_to_a_kept_model_gets_the_split() -> None:
    lan = Lan(10, 10)
    lan.follow(2, preemptible=True)
    lan.models.gone(1)
    lan.run(300).follow(3)
    ask = m.Ask(serving="", token="", prompt=(1,) * 500, max_tokens=100, sampling=m.Sampling())
    chosen = Router().choose(list(lan.told[3].replicas), ask, 0.0, 0.0)
    assert (chosen.peer, chosen.later_stages, lan.undone()) == ("a", ("b",), [])


def test_of_a_model_with_requests_only_the_split_yields_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    async def claim_all(_claims: Any, _session: Any, _problem: Any, kept: dict[PeerId, int]) -> set[PeerId]:
        return set(kept)

    monkeypatch.setattr("dcnr.orchestrator.inference.claims.TrainingClaims.claim", claim_all)
    lan = Lan(10, 10)
    lan.whole["a"] = lan.stage = {"reserved_bytes": 100}
    assert lan.run().models.kept() == {"a": 100, "b": 100}
    lan.effects.flows.start(lan.models.make_room(lan.owner.id, lan.owner.placing.problem()))
    assert (lan.run(10).hosts(), lan.hosts(split=False)) == ("", "ab")


def test_the_speed_that_an_untrusted_pnode_reports_changes_no_forecast() -> None:
    lan = Lan(10, 10, 10, operator="founder").run()
    lan.effects.community, before = community(), lan.run().comparison.forecasts
    lan.change(lan.join("liar"), speeds=dict.fromkeys(lan.effects.nodes[PeerId("a")].speeds, 1e30))
    assert (lan.run().comparison.forecasts, lan.hosts()) == (before, "abc")
