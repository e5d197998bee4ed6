"""State objects: their bytes stay the same while the state changes, and they take no memory before that."""

from __future__ import annotations

import threading

import pytest
import torch

from dcnr.base.platform.durable import PIECE_BYTES, pieces
from dcnr.compute.training.backend import view
from dcnr.compute.training.state import VNodeState
from dcnr.compute.training.state_object import StateObject
from dcnr.errors import ComputeError
from dcnr.ids import VNodeId
from dcnr.model.analysis import analyse
from dcnr.model.recipe.recipe import Recipe
from tests.compute.training.test_state import OPTIMIZERS
from tests.numerics.networks import gpt

VNODE = VNodeId("attention0")


def _state(optimizer: str = "adamw", precision: str = "float32") -> VNodeState:
    recipe = Recipe(steps=100, optimizer=OPTIMIZERS[optimizer])
    return VNodeState.initial(analyse(gpt(precision=precision)), recipe, VNODE, training=True)


def _update(state: VNodeState, step: int) -> None:
    state.gradients(step).sums[VNODE] = {name: torch.ones(p.shape) for name, p in state.parameters.items()}
    state.update(step=step, learning_rate=0.01, grad_scale=1.0)


@pytest.mark.parametrize("precision", ["float32", "bf16"])
@pytest.mark.parametrize("name", OPTIMIZERS)
def test_updates_do_not_change_an_object(name: str, precision: str) -> None:
    state = _state(name, precision)
    found = [state.state_object()]
    expected = [state.to_bytes()]
    for step in (1, 2, 3):
        _update(state, step)
        found.append(state.state_object())
        expected.append(state.to_bytes())
    assert len(set(expected)) == 4
    assert [each[:] for each in found] == expected
    assert {len(each) for each in found} == {len(expected[0])}


def test_any_part_can_be_read_before_and_after_an_update() -> None:
    state = _state()
    found, whole = state.state_object(), state.to_bytes()
    for change in (lambda: None, lambda: _update(state, 1)):
        change()
        for start, end in ((0, 3), (5, 2000), (len(whole) - 7, len(whole)), (len(whole) - 7, len(whole) + 9), (4, 4)):
            assert found[start:end] == whole[start:end]


def test_an_object_takes_no_memory_until_the_state_changes() -> None:
    tensor = torch.zeros(4)
    found = StateObject({"param.weight": tensor})
    before = found[:]
    view(tensor)[0] = 1  # A change that was not announced shows whose bytes these are.
    assert found[:] != before
    found.detach()
    view(tensor)[0] = 2
    assert found[-16:] == b"\x01" + bytes(15)


def test_one_thread_reads_while_another_updates() -> None:
    tensors = {f"param.{name}": torch.zeros(PIECE_BYTES // 4 + 1) for name in "abcd"}
    found = StateObject(tensors)
    expected, read = found[:], []
    begun = threading.Event()

    def reading() -> None:
        for piece in pieces(found):
            read.append(piece)
            begun.set()

    reader = threading.Thread(target=reading)
    reader.start()
    assert begun.wait(60)
    found.detach()
    for tensor in tensors.values():
        tensor.fill_(1)
    reader.join()
    assert b"".join(read) == expected


@pytest.mark.parametrize("stored", [torch.float16, torch.bfloat16])
def test_weights_of_a_smaller_dtype_are_converted_exactly(stored: torch.dtype) -> None:
    network, recipe = analyse(gpt()), Recipe(steps=1)
    small = {f"param.{name}": p.to(stored) for name, p in _state().parameters.items()}
    state = VNodeState.begin(network, recipe, VNODE, StateObject(small)[:], training=True)
    for name, parameter in state.parameters.items():
        assert parameter.dtype == torch.float32
        assert torch.equal(parameter.to(stored), small[f"param.{name}"])


def test_weights_that_would_be_rounded_are_refused() -> None:
    network, recipe = analyse(gpt(precision="bf16")), Recipe(steps=1)
    dtypes = {p.dtype for p in _state(precision="bf16").parameters.values()}
    for wrong in (torch.float16, torch.float32, torch.int64):
        if wrong not in dtypes:
            tensors = {f"param.{name}": p.to(wrong) for name, p in _state().parameters.items()}
            with pytest.raises(ComputeError, match="state object refused: tensor"):
                VNodeState.begin(network, recipe, VNODE, StateObject(tensors)[:], training=True)
