"""Serialization of calls with tensors, to a machine of a group or to a GPU's process."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import numpy as np

from dcnr.base.platform.durable import Content
from dcnr.compute.training.state_object import StateObject
from dcnr.compute.training.tensors import dtype_name, view
from dcnr.ids import VNodeId
from dcnr.runtime.driver.ports import Parcel


def packed(value: Any) -> Parcel:
    """Serializes nested tuples, dicts and scalars as JSON, with views of the bytes of the tensors, arrays and objects in them."""
    contents: list[Content | memoryview] = []
    return json.dumps(_plain(value, contents)), contents


def unpacked(parcel: Parcel) -> Any:
    """Deserializes the output of :func:`packed`. Lists become tuples."""
    return _made(json.loads(parcel[0]), iter(parcel[1]))


# These are no closures, which would be reference cycles and keep the contents until the next garbage collection.


def _plain(value: Any, contents: list[Content | memoryview]) -> Any:
    if isinstance(value, tuple | list):
        return [_plain(item, contents) for item in value]
    if isinstance(value, dict):
        return {"items": {key: _plain(item, contents) for key, item in value.items()}}
    if isinstance(value, np.ndarray):
        contents.append(view(value))
        return {"array": value.dtype.str, "shape": value.shape}
    if hasattr(value, "is_contiguous"):  # A torch tensor, in a process that has torch.
        contents.append(view(value))
        return {"tensor": dtype_name(value), "shape": value.shape}
    if isinstance(value, bytes | StateObject):
        contents.append(value)
        return {}
    return value


def _made(value: Any, contents: Iterator[Any]) -> Any:
    match value:
        case list():
            return tuple(_made(item, contents) for item in value)
        case {"items": items}:
            return {VNodeId(key): _made(item, contents) for key, item in items.items()}
        case {"tensor": dtype, "shape": shape}:
            from dcnr.compute.training.torch_arithmetic import from_bytes

            return from_bytes(next(contents), dtype, shape, dtype)  # Kernels need the alignment of torch.
        case {"array": dtype}:
            return np.frombuffer(next(contents), dtype).reshape(value.get("shape", -1))
        case dict():
            return next(contents)
    return value
