"""Serialization of calls with tensors, to a machine of a group or to a GPU's process."""

from __future__ import annotations

import json
from typing import Any

import numpy as np
import torch
from torch import Tensor

from dcnr.compute.backend import DTYPES, NAMES, view
from dcnr.compute.state_object import StateObject
from dcnr.ids import VNodeId
from dcnr.runtime.ports import Content, Parcel


def packed(value: Any) -> Parcel:
    """Serializes nested tuples, dicts and scalars as JSON, with views of the bytes of the tensors, arrays and objects in them."""
    contents: list[Content | memoryview] = []

    def plain(each: Any) -> Any:
        if isinstance(each, tuple | list):
            return [plain(item) for item in each]
        if isinstance(each, dict):
            return {"items": {key: plain(item) for key, item in each.items()}}
        if isinstance(each, Tensor):
            contents.append(view(each))
            return {"tensor": NAMES[each.dtype], "shape": each.shape}
        if isinstance(each, np.ndarray):
            contents.append(each.view(np.uint8).data)
            return {"array": each.dtype.str}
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
                tensor = torch.empty(shape, dtype=DTYPES[dtype])  # Kernels need the alignment of torch.
                view(tensor)[:] = next(contents)
                return tensor
            case {"array": dtype}:
                return np.frombuffer(next(contents), dtype)
            case dict():
                return next(contents)
        return each

    return made(json.loads(parcel[0]))
