"""Serialization of calls with tensors, to a machine of a group or to a GPU's process."""

from __future__ import annotations

import json
from typing import Any

import numpy as np

from dcnr.compute.state_object import StateObject
from dcnr.compute.tensors import dtype_name, view
from dcnr.ids import VNodeId
from dcnr.platform.durable import Content
from dcnr.runtime.ports import Parcel


def packed(value: Any) -> Parcel:
    """Serializes nested tuples, dicts and scalars as JSON, with views of the bytes of the tensors, arrays and objects in them."""
    contents: list[Content | memoryview] = []

    def plain(each: Any) -> Any:
        if isinstance(each, tuple | list):
            return [plain(item) for item in each]
        if isinstance(each, dict):
            return {"items": {key: plain(item) for key, item in each.items()}}
        if isinstance(each, np.ndarray):
            contents.append(view(each))
            return {"array": each.dtype.str, "shape": each.shape}
        if hasattr(each, "is_contiguous"):  # A torch tensor, in a process that has torch.
            contents.append(view(each))
            return {"tensor": dtype_name(each), "shape": each.shape}
        if isinstance(each, bytes | StateObject):
            contents.append(each)
            return {}
        return each

    return json.dumps(plain(value)), contents


def unpacked(parcel: Parcel) -> Any:
    """Deserializes the output of :func:`packed`. Lists become tuples."""
    contents = iter(parcel[1])

    def made(each: Any) -> Any:
        match each:
            case list():
                return tuple(map(made, each))
            case {"items": items}:
                return {VNodeId(key): made(item) for key, item in items.items()}
            case {"tensor": dtype, "shape": shape}:
                from dcnr.compute.torch_arithmetic import from_bytes

                return from_bytes(next(contents), dtype, shape, dtype)  # Kernels need the alignment of torch.
            case {"array": dtype}:
                return np.frombuffer(next(contents), dtype).reshape(each.get("shape", -1))
            case dict():
                return next(contents)
        return each

    return made(json.loads(parcel[0]))
