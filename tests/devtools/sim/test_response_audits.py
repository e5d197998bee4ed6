"""An orchestrator's streaming auditors, its queue of audits, and its verdicts, among the state machines of a community."""

from __future__ import annotations

import json
import random
import re
from dataclasses import replace
from itertools import count
from typing import Any

import pytest

from dcnr.base.limits import Limits
from dcnr.community.people.directory import key_sha256
from dcnr.community.trust import stages
from dcnr.community.trust.evidence import open_sealed, privacy_of
from dcnr.community.trust.readers import COMMUNITY_DATA, PUBLIC_DATA, TRUSTED_DATA
from dcnr.community.trust.responses import ResponseReceipt
from dcnr.community.trust.signatures import sign
from dcnr.devtools.sim import community, releases, replicas
from dcnr.devtools.sim.process import Process, StartArguments
from dcnr.devtools.sim.stages import SERVING_CLASS, SigningStage, audited_cuts
from dcnr.model.analysis import analyse
from dcnr.model.audit_memory import least_auditor_bytes
from dcnr.model.graph import canonical_json, json_bytes
from dcnr.model.inference_memory import memory
from dcnr.model.recipe.dataset import TokenizerRef
from dcnr.model.recipe.recipe import FEATURES, Recipe
from dcnr.model.rewrite import SERVING, TRAINING, rewritten
from dcnr.model.templates import gpt
from dcnr.orchestrator.audit.responses import audit_queue, class_mismatches
from dcnr.orchestrator.audit.responses.auditor_set import AuditorSet
from dcnr.orchestrator.inference.source import ModelSource
from dcnr.orchestrator.orchestrator import OrchestratorMachine
from dcnr.protocol import messages as m
from dcnr.protocol.session.log import signed_to_json
from dcnr.protocol.session.release import weights_key
from dcnr.runtime.store.replication import layout
from tests.scenarios.stage import Stage

NETWORK = analyse(gpt(layers=3, dim=1024, heads=2, vocab=90, context=40).definition())
STATES = {vnode: vnode.encode() for vnode, info in rewritten(NETWORK, TRAINING).vnodes.items() if info.parameters}
RELEASE = releases.a_release("words", NETWORK, STATES)
LIMITS = Limits(
    auditor_patience_s=12.0,
    quarantine_first_s=30.0,
    serving_retry_s=10.0,
    max_response_audits=12,
)
SERVED = rewritten(NETWORK, SERVING)
MIB = 2**20
SMALL = least_auditor_bytes(SERVED, "int8", LIMITS) + MIB
"""Memory for an auditor."""
STAGE = memory(SERVED, "int8", LIMITS).fixed - MIB
WHOLE = 4096 * MIB
PROMPT = (4, 5, 6)


