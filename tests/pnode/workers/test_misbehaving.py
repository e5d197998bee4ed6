"""PNodes that misbehave on purpose: their results are wrong as described, and fit into the session."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import Any

import pytest
import torch
from torch import Tensor

from dcnr.ids import VNodeId
from dcnr.model.analysis import analyse
from dcnr.model.recipe.recipe import AdamW, Recipe
from dcnr.pnode.audit.misbehaving import KINDS, Misbehaviour
from dcnr.pnode.audit.misbehavior_names import BOASTING, INFERENCE_KINDS, MISLABELLED, NAN, TIMED, WITHHELD
from dcnr.pnode.workers.misbehaving import CORRUPTION, SCALE, MisbehavingExecutor
from dcnr.protocol.machine import TensorRef
from tests.numerics.networks import gpt, placements, token_rows
from tests.pnode.workers.test_executor import Hosts

MICROBATCHES = 2
SENT = 8
"""Tensors that are sent for a microbatch: four activations, four gradients."""
ACTIVATION, PASSED_ON, GRADIENT = 0, 2, 4
"""Of these, the first segment's result, the second one's, and the first gradient."""
NOISY_STEP = 42
"""The first one with noise, see :func:`test_a_session_goes_on_with_wrong_values`."""
COMPUTING = sorted(KINDS.keys() - {BOASTING, MISLABELLED, *INFERENCE_KINDS, WITHHELD, NAN})


class Recorded(Hosts):
    """Remembers what was sent, in order."""

    def __init__(self, kind: str = "", way: str = "halves", clip_scope: str = "network") -> None:
        network = analyse(gpt())
        recipe = Recipe(
            steps=NOISY_STEP, batch_size=8, microbatches=MICROBATCHES, optimizer=AdamW(lr=1e-2), clip_scope=clip_scope
        )
        super().__init__(network, recipe, token_rows(), placements(network)[way])
        self.sent: list[Tensor] = []
        if kind:
            honest = self.executor
            self.executor: Any = MisbehavingExecutor(honest, self.table, Misbehaviour(kind))
            self.executor.use_idle_time = honest.use_idle_time

    def travel(self, ref: TensorRef) -> TensorRef:
        """Also checks that digest, shape and dtype are those of the tensor."""
        found = super().travel(ref)
        self.sent.append(self.table.get(found.handle))
        return found

    def weights(self) -> dict[VNodeId, dict[str, Tensor]]:
        return {
            vnode: {name: tensor.clone() for name, tensor in self.table.get(handle).parameters.items()}
            for vnode, handle in self.states.items()
        }


@pytest.fixture(scope="module")
def right() -> list[Tensor]:
    """What honest PNodes send in a step."""
    hosts = Recorded()
    hosts.step(1)
    assert len(hosts.sent) == MICROBATCHES * SENT
    return hosts.sent


STEPS = range(NOISY_STEP - 3, NOISY_STEP + 1)


@cache
def right_states() -> dict[VNodeId, bytes]:
    honest = Recorded()
    for step in STEPS:
        honest.step(step)
    return honest.snapshot()


@pytest.mark.trial
@pytest.mark.parametrize("kind", COMPUTING)
def test_a_session_goes_on_with_wrong_values(kind: str) -> None:
    lying = Recorded(kind, "turns")
    for step in STEPS:
        lying.step(step)
        assert lying.not_finite == ()
    assert lying.snapshot() != right_states()
    assert sorted(lying.table.entries) == sorted(lying.states.values()), "every reference was released"


Expected = Callable[[list[Tensor]], Tensor]
EXPECTED: dict[str, dict[int, Expected]] = {
    "zero": {
        ACTIVATION: lambda right: torch.zeros_like(right[ACTIVATION]),
        GRADIENT: lambda right: 0 * right[GRADIENT],
    },
    "scaled": {ACTIVATION: lambda right: right[ACTIVATION] * SCALE},
    "flipped": {ACTIVATION: lambda right: right[ACTIVATION], GRADIENT: lambda right: -right[GRADIENT]},
    "stale": {ACTIVATION: lambda right: right[ACTIVATION], SENT + ACTIVATION: lambda right: right[ACTIVATION]},
    # The first segment receives tokens, which do not have the shape of its result; the second one receives that.
    "copied": {PASSED_ON: lambda right: right[ACTIVATION], SENT + ACTIVATION: lambda right: right[ACTIVATION]},
}


@pytest.mark.parametrize("kind", EXPECTED)
def test_a_misbehaving_pnode_sends_wrong_results_as_described(kind: str, right: list[Tensor]) -> None:
    lying = Recorded(kind)
    lying.step(1)
    assert not torch.equal(right[ACTIVATION], right[SENT + ACTIVATION])
    for position, expected in EXPECTED[kind].items():
        assert torch.equal(lying.sent[position], expected(right))


def test_nan_reaches_the_weights_of_others() -> None:
    lying = Recorded(NAN, clip_scope="vnode")
    lying.step(1)
    assert all(tensor.isnan().all() for tensor in lying.sent)
    assert lying.not_finite


def test_noise_is_the_same_for_all_who_compute_the_task(right: list[Tensor]) -> None:
    one, other = Recorded("colluding"), Recorded("colluding")
    for hosts in one, other:
        hosts.step(1)
    assert all(torch.equal(a, b) for a, b in zip(one.sent, other.sent, strict=True))
    error = (one.sent[ACTIVATION] - right[ACTIVATION]).norm() / right[ACTIVATION].norm()
    assert 0.05 < error < 0.2


@pytest.mark.parametrize("clip_scope", ["network", "vnode"])
def test_flipped_gradients_move_the_weights_the_other_way(clip_scope: str) -> None:
    honest, lying = Recorded("", "whole", clip_scope), Recorded("flipped", "whole", clip_scope)
    before = honest.weights()
    for hosts in honest, lying:
        hosts.step(1)
    old = before[VNodeId("mlp0_up")]["weight"]
    there, back = (hosts.weights()[VNodeId("mlp0_up")]["weight"] - old for hosts in (honest, lying))
    assert torch.nn.functional.cosine_similarity(there.flatten(), back.flatten(), dim=0) < -0.9


def test_frozen_weights_never_change() -> None:
    hosts = Recorded("frozen")
    before = hosts.weights()
    for step in (1, 2):
        hosts.step(step)
    after = hosts.weights()
    assert all(torch.equal(before[v][name], after[v][name]) for v in before for name in before[v])


def test_a_corrupt_state_differs_from_the_one_in_use() -> None:
    hosts = Recorded("corrupt")
    before = hosts.weights()
    stored = hosts.snapshot()
    assert all(torch.equal(before[v][name], found) for v, s in hosts.weights().items() for name, found in s.items())
    for vnode, data in stored.items():
        hosts.states[vnode] = hosts.load(vnode, data)
    for vnode, parameters in hosts.weights().items():
        for name, found in parameters.items():
            assert torch.equal(found, before[vnode][name] + CORRUPTION)


def test_the_careful_liar_begins_after_two_steps() -> None:
    honest, lying = Recorded(), Recorded(TIMED)
    for step in (1, 2):
        assert honest.step(step) == lying.step(step)
    assert honest.step(3) != lying.step(3)
