"""PNodes that lie in their answers, among the state machines of a community."""

from __future__ import annotations

import json
from dataclasses import replace
from itertools import count
from typing import Any

import pytest

from dcnr.base.limits import Limits
from dcnr.cli.show.nodes import node_state
from dcnr.client.dashboard.machines import state_of
from dcnr.community.trust.evidence import description_key, exhibit_key, open_sealed
from dcnr.community.trust.readers import PUBLIC_DATA
from dcnr.community.trust.responses import ResponseReceipt, WrongResponse
from dcnr.devtools.sim import community, replicas
from dcnr.devtools.sim.process import Process, StartArguments
from dcnr.devtools.sim.releases import a_release
from dcnr.model.analysis import analyse
from dcnr.model.graph import canonical_json
from dcnr.model.recipe.recipe import Recipe
from dcnr.model.rewrite import TRAINING, rewritten
from dcnr.model.templates import gpt
from dcnr.orchestrator.orchestrator import OrchestratorMachine
from dcnr.pnode.activity import sentence
from dcnr.protocol import messages as m
from dcnr.protocol.session.release import weights_key
from tests.scenarios.stage import Stage

pytestmark = pytest.mark.portable


NETWORK = analyse(gpt(layers=1, dim=8, heads=2, vocab=90, context=40).definition())
STATES = {vnode: f"{vnode}".encode() for vnode, i in rewritten(NETWORK, TRAINING).vnodes.items() if i.parameters}
PROMPT = (4, 5, 6)
DISTRUST_S = 100.0


class Town(Stage):
    """The first PNodes are certified. A client follows a release."""

    def __init__(self, pnodes: int, certified: int, orchestrators: int = 1) -> None:
        limits = Limits(auditor_patience_s=60.0, quarantine_first_s=DISTRUST_S)
        super().__init__(
            pnodes=pnodes,
            certified=certified,
            orchestrators=orchestrators,
            limits=limits,
            recipe=Recipe(steps=1),
            client_at_s=200.0,
        )
        self.run_for(5.0)
        self.ask(m.CreateNetwork(definition=canonical_json(NETWORK.definition)))
        release = a_release("words", NETWORK, STATES)
        self.world.store.objects.update({weights_key(one.sha256): STATES[v] for v, one in release.weights.items()})
        self.ask(m.CreateRelease(description=release.to_bytes()))
        self.told: list[m.Replicas] = []
        self.world.request(self.orchestrator, m.FollowReplicas(target="words"), lambda news, _: self.told.append(news))
        self.run_till(lambda: bool(self.told) and any(one.state == "ready" for one in self.told[-1].replicas))

    def _orchestrator(self, start: StartArguments) -> OrchestratorMachine:
        """Builds an orchestrator whose Unix time is the same in all processes."""
        machine = super()._orchestrator(start)
        machine._effects._wall_clock = lambda now: 1e9 - start.clock_s + now
        return machine

    def answer(self, pnode: Process, wrong: int = -1) -> ResponseReceipt:
        """By a PNode, with a wrong token at a place."""
        (replica,) = self.told[0].replicas
        question = m.Ask(serving=replica.serving, token="", prompt=PROMPT, max_tokens=6, sampling=m.Sampling(seed=7))
        text = [*PROMPT]
        for place in range(6):
            text.append(replicas.next_token("words", text, 7) + (place == wrong))
        return replicas.receipt(pnode, question, text[len(PROMPT) :])

    def audited(self, answer: ResponseReceipt) -> dict[str, Any]:
        """What the orchestrator says at the end of its audit."""
        before = len(self.events())
        assert self.ask(m.ReportAnswer(receipt=replicas.signed(answer), privacy=PUBLIC_DATA)) == [m.AnswerReported()]
        self.run_till(lambda: "orchestrator tells: answer_audited" in self.lines)
        self.lines.clear()
        return self.events()[before]

    def events(self) -> list[dict[str, Any]]:
        records = self.ask(m.FollowEvents(after=0, follow=False), for_s=0.1)
        return [json.loads(one.data) for one in records if one.kind == "answer_audited"]

    def info(self, pnode: Process, orchestrator: Process | None = None) -> m.NodeInfo:
        (listed,) = self.ask(m.ListNodes(), orchestrator, for_s=0.1)
        return next(info for info in listed.nodes if info.descriptor.peer == pnode.peer)

    def contradict(self, pnode: Process) -> None:
        """Reports a wrong answer, and runs until the first auditor has contradicted it. Its second opinion never comes."""
        draw_again, audits = self.world.servings.draw_again, count()
        self.world.servings.draw_again = lambda *audit: next(audits) or draw_again(*audit)
        self.ask(m.ReportAnswer(receipt=replicas.signed(self.answer(pnode, wrong=0))), for_s=0.0)
        self.run_till(lambda: pnode.peer in self.told[-1].distrusted)
        self.run_for(0.1)

    def stored_distrust(self) -> list[str]:
        return [key for key in self.world.store.objects if "distrusted/" in key]


