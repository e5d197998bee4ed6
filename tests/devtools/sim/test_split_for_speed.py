"""Splits for speed, among the state machines of orchestrators and PNodes, with the real client."""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest

from dcnr.base.limits import Limits
from dcnr.cli import explain
from dcnr.client.requests import Requests
from dcnr.devtools.sim import replicas
from dcnr.devtools.sim.inference_clients import _Connection
from dcnr.devtools.sim.loop import VirtualLoop
from dcnr.devtools.sim.process import Process
from dcnr.devtools.sim.releases import a_release
from dcnr.errors import UnknownName
from dcnr.ids import PeerId
from dcnr.model.analysis import analyse
from dcnr.model.graph import canonical_json
from dcnr.model.recipe.recipe import Recipe
from dcnr.model.rewrite import TRAINING, rewritten
from dcnr.model.templates import gpt
from dcnr.protocol import messages as m
from dcnr.protocol.session.release import weights_key
from tests.scenarios.stage import ORCHESTRATOR, Stage

NETWORK = analyse(gpt(layers=2, dim=8, heads=2, vocab=50, context=900).definition())
LIMITS = Limits(rebalance_every_s=2.0, split_after_s=8.0, serving_retry_s=10.0)
PROMPT = (4, 5, 6) * 100


class Club(Stage):
    """Laptops in a LAN that serve ``current``. Their heartbeats have the speeds of a large model."""

    def __init__(self, pnodes: int = 2, memory_bytes: int = 4 << 30, trains_at_s: float = 999.0, **stage: Any) -> None:
        super().__init__(
            pnodes=pnodes, limits=LIMITS, recipe=Recipe(steps=3), compute_s=0.2, client_at_s=trains_at_s, **stage
        )
        for pnode in self.pnodes:
            pnode.capabilities = replace(pnode.capabilities, memory_bytes=memory_bytes)
        self._send, self.world.network.send = self.world.network.send, self._send_measured  # type: ignore[method-assign]
        self.run_for(2.0)
        self.ask(m.CreateNetwork(definition=canonical_json(NETWORK.definition)))
        self.promote("words")
        self.told = self.follow("current")

    def _send_measured(self, process: Process, peer: PeerId, message: Any) -> None:
        if isinstance(message, m.Heartbeat):
            servings = (replace(one, prefill_per_s=0.0 if one.preemptible else 25.0) for one in message.servings)
            message = replace(message, servings=tuple(servings))
        self._send(process, peer, message)

    def add(self, name: str) -> None:
        states = {v: f"{name} {v}".encode() for v, i in rewritten(NETWORK, TRAINING).vnodes.items() if i.parameters}
        release = a_release(name, NETWORK, states)
        self.world.store.objects.update({weights_key(one.sha256): states[v] for v, one in release.weights.items()})
        self.ask(m.CreateRelease(description=release.to_bytes()))

    def promote(self, name: str) -> None:
        self.add(name)
        self.ask(m.PromoteSession(session="", step=0, release=name))

    def follow(self, name: str, orchestrator: int = 0) -> list[m.Replicas]:
        told: list[m.Replicas] = []
        request = m.FollowReplicas(target=name)
        self.world.request(self.orchestrators[orchestrator], request, lambda news, _: told.append(news))
        return told

    def stages(self) -> list[m.ServeModel]:
        return [one.model for pnode in self.pnodes for one in pnode.servings.values() if one.model.parts]

    def is_split(self) -> bool:
        ids = {stage.serving for stage in self.stages()}
        return bool(ids) and any(replica.serving in ids for replica in self.told[-1].replicas)

    def events(self, kind: str) -> list[dict[str, Any]]:
        records = self.ask(m.FollowEvents(after=0, follow=False), for_s=0.1)
        return [json.loads(one.data) for one in records if one.kind == kind]

    def respond(self, tokens: int, meanwhile: Callable[[], object] = lambda: None) -> tuple[list[str], set[str]]:
        """Gets a response and checks its tokens. Returns the kinds of the replicas that were asked, and the fingerprints."""
        chunks, asked, closed, split = [], [], [], {stage.serving for stage in self.stages()}

        class Connection(_Connection):
            def answer(self, addresses: Any, request: m.Ask) -> Any:
                asked.append("split" if request.serving in split else "whole")
                return super().answer(addresses, request)

        async def work() -> None:
            link = Connection(self.world, self.orchestrator)
            toolkit = SimpleNamespace(
                open_calls=lambda _: link, open_data=lambda _: link, community="", as_machine=False, random_bytes=bytes
            )
            async with Requests(ORCHESTRATOR, toolkit, LIMITS) as client, client.answers("current") as answers:
                async for chunk in answers.stream(PROMPT, max_tokens=tokens, seed=7):
                    chunks.append(chunk)
            closed.append(True)

        loop = VirtualLoop(self.world)
        loop.start(work())
        self.run_till(lambda: bool(chunks))
        meanwhile()
        self.run_till(lambda: bool(closed))
        loop.end()
        text = [*PROMPT, *(token for chunk in chunks for token in chunk.tokens)]
        assert text[len(PROMPT) :] == [replicas.next_token("words", text[: len(PROMPT) + n], 7) for n in range(tokens)]
        return asked, {chunk.fingerprint for chunk in chunks}


