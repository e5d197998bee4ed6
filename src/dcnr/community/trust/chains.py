"""Hash chains over the data that crosses one cut between the pipeline stages of a served model.

A *slot chain* has a link for each position in a slot of the KV cache: its token and its activations. A *response chain* has a link for
each sampled token of a response: the slot chain up to there, and the sampler's query. Neither depends on batches, chunks, drafts or cached
prefixes, so an auditor gets the same digests from one prefill.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import reduce
from itertools import accumulate, groupby
from typing import NamedTuple

from dcnr.errors import ProtocolError

DIGEST_BYTES = 32
NONCE_BYTES = 16
"""Size of the random number with which a response chain begins. It keeps others from confirming a guessed prompt by a digest."""
_ROOT = bytes(DIGEST_BYTES)


def _link(previous: bytes, data: bytes) -> bytes:
    return hashlib.sha256(previous + data).digest()


def token_bytes(token: int) -> bytes:
    return b"%d;" % token


def token_digest(nonce: bytes, tokens: Iterable[int]) -> bytes:
    """The digest of the response chain that leaves the last stage, whose links are the sampled tokens."""
    return reduce(_link, map(token_bytes, tokens), _link(_ROOT, nonce))


def cut_digest(nonce: bytes, tokens: Sequence[int], activations: Iterable[bytes], queries: Sequence[bytes]) -> bytes:
    """The digest of a response chain at a cut, from one prefill. ``tokens``: the prompt and the response without its last token, each with
    its ``activations``. ``queries``: one for each token of the response."""
    rows = (token_bytes(token) + data for token, data in zip(tokens, activations, strict=True))
    sampled = list(accumulate(rows, _link, initial=_ROOT))[-len(queries) :]
    return reduce(_link, (slot + query for slot, query in zip(sampled, queries, strict=True)), _link(_ROOT, nonce))


class Sample(NamedTuple):
    """A row of a batch from which token ``number`` of the response with this ``nonce`` is sampled."""

    row: int
    nonce: bytes
    number: int
    query: bytes
    """A digest of the sampling settings, penalized tokens and mask."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Step:
    """The effect of one batch on hash chains. ``frees``, ``copies`` and ``rows`` are those of the scheduler's output."""

    frees: Sequence[int] = ()
    copies: Sequence[Sequence[int]] = ()
    rows: Sequence[tuple[int, int, int]]
    samples: Sequence[Sample]
    ended: Sequence[bytes] = ()
    """The nonces of the responses that get no more tokens."""
    salt: bytes = b""
    """A random number for the digest of the rows, which the clients of all requests in the batch see."""


class ResponseChains:
    """The response chains of at most ``max_responses`` open requests at one cut."""

    def __init__(self, max_responses: int) -> None:
        self._max_responses = max_responses
        self._chains: dict[bytes, list[bytes]] = {}

    def advance(self, step: Step, links: Iterable[bytes]) -> tuple[bytes, ...]:
        """Adds one of ``links`` for each sample, in place of a rejected draft's. Returns the digests. Raises :class:`ProtocolError`."""
        for nonce in step.ended:
            self._chains.pop(nonce, None)
        digests = []
        for sample, data in zip(step.samples, links, strict=True):
            chain = self._chains.setdefault(sample.nonce, [_link(_ROOT, sample.nonce)])
            if not 0 <= sample.number < len(chain) or len(self._chains) > self._max_responses:
                raise ProtocolError(f"token {sample.number} of a response is out of order, or too many are open")
            chain[sample.number + 1 :] = [_link(chain[sample.number], data)]
            digests.append(chain[-1])
        return tuple(digests)


class CutChains:
    """The slot and response chains at one cut. Its slots mirror those of :class:`dcnr.compute.inference.kv_cache.KVCache`, so that a digest
    covers all data on which a row's result depends. ``stateful``: the model has state per sequence."""

    def __init__(self, *, slots: int, stateful: bool, max_responses: int) -> None:
        self._stateful = stateful
        self._chains = [[_ROOT] for _ in range(slots)]
        """Per slot, the digest after each number of positions."""
        self._states = [_ROOT] * slots
        """Per slot, the digest of the positions that its state per sequence has seen."""
        self._responses = ResponseChains(max_responses)

    def advance(self, step: Step, activations: Sequence[bytes]) -> tuple[bytes, tuple[bytes, ...]]:
        """Applies a step with the ``activations`` of each row. Returns a digest of the slot chains of all rows, and that of each sample's
        response chain. Raises :class:`ProtocolError` if a row would not continue the chain of its slot."""
        for slot in step.frees:
            del self._chain(slot, 0)[1:]
        for copy in step.copies:
            self._copy(*copy)
        runs = [slot for slot, _ in groupby(slot for slot, _, _ in step.rows)]
        if len(runs) > len(set(runs)):
            raise ProtocolError("the rows of a slot are not consecutive")
        digests = [self._write(*row, data) for row, data in zip(step.rows, activations, strict=True)]
        links = (digests[sample.row] + sample.query for sample in step.samples)
        return _link(step.salt, b"".join(digests)), self._responses.advance(step, links)

    def _chain(self, slot: int, length: int) -> list[bytes]:
        if not (0 <= slot < len(self._chains) and 0 <= length < len(self._chains[slot])):
            raise ProtocolError(f"there is no slot {slot} with {length} positions")
        return self._chains[slot]

    def _copy(self, source: int, target: int, length: int, state: int | None = None) -> None:
        state = source if state is None else state
        self._chain(state, 0)
        self._chain(target, 0)[:] = self._chain(source, length)[: length + 1]
        self._states[target] = self._states[state]

    def _write(self, slot: int, position: int, token: int, activations: bytes) -> bytes:
        chain = self._chain(slot, position)
        if self._stateful and position and self._states[slot] != chain[position]:
            raise ProtocolError(f"slot {slot} holds the state of another chain")
        chain[position + 1 :] = [_link(chain[position], token_bytes(token) + activations)]
        self._states[slot] = chain[-1]
        return chain[-1]
