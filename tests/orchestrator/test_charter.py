"""An orchestrator and PNodes of a community run what the charter names, and nothing else."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from dcnr.community.membership.identity import sign
from dcnr.community.trust.charter import Charter, id_of, read_charter
from dcnr.community.trust.operators import CERTIFICATE, NUMBER_MOST, OperatorCertificate
from dcnr.community.trust.store_keys import charter_key
from dcnr.devtools.sim import community as simulated
from dcnr.devtools.sim.process import StartArguments
from dcnr.model.analysis import analyse
from dcnr.model.graph import canonical_json, json_bytes
from dcnr.model.recipe.recipe import Recipe
from dcnr.model.templates import mlp
from dcnr.orchestrator.community.operators import certificate_key
from dcnr.orchestrator.orchestrator import OrchestratorMachine
from dcnr.pnode.pnode import PNodeMachine
from dcnr.protocol import messages as m
from dcnr.protocol.session.log import Entry
from dcnr.runtime.home.charter_files import seal
from tests.orchestrator.test_orchestrator import asked
from tests.runtime.transport.community import CHARTER as WITHOUT_OPERATORS
from tests.runtime.transport.community import GOVERNOR, ORCHESTRATOR, community
from tests.scenarios.stage import Stage

CHARTER = replace(WITHOUT_OPERATORS, operators=(GOVERNOR.key.hex(),))


class Community(Stage):
    def __init__(
        self,
        charter: Charter = CHARTER,
        *,
        steps: int = 30,
        client_at_s: float = 0.1,
        compute_s: float = 0.005,
        certified: int = 2,
    ) -> None:
        self.charter = charter
        self.clock_s = 1e9
        """The orchestrators' Unix time at the start of the world. A test may set their clocks by it."""
        super().__init__(
            pnodes=2,
            recipe=Recipe(steps=steps, batch_size=1, microbatches=1, checkpoint_every=0),
            orchestrators=2,
            client_at_s=client_at_s,
            compute_s=compute_s,
        )
        self.world.store.objects[charter_key(1)] = seal(charter.to_bytes(), GOVERNOR)
        for number, pnode in enumerate(self.pnodes[:certified], 1):
            trust = OperatorCertificate(
                community=id_of(charter.to_bytes()), subject=pnode.peer, serial=1, until_unix_s=NUMBER_MOST
            )
            signed = sign(GOVERNOR, CERTIFICATE, trust.to_bytes())
            parts = {"certificate": signed.body.decode(), "key": signed.key.hex(), "signature": signed.signature.hex()}
            self.world.store.objects[certificate_key(number)] = json_bytes(parts)

    def _orchestrator(self, start: StartArguments) -> OrchestratorMachine:
        return OrchestratorMachine(
            peer=start.peer,
            incarnation=start.incarnation,
            addresses=(start.address,),
            secret=start.secret,
            limits=self.limits,
            seed=start.seed,
            wall_clock=lambda now: self.clock_s - start.clock_s + now,
            community=community(self.charter),
            signer=ORCHESTRATOR,
        )

    def _pnode(self, start: StartArguments) -> PNodeMachine:
        machine: Any = super()._pnode(start)
        joined = community(self.charter)
        machine.community = machine._authority._community = joined
        return machine  # type: ignore[no-any-return]

    def publish(self, charter: Charter) -> None:
        self.world.store.objects[charter_key(charter.version)] = seal(charter.to_bytes(), GOVERNOR)


def test_a_community_trains_and_its_epochs_are_signed_across_a_takeover() -> None:
    stage = Community()
    stage.run_until("orchestrator tells: step_done step=3")
    stage.kill(stage.orchestrator)
    stage.run_to_end()
    assert stage.client.ended == "finished"
    entries = [Entry.from_bytes(entry) for entry in stage.entries()]
    assert {entry.key for entry in entries} == {ORCHESTRATOR.key.hex()}
    assert len({entry.author.peer for entry in entries}) == 2
    assert not any("command_refused" in line for line in stage.lines)