class Village(Stage):
    """Trusted and untrusted PNodes with these memories, and a client that follows a release."""

    def __init__(self, trusted: list[int], untrusted: list[int], owner: str = "", **limits: Any) -> None:
        """``owner``: the person who owns the last PNode."""
        sizes = [*trusted, *untrusted]
        super().__init__(
            pnodes=len(sizes),
            certified=len(trusted),
            limits=replace(LIMITS, **limits),
            recipe=Recipe(steps=1),
            client_at_s=999.0,
        )
        for pnode, size in zip(self.pnodes, sizes, strict=True):
            pnode.capabilities = replace(pnode.capabilities, memory_bytes=size)
        if owner:
            self.world.store.objects |= community.owners({self.pnodes[-1].peer: owner})
        self.by_id, self._seeds = {pnode.peer: pnode for pnode in self.pnodes}, count()
        self.run_for(1.0)
        self.ask(m.CreateNetwork(definition=canonical_json(NETWORK.definition)), for_s=0.1)
        self.world.store.objects.update({weights_key(one.sha256): STATES[v] for v, one in RELEASE.weights.items()})
        self.ask(m.CreateRelease(description=RELEASE.to_bytes()))
        self.told = self.follow("words")
        self.replica = self.told[-1].replicas[0]
        self.hosts = [self.by_id[peer] for peer in (self.replica.peer, *self.replica.later_stages)]

    def _orchestrator(self, start: StartArguments) -> OrchestratorMachine:
        machine = super()._orchestrator(start)
        machine._effects._wall_clock = lambda now: 1e9 - start.clock_s + now
        return machine

    def follow(self, name: str) -> list[m.Replicas]:
        told = self.ask(m.FollowReplicas(target=name, privacies=(PUBLIC_DATA,)), for_s=0.2)
        self.run_till(lambda: any(one.state == "ready" for one in told[-1].replicas))
        return told

    def restart(self, process: Process, **capabilities: Any) -> None:
        self.kill(process)
        process.capabilities = replace(process.capabilities, **capabilities)
        self.start(process)
        self.run_for(3.0)

    def response(self, liar: Process | None = None, name: str = "words") -> ResponseReceipt:
        """A new response of one token from the first replica, in which ``liar`` changes its output."""
        seed, draw = next(self._seeds), random.Random(0)
        ask = m.Ask(serving=self.replica.serving, token="", prompt=PROMPT, max_tokens=1, sampling=m.Sampling(seed=seed))
        if liar is not None:
            liar.misbehave = "answers"  # The checkers allow its quarantine.
        if not self.replica.pipeline:
            return replicas.receipt(self.hosts[0], ask, [replicas.next_token(name, PROMPT, seed) + (liar is not None)])
        model = self.hosts[0].servings[ask.serving].model
        stages = [
            SigningStage(model, host.peer, community.signer_of(host.peer), community.verify) for host in self.hosts
        ]
        if liar is not None:
            stage = stages[self.hosts.index(liar)]
            honest = stage.compute
            stage.compute = lambda *batch: [bytes([row[0] ^ 1]) + row[1:] for row in honest(*batch)]
        nonce = stages[0].open(draw)
        for step in stages[0].schedule(nonce, ask, PROMPT, draw):
            output = step, [b""] * len(step.rows), ()
            for stage in stages:
                output = stage.run(*output)
        proof = m.TokenSignature(nonce=nonce, statements=output[2])
        return replicas.receipt(self.hosts[0], ask, b"".join(output[1])).with_stages(model.pipeline, proof)

    def report(self, response: ResponseReceipt, **fields: Any) -> list[Any]:
        return self.ask(
            m.ReportAnswer(receipt=replicas.signed(response), **{"privacy": PUBLIC_DATA} | fields), for_s=0.05
        )

    def verdict(self, response: ResponseReceipt, **fields: Any) -> m.AnswerReported:
        replies = self.report(response, wait=True, **fields)
        self.run_till(lambda: bool(replies))
        return self.verdict(response, **fields) if replies[0].result == "pending" else replies[0]

    def hold_audits(self) -> list[Any]:
        """Collects the audits that PNodes get from now on. Only ``self.compute(*audit)`` answers them."""
        held: list[Any] = []
        self.compute, self.world.servings.draw_again = self.world.servings.draw_again, lambda *audit: held.append(audit)
        return held

    def change_heartbeats(self, pnode: Process, change: Any) -> None:
        send = self.world.network.send

        def changed(process: Process, peer: Any, message: Any) -> None:
            if process is pnode and isinstance(message, m.Heartbeat):
                message = replace(message, servings=tuple(change(message.servings)))
            send(process, peer, message)

        self.world.network.send = changed
        self.run_for(1.0)

    def auditors(self) -> list[Process]:
        return [pnode for pnode in self.pnodes if any(one.model.audits for one in pnode.servings.values())]

    def nodes(self) -> dict[str, m.NodeInfo]:
        return {info.descriptor.peer: info for info in self.ask(m.ListNodes(), for_s=0.01)[0].nodes}

    def excluded(self) -> dict[str, str]:
        infos = self.nodes().items()
        return {
            peer: "quarantined" if one.quarantine else "distrusted"
            for peer, one in infos
            if one.quarantine or one.distrust
        }

    def evidence(self) -> list[Any]:
        objects = self.world.store.objects
        keys = (key for key in objects if key.startswith("community/evidence/") and key.endswith(".json"))
        return [open_sealed(objects[key], community.verify).evidence for key in keys]