def test_two_laptops_split_without_a_download_and_a_lost_stage_changes_no_token_or_fingerprint() -> None:
    club = Club()
    club.run_till(lambda: bool(club.told) and [one.state for one in club.told[-1].replicas] == ["ready"] * 2)
    asked, fingerprints = club.respond(3)
    assert (asked, club.stages()) == (["whole"], [])
    assert any(isinstance(message, m.FetchPiece) for _, _, message in club.sent)
    club.sent.clear()
    club.run_till(club.is_split)
    assert not any(isinstance(message, m.FetchPiece) for _, _, message in club.sent)
    assert club.respond(3) == (["split"], fingerprints)
    last = next(pnode for pnode in club.pnodes if pnode.peer == club.stages()[0].parts[-1].host.peer)
    asked, continued = club.respond(20, lambda: club.kill(last))
    assert (asked[0], asked[-1], continued) == ("split", "whole", fingerprints)
    club.run_till(lambda: not club.stages())


@pytest.mark.trial
def test_a_promotion_lets_the_running_response_finish_and_splits_the_new_release() -> None:
    club = Club()
    club.run_till(club.is_split)

    def promote() -> None:
        club.promote("better")
        club.run_until("orchestrator tells: split_undone")
        club.run_for(3.0)
        assert len(club.stages()) == 2

    assert club.respond(400, promote)[0] == ["split"]
    club.run_till(club.is_split)
    assert [stage.name for stage in club.stages()] == ["better"] * 2


@pytest.mark.trial
def test_a_split_gives_way_to_training_and_returns_after_it() -> None:
    club = Club(trains_at_s=30.0)
    club.run_till(club.is_split)
    club.run_to_end()
    club.run_till(lambda: not club.stages())
    assert "training" in club.events("split_undone")[0]["reason"]
    club.run_till(club.is_split)


@pytest.mark.trial
def test_a_model_of_another_orchestrator_gets_the_memory_of_a_stage() -> None:
    club = Club(memory_bytes=700 << 20, orchestrators=2)
    club.run_till(club.is_split)
    club.add("other")
    told = club.follow("other", orchestrator=1)
    club.run_till(lambda: bool(told) and any(one.state == "ready" for one in told[-1].replicas))
    assert "needs its memory" in club.events("split_undone")[0]["reason"]
    assert not club.stages()


@pytest.mark.trial
def test_two_orchestrators_settle_on_one_split() -> None:
    club = Club(orchestrators=2)
    club.follow("current", orchestrator=1)
    club.run_for(40.0)
    settled = [stage.serving for stage in club.stages()]
    club.run_for(25.0)
    assert len(settled) == 2
    assert [stage.serving for stage in club.stages()] == settled


def test_only_trusted_pnodes_get_stages_and_the_spare_audits_the_others() -> None:
    club = Club(pnodes=3, certified=2)
    club.run_till(club.is_split)
    assert not club.pnodes[2].servings
    ask = m.Ask(
        serving=club.told[0].replicas[0].serving, token="", prompt=PROMPT, max_tokens=1, sampling=m.Sampling(seed=7)
    )
    receipt = replicas.receipt(club.pnodes[2], ask, [replicas.next_token("words", PROMPT, 7)])
    assert club.ask(m.ReportAnswer(receipt=replicas.signed(receipt), wait=True))[0].result == "checked"
    assert club.is_split()


def test_explain_shows_the_comparison(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    def memory_fit(model: str) -> m.Fit:
        (reply,) = club.ask(m.CheckFit(model=model), for_s=0.01)
        return reply if isinstance(reply, m.Fit) else m.Fit()

    club = Club()
    net = SimpleNamespace(
        nodes=lambda: club.ask(m.ListNodes())[0].nodes,
        sessions=list,
        status=lambda: club.ask(m.GetStatus())[0],
        memory_fit=memory_fit,
    )
    monkeypatch.setattr(explain, "open_client", lambda _: nullcontext(net))
    club.run_for(6.0)
    explain.explain("current")
    text = " ".join(capsys.readouterr().out.split())
    assert "fits yes split for speed no why not it will be split if" in text
    assert "whole first token after 20.0 s, last after 24.9 s; 100% on" in text
    club.run_till(club.is_split)
    explain.explain("words", json=True)
    found = json.loads(capsys.readouterr().out)
    assert found["split_for_speed"]
    assert 10 < found["split"]["first_token_s"] < 12
    with pytest.raises(UnknownName, match="there is no PNode, session or model 'other'"):
        explain.explain("other")
