"""Random weights in the GGUF tensor types."""

import zlib

import numpy as np

from dcnr.model.analysis import analyse
from dcnr.model.gguf_blocks import dequantize
from dcnr.model.kv_cache_support import matrices_of
from dcnr.model.state_format import encode_header
from dcnr.model.tensor_types import TENSOR_TYPES, with_tensor_types

QUANTIZED = [name for name, kind in TENSOR_TYPES.items() if kind.quantized]
_STORED = {"uint8": "U8", "uint16": "BF16", "float16": "F16", "float32": "F32"}


def random_bytes(shape, seed):
    """Bytes that are the same with every version of NumPy."""
    return np.random.PCG64(seed).random_raw(int(np.prod(shape))).astype(np.uint8).reshape(shape)


def random_blocks(name, rows, width, seed=0, scale=1):
    """A matrix as a release stores it, with weights of about scale / sqrt(width). All codes and subscales occur, and scales of both signs."""
    kind, size = TENSOR_TYPES[name], scale * 2.0 ** -(width.bit_length() // 2)
    if not kind.quantized:
        weights = (random_bytes((rows, width, 2), seed).view("<i2")[..., 0] * (2 * size / 30_001)).astype(np.float32)
        if name == "BF16":
            return (weights.view(np.uint32) >> 16).astype(np.uint16)
        return weights.astype(np.float16 if name == "F16" else np.float32)
    blocks = random_bytes((rows * width // kind.block, kind.block_bytes), seed)
    first, count = 208 * (name == "Q6_K"), 1 + kind.has_offset
    scales = blocks[:, first : first + 2 * count].view("<f2")
    spread = scales.view("<i2") / 2**15
    scales[:] = [1, (-7.5 if kind.bits == 4 else -15.5) * (-1 if kind.subscales else 1)][:count]
    largest = np.abs(dequantize(blocks[:64], name)).max()
    scales[:] = scales * (np.sign(spread[:, :1]) + spread / 4) * (3 * size / largest)
    return blocks.reshape(rows, -1)


def quantized(definition, types=("Q4_0", "Q8_0", "Q5_1"), seed=0):
    """Returns a definition whose matrices have ``types`` in turn, and a state object with random weights for each of its VNodes."""
    types = [types] if isinstance(types, str) else types
    chosen, objects, count = {}, {}, 0
    for vnode, info in analyse(definition).vnodes.items():
        arrays = {}
        for spec in info.parameters:
            own = zlib.crc32(f"{seed} {vnode} {spec.name}".encode())
            if any(spec.name in names for names in matrices_of(info)):
                name = chosen.setdefault(vnode, {})[spec.name] = types[count % len(types)]
                arrays[f"param.{spec.name}"], count = random_blocks(name, *spec.shape, own), count + 1
            else:
                noise = (random_bytes(spec.shape, own) - 127.5) / 1024
                arrays[f"param.{spec.name}"] = (noise + (spec.init == "ones")).astype(np.float32)
        if ordered := sorted(arrays.items()):
            header = encode_header([(key, _STORED[array.dtype.name], array.shape) for key, array in ordered])
            objects[vnode] = header + b"".join(array.tobytes() for _, array in ordered)
    return with_tensor_types(definition, chosen), objects