@pytest.mark.parametrize("stage", [pytest.param(0, marks=pytest.mark.trial), 1])
def test_only_the_wrong_stage_is_excluded_and_a_second_auditor_convicts_it(stage: int) -> None:
    village = Village([SMALL], [STAGE, STAGE])
    liar = village.hosts[stage]
    assert village.verdict(village.response()).result == "checked"
    assert village.verdict(village.response(liar)).result == "wrong"
    assert village.excluded() == {liar.peer: "distrusted"}
    assert {peer: one.responses_wrong for peer, one in village.nodes().items() if one.responses_wrong} == {liar.peer: 1}
    village.run_till(lambda: bool(village.evidence()))
    assert (village.excluded(), village.evidence()[0].accused) == ({liar.peer: "quarantined"}, liar.peer)


def test_a_standbys_finding_accuses_the_wrong_stage_and_a_plain_receipt_nobody() -> None:
    village = Village([SMALL], [STAGE, STAGE, MIB])
    liar = village.hosts[1]
    lie = village.response(liar)

    def deliver(response: ResponseReceipt) -> None:
        right = [replicas.next_token("words", PROMPT, response.sampling.seed)], audited_cuts(response)
        audits = (response.audited(village.pnodes[n].peer, SERVING_CLASS, 0, *right) for n in (0, 3))
        receipts = [signed_to_json(replicas.signed(each)) for each in (response, *audits)]
        entry = {"do": "finding", "release": RELEASE.id, "precision": "int8", "receipts": receipts}
        village.ask(m.DeliverQueue(entries=(json_bytes(entry),)))

    plain = replace(lie, stages=None)
    deliver(plain)
    assert (village.report(plain)[0].kind, village.excluded()) == ("Unavailable", {})
    statement = lie.stages.statements[1]
    forged = sign(community.signer_of(lie.peer), stages.STAGE, statement.body)
    (refusal,) = village.report(replace(lie, stages=replace(lie.stages, statements=(lie.stages.statements[0], forged))))
    assert refusal.kind == "ProtocolError"
    deliver(lie)
    assert village.excluded() == {liar.peer: "quarantined"}


@pytest.mark.trial
@pytest.mark.parametrize("wrong", [0, 1])
def test_a_trusted_stage_audits_its_own_pipeline(wrong: int) -> None:
    village = Village([SMALL], [STAGE, STAGE])
    model, village.hosts[1] = village.hosts[0].servings[village.replica.serving], village.pnodes[0]
    pipeline = replace(
        stages.Pipeline.from_bytes(model.model.pipeline), hosts=tuple(host.peer for host in village.hosts)
    )
    model.model = replace(model.model, pipeline=pipeline.to_bytes())
    assert village.verdict(replace(village.response(village.hosts[wrong]), serving=pipeline.id)).result == "wrong"
    assert village.excluded() == {village.hosts[wrong].peer: "distrusted"}


@pytest.mark.parametrize("change", [{"vocabulary": 89}, pytest.param({"tokens": (90,)}, marks=pytest.mark.trial)])
def test_a_receipt_that_no_auditor_would_recompute_is_wrong(change: dict[str, Any]) -> None:
    village = Village([], [WHOLE])
    assert "no trusted PNode is connected" in village.told[0].unaudited
    assert {village.verdict(replace(village.response(), **change)).result for _ in range(2)} == {"wrong"}
    assert sum("/distrusted/" in key for key in village.world.store.objects) == 1
    assert village.excluded() == {village.replica.peer: "distrusted"}


def test_nobody_is_distrusted_for_either_vocabulary_of_a_session_whose_dataset_was_deleted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    village = Village([SMALL, SMALL], [WHOLE])
    served, former = village.orchestrator.machine._models, village.response()
    (before,) = served._served.values()
    served.gone(*served._subscriptions["words", ""].followers)

    async def resolve(*_: Any) -> Any:
        tokenizer = TokenizerRef(kind="file", sha256="2" * 64, vocab=90)
        return replace(before.weights, tokenizer=tokenizer, dataset_deleted=True)

    monkeypatch.setattr(served, "_resolve", resolve)
    (village.replica,) = village.follow("words")[-1].replicas
    verdicts = [village.verdict(each).result for each in (former, replace(village.response(), vocabulary=90))]
    assert (verdicts, village.excluded()) == (["checked", "checked"], {})

    assert village.verdict(replace(village.response(village.hosts[0]), vocabulary=90)).result == "wrong"
    village.run_till(lambda: bool(village.evidence()))
    assert village.evidence()[0].session == before.weights.source.id