def test_a_model_that_the_charter_does_not_name_is_refused_before_anything_runs() -> None:
    other = analyse(mlp(4, [5], 4).definition())
    stage = Community(replace(CHARTER, networks=("0" * 64,)), client_at_s=100.0)
    stage.run_for(1.0)
    (refusal,) = asked(stage, m.CreateNetwork(definition=canonical_json(other.definition)))
    assert isinstance(refusal, m.Refusal)
    assert f"does not name model {other.id[:12]}" in refusal.reason
    assert "dcnr charter propose" in refusal.reason


@pytest.mark.trial
@pytest.mark.parametrize("certified", [2, 1])
def test_a_session_that_a_new_charter_forbids_is_suspended(certified: int) -> None:
    """The last steps of an untrusted host are rolled back, because its auditor may no longer compute them."""
    stage = Stage(
        pnodes=2, certified=certified, recipe=Recipe(steps=3000, batch_size=1, microbatches=1, checkpoint_every=0)
    )
    stage.run_until("orchestrator tells: step_done step=3")
    first = simulated.CHARTER
    second = replace(read_charter(first), version=2, previous=(id_of(first),), datasets=("0" * 64,))
    stage.world.store.objects[charter_key(2)] = second.to_bytes()
    stage.run_to_end()
    assert stage.client.ended == "suspended"
    assert any("session_forbidden" in line for line in stage.lines)
    assert (stage.checkers.state.newest().step > 3) == (certified == 2)
    assert any("tells: corrected" in line for line in stage.lines) == (certified == 1)
    assert not any("ticket_refused" in line for line in stage.lines)


def test_an_expired_charter_starts_nothing_new() -> None:
    stage = Community(replace(CHARTER, expires=1), client_at_s=100.0)
    stage.run_for(5.0)
    network = analyse(mlp(4, [4], 4).definition())
    (refusal,) = asked(stage, m.CreateNetwork(definition=canonical_json(network.definition)))
    assert isinstance(refusal, m.Refusal)
    assert "the charter has expired" in refusal.reason


def test_limits_of_the_charter_count() -> None:
    network = analyse(mlp(4, [4], 4).definition())
    stage = Community(replace(CHARTER, limits={"parameters": network.parameter_count - 1}), client_at_s=100.0)
    stage.run_for(5.0)
    (refusal,) = asked(stage, m.CreateNetwork(definition=canonical_json(network.definition)))
    assert isinstance(refusal, m.Refusal)
    assert f"limits the parameters of a model to {network.parameter_count - 1}," in refusal.reason


def test_a_release_beyond_the_limit_is_refused() -> None:
    network = analyse(mlp(4, [4], 4).definition())
    stage = Community(replace(CHARTER, limits={"releases": 0}), client_at_s=100.0)
    stage.run_for(5.0)
    asked(stage, m.CreateNetwork(definition=canonical_json(network.definition)))
    (refusal,) = asked(stage, m.PrepareRelease(name="mine", network=network.id))
    assert refusal == m.Refusal(kind="Refused", reason="the charter limits releases to 0, and this would be 1")


@pytest.mark.trial
def test_a_session_beyond_the_limit_is_refused_while_another_one_runs() -> None:
    stage = Community(replace(CHARTER, limits={"sessions": 1}), steps=3000)
    stage.run_until("orchestrator tells: step_done step=3")
    (sessions,) = asked(stage, m.SessionQuery(session=""))
    assert isinstance(sessions, m.SessionList)
    running = sessions.sessions[0]
    another = m.CreateSession(
        network=running.network, dataset=running.dataset, recipe=json_bytes(Recipe(steps=1).to_json()), nonce="another"
    )
    (refusal,) = asked(stage, another)
    assert refusal == m.Refusal(
        kind="Refused", reason="the charter limits unfinished sessions to 1, and this would be 2"
    )
