"""Serializes the messages between the pipeline stages of a served model: batches with their activations, and sampled tokens."""

from __future__ import annotations

import base64
import json
import math
import zlib
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any

import numpy as np

from dcnr.base.json_documents import field_values
from dcnr.base.message import Signed
from dcnr.compute.inference.decoder import Value
from dcnr.compute.inference.model_runner import Batch
from dcnr.compute.inference.sampler import Sampled, TokenQuery
from dcnr.compute.kernels.binding import NDArray
from dcnr.ids import VNodeId
from dcnr.model.requests import Sampling, TokenLogprobs

_QUERIES = "questions"
"""The JSON key of a batch's sampler queries."""
_LENGTH_BYTES = 8
_MASK_BYTES_MOST = 1 << 20


def pack_batch(step: int, batch: Batch, values: Mapping[Value, NDArray]) -> bytes:
    """Serializes a batch and its activations. ``step``: the first stage's number for it, which returns with the sampled tokens."""
    head: dict[str, Any] = {
        "group": step,
        "work": field_values(batch),  # `asdict` would copy every token, in each decoding step.
        "values": [[*key, *value.shape] for key, value in values.items()],
    }
    head["work"][_QUERIES] = [field_values(query) for query in head["work"].pop("queries")]
    del head["work"]["requests"]
    del head["work"]["replicas"]  # A split replica has its processes to itself.
    for query in head["work"][_QUERIES]:
        query["sampling"] = field_values(query["sampling"])
        # A mask has a bit for each token, but most bits are equal.
        query["mask"] = query["mask"] and zlib.compress(query["mask"], 1)
        for name in ("suppressed", "logit_bias", "mask"):
            if not query[name]:  # An absent field is empty.
                del query[name]
    return _join(head, *(value.tobytes() for value in values.values()))


def _join(head: Any, *contents: bytes) -> bytes:
    text = json.dumps(head, separators=(",", ":"), default=lambda data: base64.b64encode(data).decode()).encode()
    return b"".join((len(text).to_bytes(_LENGTH_BYTES, "little"), text, *contents))


def _head(data: bytes) -> tuple[Any, int]:
    """Returns the JSON with which a message begins, and the offset of its contents."""
    at = _LENGTH_BYTES + int.from_bytes(data[:_LENGTH_BYTES], "little")
    return json.loads(data[_LENGTH_BYTES:at]), at


def unpack_batch(
    data: bytes, max_queries: float = math.inf, max_mask_bytes: int = _MASK_BYTES_MOST
) -> tuple[int, Batch, dict[Value, NDArray]]:
    """Parses a batch. The bounds apply before its masks are decompressed, which can make them a thousand times larger."""
    head, at = _head(data)
    batch = head["work"]
    if len(batch[_QUERIES]) > max_queries:
        raise ValueError(f"expected at most {max_queries} queries")
    batch["queries"] = [_query(query, max_mask_bytes) for query in batch.pop(_QUERIES)]
    values = {}
    for vnode, slot, *shape in head["values"]:
        value = values[VNodeId(vnode), slot] = np.frombuffer(data, np.float32, math.prod(shape), at).reshape(shape)
        at += value.nbytes
    return head["group"], Batch(**batch), values


def _query(values: dict[str, Any], max_mask_bytes: int) -> TokenQuery:
    mask = zlib.decompressobj().decompress(base64.b64decode(values.get("mask", "")), max_mask_bytes)
    values.update(sampling=Sampling(**values["sampling"]), mask=mask)
    return TokenQuery(**values)


def pack_sampled(step: int, sampled: Sequence[Sampled]) -> bytes:
    scored = [(token, None if score is None else asdict(score)) for token, score in sampled]
    return json.dumps([step, scored], separators=(",", ":")).encode()


def unpack_sampled(data: bytes) -> tuple[int, list[Sampled]]:
    step, scored = json.loads(data)
    return step, [(token, None if score is None else _logprobs(score)) for token, score in scored]


def _logprobs(values: dict[str, Any]) -> TokenLogprobs:
    return TokenLogprobs(
        token=int(values["token"]),
        logprob=float(values["logprob"]),
        top_tokens=tuple(map(int, values["top_tokens"])),
        top_logprobs=tuple(map(float, values["top_logprobs"])),
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class Envelope:
    """The additions of signing stages to a message. ``ended`` and ``salt`` are those of :class:`dcnr.community.trust.chains.Step`."""

    samples: Sequence[tuple[int, bytes, int]] = ()
    """For each token of a response that the batch samples: the index of its query, the response's nonce, and its number in that."""
    ended: Sequence[bytes] = ()
    salt: bytes = b""
    statements: tuple[Signed, ...] = ()
    """The signed statements of the stages that have computed the batch so far."""


def pack_envelope(envelope: Envelope, content: bytes) -> bytes:
    statements = [(signed.body, signed.key, signed.signature) for signed in envelope.statements]
    return _join([envelope.samples, envelope.ended, envelope.salt, statements], content)


def unpack_envelope(data: bytes) -> tuple[Envelope, bytes]:
    (samples, ended, salt, statements), at = _head(data)
    decode = base64.b64decode
    envelope = Envelope(
        samples=[(int(index), decode(nonce), int(number)) for index, nonce, number in samples],
        ended=list(map(decode, ended)),
        salt=decode(salt),
        statements=tuple(
            Signed(body=decode(body), key=decode(key), signature=decode(signature))
            for body, key, signature in statements
        ),
    )
    return envelope, data[at:]