@pytest.mark.trial
def test_a_pnode_of_another_serving_class_is_shown_as_unaudited_until_another_can_replace_it() -> None:
    village = Village([SMALL], [WHOLE, MIB])
    village.change_heartbeats(village.hosts[0], lambda states: (replace(one, serving_class="own") for one in states))
    verdict = village.verdict(replace(village.response(), serving_class="own"))
    assert (verdict.result, verdict.reason) == ("unchecked", village.told[-1].unaudited)
    assert "has the serving class simulated, and the replica has another" in verdict.reason
    assert village.told[-1].replicas[0].unaudited == verdict.reason
    village.restart(village.pnodes[2], memory_bytes=WHOLE)
    village.run_till(lambda: [one.peer for one in village.told[-1].replicas] == [village.pnodes[2].peer])
    assert not village.told[-1].unaudited


@pytest.mark.trial
def test_honest_pnodes_of_another_serving_class_go_on_serving_and_only_a_few_are_tried() -> None:
    village = Village([SMALL], [WHOLE] * (class_mismatches.MISMATCHES_MOST + 1))
    village.change_heartbeats(village.pnodes[0], lambda states: (replace(one, serving_class="new") for one in states))
    updates_before = len(village.told) - 1
    village.run_for(20.0)
    assert all(any(one.state == "ready" for one in update.replicas) for update in village.told[updates_before:])
    assert village.lines.count("orchestrator tells: replica_added") == class_mismatches.MISMATCHES_MOST
    assert "has the serving class new" in village.told[-1].unaudited


@pytest.mark.trial
def test_a_pnode_that_was_replaced_for_its_class_serves_again_when_nothing_else_can() -> None:
    village = Village([WHOLE], [WHOLE])
    trusted, untrusted = village.pnodes
    village.change_heartbeats(trusted, lambda states: (replace(one, serving_class="new", waiting=3) for one in states))
    village.run_for(2 * LIMITS.stage_silence_s)
    assert village.lines.count("orchestrator tells: replica_ended") == 1
    village.kill(trusted)
    village.run_for(10.0)
    assert [one.peer for one in village.told[-1].replicas] == [untrusted.peer]


@pytest.mark.trial
def test_a_stage_of_another_class_serves_until_a_spare_can_sign_in_its_place() -> None:
    village = Village([SMALL], [STAGE, STAGE, MIB])
    (first, odd), spare = village.hosts, village.pnodes[3]
    village.restart(spare, memory_bytes=STAGE, features=tuple(name for name in FEATURES if name != "gguf"))
    village.change_heartbeats(odd, lambda states: (replace(one, serving_class="own") for one in states))
    village.run_for(5.0)
    assert "orchestrator tells: replica_ended" not in village.lines
    village.restart(spare, features=tuple(FEATURES))
    village.run_for(5.0)
    (replica,) = village.told[-1].replicas
    assert ({replica.peer, *replica.later_stages}, replica.unaudited) == ({first.peer, spare.peer}, "")


def test_a_restarted_orchestrator_lets_a_report_be_repeated_until_it_knows_the_model() -> None:
    village = Village([SMALL], [WHOLE])
    lie = village.response(village.hosts[0])
    village.restart(village.orchestrator)
    assert village.report(lie, wait=True)[0].kind == "Unavailable"
    village.follow("words")
    assert village.verdict(lie).result == "wrong"


def test_steady_reports_do_not_keep_an_orchestrator_auditing_a_model_that_it_no_longer_serves() -> None:
    """A standby also gets the reports about the store's replicas."""
    village = Village([SMALL], [WHOLE], response_finish_s=5.0)
    served = village.orchestrator.machine._models
    served.gone(*served._subscriptions["words", ""].followers)
    for _ in range(2):
        assert village.verdict(village.response()).result == "checked"
        village.run_for(3.0)
    assert village.report(village.response())[0].kind == "Unavailable"


