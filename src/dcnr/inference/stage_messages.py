"""Serializes the messages between the pipeline stages of a served model: batches with their activations, and sampled tokens."""

from __future__ import annotations

import json
import math
from collections.abc import Mapping, Sequence
from dataclasses import asdict
from typing import Any

import numpy as np

from dcnr.ids import VNodeId
from dcnr.inference.decoder import Value
from dcnr.inference.kernels.binding import NDArray
from dcnr.inference.model_runner import Batch
from dcnr.inference.sampler import Sampled, TokenQuery
from dcnr.protocol.inference import Sampling, TokenLogprobs

_LENGTH_BYTES = 8


def pack_batch(engine: int, batch: Batch, values: Mapping[Value, NDArray]) -> bytes:
    """Serializes a batch and its activations. ``engine``: index of the first stage's engine that scheduled it."""
    head: dict[str, Any] = {
        "group": engine,
        "work": asdict(batch),
        "values": [[*key, *value.shape] for key, value in values.items()],
    }
    for query in head["work"]["questions"]:
        if not query["suppressed"]:  # Version 0.2.0 does not know the field.
            del query["suppressed"]
    text = json.dumps(head, separators=(",", ":")).encode()
    return b"".join(
        (len(text).to_bytes(_LENGTH_BYTES, "little"), text, *(value.tobytes() for value in values.values()))
    )


def unpack_batch(data: bytes) -> tuple[int, Batch, dict[Value, NDArray]]:
    at = _LENGTH_BYTES + int.from_bytes(data[:_LENGTH_BYTES], "little")
    head = json.loads(data[_LENGTH_BYTES:at])
    batch = head["work"]
    batch["questions"] = [
        TokenQuery(**(query | {"sampling": Sampling(**query["sampling"])})) for query in batch["questions"]
    ]
    values = {}
    for vnode, slot, *shape in head["values"]:
        value = values[VNodeId(vnode), slot] = np.frombuffer(data, np.float32, math.prod(shape), at).reshape(shape)
        at += value.nbytes
    return head["group"], Batch(**batch), values


def pack_sampled(engine: int, sampled: Sequence[Sampled]) -> bytes:
    scored = [(token, None if score is None else asdict(score)) for token, score in sampled]
    return json.dumps([engine, scored], separators=(",", ":")).encode()


def unpack_sampled(data: bytes) -> tuple[int, list[Sampled]]:
    engine, scored = json.loads(data)
    for score in filter(None, (score for _, score in scored)):
        score.update({name: tuple(value) for name, value in score.items() if isinstance(value, list)})
    return engine, [(token, None if score is None else TokenLogprobs(**score)) for token, score in scored]
