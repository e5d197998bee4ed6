"""The GPU process's side of training: holds a copy of the weights on the device, and returns the float gradients of microbatches."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

import torch
from torch import Tensor

from dcnr.compute.training.gradients import Gradients
from dcnr.compute.training.published_weights import PublishedWeights
from dcnr.compute.training.segment_program import SegmentProgram
from dcnr.ids import VNodeId
from dcnr.pnode.data_parallel import tasks as t
from dcnr.pnode.workers.data_parallel.parcels import packed, unpacked
from dcnr.pnode.workers.data_parallel.remote_partition import whole_model
from dcnr.pnode.workers.gpu import devices, self_test
from dcnr.runtime.driver.ports import Parcel


class GpuServer:
    """Serves the calls of :class:`~dcnr.pnode.workers.gpu.offload.Offload`, one at a time (a :class:`dcnr.runtime.driver.ports.Executor`)."""

    def __init__(self) -> None:
        self._weights: dict[int, dict[VNodeId, PublishedWeights]] = {}
        """The weights on the device, by the step that reads them; 0 = the frozen ones."""

    def execute(self, task: Parcel) -> Parcel:
        method, *arguments = unpacked(task)
        return packed(getattr(self, method)(*arguments))

    def select(self, name: str, limit_bytes: int) -> dict[str, Any]:
        """Configures a device and runs its self-test. Returns facts about it. Raises :class:`~dcnr.errors.ComputeError`."""
        if name.startswith("emulated"):
            from dcnr.pnode.workers.gpu import emulated

            self._device = emulated.select(name, limit_bytes)
        else:
            self._device = devices.select(name, limit_bytes)
        errors = self_test.self_test(self._device)
        device = self._device
        return {
            "name": device.name,
            "memory_bytes": device.memory_bytes,
            "gflops": self_test.gflops(device),
            "errors": errors,
        }

    def open(self, task: bytes) -> None:
        """Builds the model of a packed ``Open`` task."""
        self._whole, self._weights = whole_model(t.unpack(bytes(task))), {}

    def keep(self, steps: Sequence[int]) -> None:
        """Frees the trained weights of all other steps."""
        self._weights = {step: weights for step, weights in self._weights.items() if not step or step in steps}

    def put(self, step: int, vnodes: Mapping[VNodeId, Mapping[str, Tensor]]) -> None:
        """Copies the weights of some VNodes to the device."""
        for vnode, tensors in vnodes.items():
            copies = {name: tensor.to(self._device.torch_device) for name, tensor in tensors.items()}
            self._weights.setdefault(step, {})[vnode] = PublishedWeights(copies, {}, None)

    def compute(
        self, step: int, first_row: int, count: int, columns: Mapping[str, Tensor], valid: Sequence[int]
    ) -> dict[str, Any]:
        """Runs forward and backward for ``count`` concatenated microbatches; more than one only if all trained weights are LoRA adapters.

        Returns the ``clock_rate`` of the device (1 unless it is emulated), the ``losses`` by loss and then microbatch, the activations' ``squares``, and the ``gradients`` as
        (holder, use, name, tensor), whose first axis is the microbatch.
        """
        device, whole = self._device, self._whole
        begun, real = device.seconds(), time.perf_counter()
        device.begin_batch()
        weights = self._weights.get(0, {}) | self._weights[step]
        parameters: dict[VNodeId, Any] = dict(weights)
        if count > 1:
            parameters |= {vnode: partial(_copies, weights[vnode], count) for vnode in whole.trained}
        definition, (segment,), (program,) = whole.model.definition, whole.segments, whole.programs
        assert isinstance(program, SegmentProgram)
        names = [definition.inputs[index].column for index in segment.inputs]
        names += [definition.costs[index].target for index in segment.costs]
        done = program.forward(
            parameters=parameters,
            inputs=[columns[name].to(device.torch_device) for name in names],
            valid_targets=[valid[index] for index in segment.costs],
            seed=whole.recipe.seed,
            step=step,
            first_row=first_row,
            training=True,
            microbatches=count,
        )
        assert done.saved is not None
        sums = {vnode: Gradients() for vnode in whole.trained}
        program.backward(done.saved, (), weights=sums, microbatch=0)
        gradients = [
            (holder, use, name, gradient.cpu().contiguous() if count > 1 else gradient.cpu().unsqueeze(0))
            for holder, each in sums.items()
            for use, named in each.sums.items()
            for name, gradient in named.items()
        ]
        by_loss = {index: done.losses[place * count : (place + 1) * count] for place, index in enumerate(segment.costs)}
        return {
            "clock_rate": (device.seconds() - begun) / (time.perf_counter() - real),
            "losses": [by_loss[index] for index in sorted(by_loss)],
            "squares": done.squares,
            "gradients": gradients,
        }


def _copies(weights: PublishedWeights, count: int, name: str, dtype: torch.dtype) -> Tensor:
    weight: Tensor = weights(name, dtype)
    return weight.expand(count, -1, -1).contiguous()
