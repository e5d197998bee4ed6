"""Weights: as arrays and as weight objects."""

import json

import numpy as np
from safetensors.numpy import save

from dcnr.model.analysis import analyse

_DTYPES = {"F32": "<f4", "F16": "<f2", "BF16": "<u2"}


def tensors_of(data):
    """Parameters by name, in float32."""
    length = int.from_bytes(data[:8], "little")
    found = {}
    for key, entry in json.loads(data[8 : 8 + length]).items():
        first, end = (8 + length + place for place in entry["data_offsets"])
        array = np.frombuffer(data[first:end], _DTYPES[entry["dtype"]]).reshape(entry["shape"])
        if entry["dtype"] == "BF16":
            array = (array.astype(np.uint32) << 16).view(np.float32)
        found[key.removeprefix("param.")] = array.astype(np.float32)
    return found


def object_of(parameters):
    return save({f"param.{name}": array for name, array in parameters.items()})


def random_weights(definition):
    """Parameters by VNode, none of them all zero or one."""
    random = np.random.default_rng(1)
    return {
        vnode: {spec.name: random.normal(0.1, 0.3, spec.shape).astype(np.float32) for spec in info.parameters}
        for vnode, info in analyse(definition).vnodes.items()
        if info.parameters
    }