def test_an_auditor_makes_room_for_a_whole_replica_on_its_own_pnode() -> None:
    village = Village([memory(SERVED, "int8", LIMITS).fixed + 60 * MIB], [WHOLE])
    trusted, untrusted = village.pnodes
    (served,) = village.orchestrator.machine._models._served.values()
    served.reject(trusted.peer, "its replica has failed", LIMITS.serving_retry_s)
    village.run_for(5.0)
    assert (village.auditors(), [one.peer for one in village.told[-1].replicas]) == ([trusted], [untrusted.peer])
    village.run_for(LIMITS.serving_retry_s + 2 * LIMITS.rebalance_every_s)
    assert (village.auditors(), [one.peer for one in village.told[-1].replicas]) == ([], [trusted.peer])


@pytest.mark.trial
def test_an_auditor_finishes_its_audits_before_it_makes_room() -> None:
    village = Village([memory(SERVED, "int8", LIMITS).fixed + 60 * MIB], [STAGE, STAGE])
    (served,) = village.orchestrator.machine._models._served.values()
    served.reject(village.pnodes[0].peer, "its replica has failed", 20.0)
    village.run_for(15.0)
    (village.replica,) = village.told[-1].replicas
    village.hosts = [village.by_id[peer] for peer in (village.replica.peer, *village.replica.later_stages)]
    held = village.hold_audits()
    village.report(response := village.response())
    village.run_for(2 * LIMITS.rebalance_every_s)
    village.compute(*held[0])
    assert village.verdict(response).result == "checked"
    village.run_till(lambda: [one.audited for one in village.told[-1].replicas] == [False])


def test_the_advice_for_an_unaudited_model_helps() -> None:
    village = Village([MIB], [WHOLE])
    trusted, advice = village.pnodes[0], village.told[0].unaudited
    assert village.orchestrator.machine._pnodes.idle(trusted.peer).startswith("needed to audit 'words'")
    assert village.ask(m.GetStatus())[0].unaudited == (m.UnauditedModel(name="words", reason=advice),)
    assert village.verdict(response := village.response()) == m.AnswerReported(result="unchecked", reason=advice)
    village.restart(
        trusted, features=tuple(FEATURES), memory_bytes=MIB * int(re.findall(r"--memory (\d+)MiB", advice)[0])
    )
    assert (village.told[-1].unaudited, village.verdict(response).result) == ("", "checked")


def test_older_clients_get_a_reason_instead_of_unvalidated_answers() -> None:
    village = Village([SMALL], [WHOLE])
    told = village.ask(m.FollowReplicas(target="words"))
    assert (told[-1].replicas, len(village.told[-1].replicas)) == ((), 1)
    assert "upgrade it" in told[-1].reason


def test_an_audit_waits_for_room_in_the_queue(monkeypatch: pytest.MonkeyPatch) -> None:
    village = Village([SMALL], [WHOLE], max_response_audits=1)
    with monkeypatch.context() as busy:
        busy.setattr(audit_queue, "BATCH_AUDITS", 0)
        village.report(village.response())
        replies = village.report(second := village.response(), wait=True)
        village.run_till(lambda: bool(replies))
    assert replies[0].result == "pending"
    assert village.verdict(second).result == "checked"
    assert village.nodes()[village.replica.peer].responses_reported == 2


@pytest.mark.trial
def test_the_status_tells_of_a_response_that_is_too_long_for_the_auditor() -> None:
    village = Village([SMALL], [WHOLE])
    village.change_heartbeats(village.pnodes[0], lambda states: (replace(one, context=3) for one in states))
    assert not village.ask(m.GetStatus())[0].unaudited
    village.report(village.response())
    (model,) = village.ask(m.GetStatus())[0].unaudited
    assert re.match(r"for conversations of 4 tokens, .* --memory", model.reason)
    assert not village.told[-1].unaudited, "shorter responses are still validated"


