"""A host that sends other tensors to the twin of a host than to the host itself, so that these two disagree although both are honest."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from dcnr.devtools.sim import run_seed
from dcnr.devtools.sim.compute import digest
from dcnr.devtools.sim.network import Network
from dcnr.devtools.sim.process import Process
from dcnr.devtools.sim.scenario import Scenario
from dcnr.ids import PeerId
from dcnr.orchestrator.audit.findings import DOUBTS_MOST, AuditFindings
from dcnr.pnode.audit.misbehavior_names import BOASTING
from dcnr.protocol import messages as m

pytestmark = pytest.mark.trial


def doubled(plan: Scenario) -> Scenario:
    """Six PNodes of one class. The one that announces ten times its speed gets work first: it is the liar of the tests."""
    return replace(
        plan,
        community=True,
        liars=((5, BOASTING),),
        trusted=4,
        recipe=replace(plan.recipe, redundancy=2, steps=max(10, plan.recipe.steps)),
        second=None,
        not_finite=False,
        pnodes=6,
        speeds=(1.0,) * 6,
        classes=1,
        memory_share=0.0,
        scatter=True,
    )


def calm(plan: Scenario) -> Scenario:
    return replace(doubled(plan), faults=(), breaks_us=())


def lies_to_twins(process: Process, peer: PeerId, message: m.TensorFrame) -> bool:
    host = process.machine._hosts.get(message.session)
    return host is not None and any(peer == twin.twin for twin in host.tickets.twins)


def lies_to_hosts(process: Process, peer: PeerId, message: m.TensorFrame) -> bool:
    host = process.machine._hosts.get(message.session)
    return host is not None and any(peer == twin.peer for twin in host.tickets.twins)


@pytest.fixture
def parted(monkeypatch: pytest.MonkeyPatch) -> list[set[PeerId]]:
    """The PNodes that are kept apart, because one of them lies."""
    pairs: list[set[PeerId]] = []
    part: Any = AuditFindings.part

    def parting(findings: AuditFindings, one: PeerId, other: PeerId) -> None:
        pairs.append({one, other})
        part(findings, one, other)

    monkeypatch.setattr(AuditFindings, "part", parting)
    return pairs


@pytest.fixture
def lie(monkeypatch: pytest.MonkeyPatch) -> Callable[..., set[PeerId]]:
    """Lets the liar send other tensors than it signs to some PNodes, and ``silent`` none of its receipts."""

    def begin(lies: Callable[[Process, PeerId, m.TensorFrame], bool], *, silent: bool = False) -> set[PeerId]:
        send: Any = Network.send
        liars: set[PeerId] = set()

        def sent(network: Network, process: Process, peer: PeerId, message: Any) -> None:
            if silent and process.misbehave and isinstance(message, m.Receipt):
                return
            if not (process.misbehave and isinstance(message, m.TensorFrame) and lies(process, peer, message)):
                send(network, process, peer, message)
                return
            liars.add(process.peer)
            right, value = message.tensor, digest("another tensor", message.tensor.digest)
            wrong = process.table.tensor(value, "another tensor", right.shape, right.dtype, digest=value)
            send(network, process, peer, replace(message, tensor=wrong))
            process.table.release(wrong.handle)

        monkeypatch.setattr(Network, "send", sent)
        return liars

    return begin


@pytest.mark.parametrize("lies", [lies_to_twins, lies_to_hosts])
def test_a_sender_that_parts_honest_twins_is_excluded(
    lie: Any, parted: list[set[PeerId]], lies: Callable[..., bool]
) -> None:
    liars = lie(lies)
    outcome = run_seed(2, change=calm)
    assert (outcome.violation, outcome.stats["wrong_at_end"]) == ("", 0)
    assert parted
    assert all(pair & liars for pair in parted), "honest PNodes were parted"
    assert outcome.stats["corrections"] <= DOUBTS_MOST


def test_a_sender_that_does_not_sign_what_it_has_sent_is_excluded(lie: Any, parted: list[set[PeerId]]) -> None:
    liars = lie(lies_to_twins, silent=True)
    outcome = run_seed(2, change=calm)
    assert liars
    assert (outcome.violation, outcome.stats["wrong_at_end"]) == ("", 0)
    assert parted == []
    assert 1 <= outcome.stats["corrections"] <= DOUBTS_MOST


@pytest.mark.parametrize("seed", [1, 2, 4])
def test_no_fault_lets_honest_twins_be_parted(lie: Any, parted: list[set[PeerId]], seed: int) -> None:
    """Owners die while they wait for what the sender has signed, and senders while they are asked."""
    liars = lie(lies_to_twins)
    outcome = run_seed(seed, change=doubled)
    assert (outcome.violation, outcome.stats["wrong_at_end"]) == ("", 0)
    assert all(pair & liars for pair in parted), "honest PNodes were parted"


def test_a_new_owner_learns_what_the_sender_has_signed(
    monkeypatch: pytest.MonkeyPatch, lie: Any, parted: list[set[PeerId]]
) -> None:
    """The first owner dies while it waits for the receipt of the liar."""
    liars = lie(lies_to_twins)
    send: Any = Network.send
    dead: list[Process] = []

    def held_back(network: Network, process: Process, peer: PeerId, message: Any) -> None:
        if process.misbehave and isinstance(message, m.Receipt) and (not dead or dead[0].peer == peer):
            if not dead:
                dead.extend(each for each in network._world.processes if each.peer == peer)
                network._world.after(5_000_000, lambda: network._world.stop(dead[0], "the test ends it"))
            return
        send(network, process, peer, message)

    monkeypatch.setattr(Network, "send", held_back)
    outcome = run_seed(2, change=lambda plan: replace(calm(plan), orchestrators=2, unix_s=(1.8e9, 1.8e9)))
    assert (outcome.violation, outcome.stats["wrong_at_end"]) == ("", 0)
    assert outcome.stats["acquires"] > 1
    assert parted
    assert all(pair & liars for pair in parted), "honest PNodes were parted"


def test_a_host_that_lies_and_ends_before_it_signs_harms_nobody(
    monkeypatch: pytest.MonkeyPatch, parted: list[set[PeerId]]
) -> None:
    """Its twin sends other tensors in its place, to PNodes that have received the wrong ones."""
    send: Any = Network.send
    ended: list[Process] = []

    def unsigned(network: Network, process: Process, peer: PeerId, message: Any) -> None:
        if not (process.misbehave and isinstance(message, m.Receipt)):
            send(network, process, peer, message)
        elif not ended:
            ended.append(process)
            network._world.after(1_000, lambda: network._world.stop(process, "the test ends it"))

    monkeypatch.setattr(Network, "send", unsigned)
    outcome = run_seed(
        2,
        change=lambda plan: replace(
            calm(plan), liars=((0, "scaled"),), trusted=3, speeds=(0.5, 0.5, 0.5, 1.0, 1.0, 1.0)
        ),
    )
    assert (outcome.violation, outcome.stats["wrong_at_end"]) == ("", 0)
    assert ended
    assert outcome.stats["corrections"] == 1
    assert parted == []
