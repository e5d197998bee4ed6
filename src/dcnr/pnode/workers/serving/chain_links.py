"""Serializes activations and sampler queries for the hash chains of a split model, in the same way in its stages and in an auditor."""

from __future__ import annotations

import hashlib
import json
import struct
from collections.abc import Iterator, Mapping

from dcnr.compute.inference.decoder import Value
from dcnr.compute.inference.sampler import TokenQuery
from dcnr.compute.kernels.binding import NDArray


def row_links(values: Mapping[Value, NDArray], rows: int) -> Iterator[bytes]:
    """Yields the bytes of each row of all activations that cross a cut. They include names and shapes, and so are unambiguous."""
    names = sorted(values)
    head = json.dumps([[*name, *values[name].shape[1:]] for name in names]).encode()
    for row in range(rows):
        yield b"".join((head, *(values[name][row].tobytes() for name in names)))


def query_link(query: TokenQuery) -> bytes:
    """A digest of all fields of a query on which its token depends. Raises ``struct.error`` or ``TypeError`` for one of a wrong type."""
    sampling = query.sampling
    biased, biases = [token for token, _ in query.logit_bias], [bias for _, bias in query.logit_bias]
    integers = [query.position, sampling.top_k, sampling.seed, query.prompt, query.answer, query.suppressed, biased]
    floats = [sampling.temperature, sampling.top_p, sampling.min_p, *biases]
    floats += sampling.repetition_penalty, sampling.presence_penalty, sampling.frequency_penalty
    # Receipts have no negative zero.
    packed = struct.pack(f"<{len(floats)}d", *(x + 0.0 for x in floats))
    return hashlib.sha256(json.dumps(integers).encode() + packed + query.mask).digest()