@pytest.mark.trial
@pytest.mark.parametrize("restarts", [False, True])
def test_the_status_tells_of_an_auditor_that_fails_until_it_recovers(
    restarts: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    village = Village([SMALL], [WHOLE])
    with monkeypatch.context() as broken:
        broken.setattr(replicas, "auditor_id", lambda _: "none")
        for _ in range(3):
            assert not village.ask(m.GetStatus())[0].unaudited
            assert village.verdict(village.response()).result == "unchecked"
    (model,) = village.ask(m.GetStatus())[0].unaudited
    assert re.match(r"the last 3 audits have failed .* does not have the model", model.reason)
    if restarts:
        village.restart(village.pnodes[0])
    else:
        assert village.verdict(village.response()).result == "checked"
    assert not village.ask(m.GetStatus())[0].unaudited


@pytest.mark.trial
def test_the_work_for_a_report_grows_neither_with_the_pnodes_nor_with_the_disputes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    village = Village([SMALL], [WHOLE, MIB])
    village.verdict(village.response())
    held = village.hold_audits()
    for _ in range(10):
        village.report(village.response(village.hosts[0]))
    monkeypatch.setattr(audit_queue, "BATCH_AUDITS", 0)  # The second opinions wait.
    for audit in held:
        village.compute(*audit)
    village.run_for(1.0)
    machine, examined = village.orchestrator.machine, count()
    small = machine._effects.nodes[village.pnodes[2].peer]
    machine._effects.nodes.update(dict.fromkeys(map(str, range(1000)), small))
    monkeypatch.setattr(AuditorSet, "obstacle", lambda *_: f"is obstacle {next(examined)}")
    machine._models.audits.reconcile(every_audit=True)
    examined = count()
    machine._models.audits.reconcile()
    assert 0 < next(examined) < 50


@pytest.mark.trial
def test_a_queue_gets_another_auditor_which_takes_over_from_a_lost_one() -> None:
    village = Village([SMALL, SMALL], [WHOLE], audit_silence_s=1.0)
    village.verdict(village.response())
    (first,), held = village.auditors(), village.hold_audits()
    responses = [village.response() for _ in range(audit_queue.BATCH_AUDITS + 1)]
    for response in responses:
        village.report(response)
    village.run_till(lambda: len(held) == len(responses))
    assert [pnode is first for pnode, _ in held] == [True] * audit_queue.BATCH_AUDITS + [False]
    village.world.servings.draw_again = village.compute
    village.compute(*held[-1])
    village.kill(first)
    assert {village.verdict(response).result for response in responses} == {"checked"}


@pytest.mark.trial
def test_two_models_take_turns_on_an_auditor_with_memory_for_one() -> None:
    village = Village([SMALL], [WHOLE])
    village.ask(m.CreateRelease(description=replace(RELEASE, name="other").to_bytes()))
    first, village.replica = village.response(), village.follow("other")[-1].replicas[0]
    responses = village.response(name="other"), first
    for response in responses:
        village.report(response)
    assert [village.verdict(response).result for response in responses] == ["checked"] * 2


def test_a_small_trusted_pnode_loads_early_and_its_verdicts_outlive_the_replica_and_the_subscription() -> None:
    village = Village([SMALL], [WHOLE])
    trusted, liar = village.pnodes
    assert (village.auditors(), {news.unaudited for news in village.told}) == ([trusted], {""})
    assert village.verdict(village.response(liar)).result == "wrong"
    assert (village.told[-1].distrusted, village.told[-1].replicas) == ((liar.peer,), ())
    village.kill(liar)
    served = village.orchestrator.machine._models
    served.gone(*served._subscriptions["words", ""].followers)
    assert village.verdict(village.response()).result == "checked"
    assert village.verdict(village.response(liar), continues=True).result == "wrong"
    info = village.nodes()[liar.peer]
    assert (info.responses_reported, info.responses_checked, info.responses_wrong) == (2, 2, 2)


def test_the_auditor_that_has_prefilled_a_prompt_gets_its_pieces_and_no_member_starves_the_others(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(audit_queue, "BATCH_AUDITS", 1)
    village = Village([SMALL], [WHOLE])
    village.verdict(village.response())
    held, response = village.hold_audits(), village.response()
    opening = m.Signed(body=response.opening.to_bytes(), key=b"", signature=b"")
    village.ask(m.ReportAnswer(receipt=opening, cache_salt="s", reporter="gateway"))
    assert [(effect.receipt, effect.cache_salt) for _, effect in held] == [(opening.body, "gateway s")]
    for _ in range(5):
        village.report(village.response(), reporter="greedy")
    village.report(response, reporter="modest")
    for number in range(2):
        village.compute(*held[number])
        village.run_for(0.2)
    assert held[2][1].receipt == response.to_bytes()


@pytest.mark.parametrize("opened", [False, True])
def test_only_readers_give_a_second_opinion_and_the_evidence_is_erased_with_the_asker(opened: bool) -> None:
    village = Village([SMALL], [WHOLE, SMALL, SMALL], owner="ben")
    trusted, liar, _guest, bens = village.pnodes
    village.ask(m.ChangePerson(action="add", name="Ana", key_sha256=key_sha256("ana")))
    (ana,) = {one["person"] for one in json.loads(village.ask(m.ListErasable())[0].json)["people"]} - {"ben"}
    privacy = replace(COMMUNITY_DATA if opened else TRUSTED_DATA, person=ana)
    assert village.verdict(village.response(liar), privacy=privacy, cache_salt="s").result == "wrong"
    village.run_till(lambda: bool(village.evidence()))
    (evidence,) = village.evidence()
    assert [one.peer for one in evidence.others] == [trusted.peer, (bens if opened else trusted).peer]
    first, second = (one.cache_salt for _, _, one in village.sent if isinstance(one, m.AuditAnswer))
    assert (first, second != first, village.excluded()) == (" s", True, {liar.peer: "quarantined"})
    objects = village.world.store.objects
    (key,) = (key for key in objects if key.startswith("community/evidence/") and key.endswith(".json"))
    assert privacy_of(objects[key]) == privacy

    for person in ("ben", ana):
        assert village.evidence()
        village.ask(m.ErasePerson(person=person), for_s=5.0)
    assert (village.evidence(), key in layout.withdrawn_texts(objects)) == ([], True)


def test_no_evidence_stays_of_a_person_who_was_erased_during_the_audit() -> None:
    village = Village([SMALL], [WHOLE, MIB], owner="ana")
    village.ask(m.ErasePerson(person="ana"), for_s=5.0)
    village.verdict(village.response(village.hosts[0]), privacy=replace(TRUSTED_DATA, person="ana"))
    village.run_for(10.0)
    assert (village.excluded(), village.evidence()) == ({village.replica.peer: "quarantined"}, [])


def test_evidence_that_version_0_6_has_withheld_for_a_vote_quarantines_and_is_only_for_trusted_machines() -> None:
    earlier = Village([SMALL], [WHOLE])
    earlier.verdict(earlier.response(earlier.hosts[0]))
    earlier.run_till(lambda: bool(earlier.evidence()))
    withheld = json.loads(replace(earlier.evidence()[0], privacy=None).to_bytes())
    village = Village([SMALL], [WHOLE])
    village.hosts[0].misbehave, objects = "answers", village.world.store.objects
    objects[key := f"community/ledger/withheld/1.{village.replica.peer}.proven.evidence"] = json_bytes([withheld, 9])
    village.run_till(lambda: key not in objects and bool(village.evidence()))
    assert village.excluded() == {village.replica.peer: "quarantined"}
    assert [privacy_of(objects[key]) for key in objects if re.match(r"community/evidence/.*json", key)] == [
        TRUSTED_DATA
    ]


def test_a_guest_gets_no_verdict_on_a_guess_of_what_private_weights_say(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ModelSource, "privacy", COMMUNITY_DATA)
    village = Village([SMALL], [WHOLE], owner="ana")
    assert village.verdict(village.response(), reader=m.Reader(person="ana")).result == "checked"
    (refusal,) = village.report(village.response(), reader=m.Reader())
    assert "this machine may not read" in refusal.reason
