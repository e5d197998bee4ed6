"""A second torch device that computes on the CPU, for tests: ``--device emulated[:FAULT[@N],...]``. Like CUDA, it refuses to mix devices.

A fault begins with the N-th batch of a session, or else with the self-test. Importing this module registers the device for the whole process.
"""

from __future__ import annotations

import os
import threading
import time
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

import torch
from torch import Tensor
from torch.utils._pytree import tree_leaves, tree_map
from torch.utils.backend_registration import _setup_privateuseone_for_python_backend

from dcnr.pnode.workers.gpu.devices import Device

_SPEEDUP: Final = 1e6
"""Factor by which the device's clock makes it seem faster than it is: so large that the host's load decides nothing."""
_BATCH_S: Final = 1e-4
"""Fixed time of a batch on the device's clock, which makes larger batches worthwhile."""
_MEMORY_BYTES: Final = 8 << 30

_setup_privateuseone_for_python_backend("emulated")
_DEVICE: Final = torch.device("emulated", 0)
_aten: Any = torch.ops.aten
_MATMULS: Final = _aten.mm, _aten.bmm, _aten.addmm, _aten.addmm_
_COPIES: Final = _aten.copy_, _aten._to_copy


@dataclass(slots=True)
class _Faults:
    first_batches: dict[str, int]
    """The batch with which each fault begins; 0 = at once."""
    batches: int = 0

    def __contains__(self, fault: str) -> bool:
        return self.first_batches.get(fault, self.batches + 1) <= self.batches


_faults = _Faults({})


class _EmulatedDevice(Device):
    def seconds(self) -> float:
        return time.perf_counter() / (0.01 if "slow" in _faults else _SPEEDUP) + _BATCH_S * _faults.batches

    def begin_batch(self) -> None:
        _faults.batches += 1


def select(name: str, limit_bytes: int) -> Device:
    """Returns the emulated device, with the faults that ``name`` lists."""
    listed = [each.partition("@") for each in name.partition(":")[2].split(",") if each]
    _faults.first_batches, _faults.batches = {fault: int(first or 0) for fault, _, first in listed}, 0
    return _EmulatedDevice(torch_device=_DEVICE, name="emulated GPU", memory_bytes=limit_bytes or _MEMORY_BYTES)


class _EmulatedTensor(Tensor):
    """A tensor of the emulated device, which wraps one of the CPU."""

    __torch_function__: Any = torch._C._disabled_torch_function_impl
    wrapped: Tensor

    def __new__(cls, inner: Tensor) -> _EmulatedTensor:
        if inner.dtype == torch.float64:
            raise TypeError("the emulated device, like MPS, does not support float64")
        made = Tensor._make_wrapper_subclass(
            cls, inner.shape, inner.stride(), int(inner.storage_offset()), dtype=inner.dtype, device=_DEVICE
        )
        made.wrapped = inner
        return made

    def untyped_storage(self) -> torch.UntypedStorage:
        return self.wrapped.untyped_storage()

    @classmethod
    def __torch_dispatch__(cls, op: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:  # type: ignore[override]
        kwargs, kind = dict(kwargs or {}), op.overloadpacket
        tensors = [each for each in tree_leaves((args, kwargs)) if isinstance(each, Tensor)]
        written = op._schema.is_mutable and kwargs.get("out", args[0])
        # CUDA takes scalars of the CPU, and indexes.
        foreign = [each for each in tensors if type(each) is not cls and (each.dim() or each is written)]
        if foreign and kind not in _COPIES:
            raise RuntimeError(f"{op}: expected all tensors to be on the same device, but found {_DEVICE} and cpu")
        to_cpu = kwargs.get("device") is not None and kwargs["device"].type == "cpu"
        kwargs |= {"device": torch.device("cpu")} if "device" in kwargs else {}
        outer = {id(getattr(each, "wrapped", each)): each for each in tensors}
        args, kwargs = tree_map(lambda each: each.wrapped if type(each) is cls else each, (args, kwargs))
        if "strided" in _faults and kind is _aten.addcmul_ and not args[0].is_contiguous():
            return written
        result = op(*(_faulty_operands(*args) if kind in _MATMULS else args), **kwargs)

        def on_device(each: Any) -> Any:
            if not isinstance(each, Tensor) or to_cpu:
                return each
            return outer[id(each)] if op._schema.is_mutable and id(each) in outer else cls(each)

        return tree_map(on_device, result)


def _faulty_operands(*operands: Tensor) -> tuple[Tensor, ...]:
    """Applies the active faults to a matrix multiplication, whose factors are the last two operands."""
    *added, left, right = operands
    if "hang" in _faults:
        threading.Event().wait()
    if "crash" in _faults:
        os._exit(139)
    if "memory" in _faults:
        raise torch.OutOfMemoryError("out of memory")
    if "error" in _faults:
        raise RuntimeError("an illegal memory access was encountered")
    if "nan" in _faults or "wrong" in _faults:
        left = left * (torch.nan if "nan" in _faults else 1.05)
    if "tf32" in _faults:
        left, right = ((each.view(torch.int32) + 0x1000 & ~0x1FFF).view(torch.float32) for each in (left, right))
    if "order" in _faults:
        left, right = left.flip(-1), right.flip(-2)
    return (*added, left, right)


def _create(op: Any, *args: Any, **kwargs: Any) -> Tensor:
    return _EmulatedTensor(op(*args, **kwargs | {"device": "cpu"}))


_LIBRARY: Final = torch.library.Library("aten", "IMPL")  # type: ignore[no-untyped-call]
for _op in (_aten.empty.memory_format, _aten.empty_strided.default, _aten.arange.default):
    _LIBRARY.impl(_op, partial(_create, _op), "PrivateUse1")  # type: ignore[no-untyped-call]