def fail_one_audit(monkeypatch: pytest.MonkeyPatch) -> None:
    sign, faults = replicas.signed, [1]

    def with_one_fault(receipt: ResponseReceipt) -> m.Signed:
        if receipt.audit and faults:
            receipt = replace(receipt, tokens=(receipt.tokens[0] + faults.pop(), *receipt.tokens[1:]))
        return sign(receipt)

    monkeypatch.setattr(replicas, "signed", with_one_fault)


def test_a_liar_is_found_and_anybody_can_check_it() -> None:
    town = Town(pnodes=4, certified=2)
    liar = town.pnodes[3]
    liar.misbehave = "answers"  # So the checkers expect that it is found.
    (reply,) = town.ask(m.ReportAnswer(receipt=replicas.signed(town.answer(town.pnodes[2])), wait=True))
    assert (reply.result, town.events()) == ("checked", [])
    assert town.told[-1].distrusted == ()
    found = town.audited(town.answer(liar, wrong=2))
    assert (found["result"], found["peer"], len(found["auditors"])) == ("failed", liar.peer, 2)
    assert town.told[-1].distrusted == (liar.peer,)
    nodes = town.ask(m.ListNodes())[0].nodes
    (reason,) = [node.quarantine for node in nodes if node.quarantine]
    assert reason.startswith("its response to an inference request was wrong")
    town.run_for(10.0)
    id, objects = found["evidence"], town.world.store.objects
    opened = open_sealed(objects[description_key(id)], community.verify)
    assert isinstance(opened.evidence, WrongResponse)
    assert {objects[exhibit_key(id, sha256)] for sha256 in opened.evidence.objects} == set(STATES.values())


@pytest.mark.parametrize("passing_fault", [False, True])
def test_a_single_trusted_pnode_convicts_only_by_contradicting_twice(
    passing_fault: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    town = Town(pnodes=2, certified=1)
    trusted, other = town.pnodes
    if passing_fault:
        fail_one_audit(monkeypatch)
    else:
        other.misbehave = "answers"
    found = town.audited(town.answer(other, wrong=-1 if passing_fault else 0))
    assert (found["result"], found["auditors"]) == ("passed" if passing_fault else "failed", [trusted.peer])
    assert bool(town.info(other).quarantine) != passing_fault


@pytest.mark.trial
def test_a_contradicted_pnode_is_shown_at_once_by_all_orchestrators_until_its_time_is_over() -> None:
    town = Town(pnodes=2, certified=1, orchestrators=2)
    liar = town.pnodes[1]
    town.contradict(liar)
    assert not town.events(), "the audit still waits for a second auditor"
    assert {"orchestrator tells: distrusted", "pnode-2 tells: distrusted"} <= set(town.lines)
    info = town.info(liar)
    assert (node_state(info), state_of(info), info.quarantine) == ("distrusted", "distrusted", "")
    assert "no inference requests until " in sentence(liar.machine.activity(), None, "")
    town.run_for(2 * town.limits.community_interval_s)
    assert town.info(liar, town.orchestrators[1]).distrust
    town.run_for(DISTRUST_S)
    assert [node_state(town.info(liar, each)) for each in town.orchestrators] == ["green", "green"]
    assert "orchestrator tells: distrust_ended" in town.lines
    assert (liar.machine.activity().distrust, town.told[-1].distrusted, town.stored_distrust()) == (None, (), [])


def test_a_contradicted_pnode_serves_nothing_after_a_restart_of_the_orchestrator() -> None:
    town = Town(pnodes=2, certified=1)
    trusted, liar = town.pnodes
    town.contradict(liar)
    town.kill(trusted)
    town.kill(town.orchestrator)
    town.slow_store(0.5)
    town.start(town.orchestrator)
    town.run_till(lambda: town.orchestrator.machine.ready, "the orchestrator answers requests")
    told = town.ask(m.FollowReplicas(target="words"), for_s=40.0)
    assert {(news.replicas, news.distrusted) for news in told} == {((), (liar.peer,))}
    assert 0 < town.info(liar).distrust_s <= DISTRUST_S - 40.0


def test_a_pnode_that_other_auditors_confirm_is_not_distrusted_after_a_restart(monkeypatch: pytest.MonkeyPatch) -> None:
    town = Town(pnodes=4, certified=3)
    honest = town.pnodes[3]
    fail_one_audit(monkeypatch)
    found = town.audited(town.answer(honest))
    assert (found["result"], len(found["auditors"]), len(town.stored_distrust())) == ("passed", 3, 2)
    assert (town.info(honest).distrust, honest.machine.activity().distrust) == ("", None)
    town.kill(town.orchestrator)
    town.start(town.orchestrator)
    town.run_for(20.0)
    assert node_state(town.info(honest)) == "green"


def test_what_a_pnode_has_not_signed_is_refused() -> None:
    town = Town(pnodes=3, certified=1)
    answer = town.answer(town.pnodes[1])
    other = replace(answer, peer=town.pnodes[2].peer)
    forged = replace(replicas.signed(other), body=answer.to_bytes())
    for receipt in (forged, replace(replicas.signed(answer), body=b"{}")):
        (refusal,) = town.ask(m.ReportAnswer(receipt=receipt))
        assert (type(refusal), refusal.kind) == (m.Refusal, "ProtocolError")
