"""A pipeline stage among untrusted PNodes, which verifies each message before it computes, and signs its own (:mod:`dcnr.community.trust.stages`)."""

from __future__ import annotations

import secrets
import struct
import zlib
from collections import deque
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from itertools import chain, pairwise

import numpy as np

from dcnr.base.json_documents import parsing
from dcnr.base.limits import LIMITS
from dcnr.community.trust.chains import NONCE_BYTES, Sample, Step
from dcnr.community.trust.signatures import Signer, Verify
from dcnr.community.trust.stages import REFUSED, UNUSABLE, Pipeline, StageSigner
from dcnr.compute.inference.compiler import MAX_TOKENS
from dcnr.compute.inference.model_runner import Batch, ModelRunner
from dcnr.compute.inference.sampler import Sampled
from dcnr.errors import ComputeError, ProtocolError
from dcnr.model.requests import Answered, Ask, TokenSignature
from dcnr.pnode.workers.serving.chain_links import query_link, row_links
from dcnr.pnode.workers.serving.stage import Activations, Stage
from dcnr.pnode.workers.serving.stage_messages import (
    Envelope,
    pack_envelope,
    unpack_batch,
    unpack_envelope,
    unpack_sampled,
)


@dataclass(slots=True)
class _Response:
    signed: bool
    """Whether the response's client has asked for the statements."""
    nonce: bytes = field(default_factory=lambda: secrets.token_bytes(NONCE_BYTES))
    tokens: int = 0


class SigningStage(Stage):
    """A stage that takes nothing on trust. Its methods raise :class:`ProtocolError` for a message that it refuses, which ends the replica."""

    def __init__(self, runner: ModelRunner, pipeline: Pipeline, key: Signer, verify: Verify) -> None:
        super().__init__(runner)
        self._signer = StageSigner(
            pipeline,
            runner.stage,
            runner.serving_class,
            key,
            verify,
            slots=runner.slots,
            stateful=runner.stateful,
            max_responses=LIMITS.max_open_requests,
        )
        self._responses: dict[int, _Response] = {}
        """In the first stage, the responses that have chains, by the ids of their requests."""
        self._in_flight: deque[tuple[Batch, Step, Envelope]] = deque()
        self._finished = Envelope()
        """In the first stage, the samples and statements of the step that has finished last."""

    def start(self, number: int, batch: Batch, requests: Mapping[int, Ask]) -> bytes:
        ended = [self._responses.pop(id).nonce for id in self._responses.keys() - requests.keys()]
        samples = []
        for index, (id, query) in enumerate(zip(batch.requests, batch.queries, strict=True)):
            if query.known < 0 and (ask := requests.get(id)) is not None:
                if id not in self._responses:
                    self._responses[id] = _Response(ask.signed)
                samples.append((index, self._responses[id].nonce, query.position - len(ask.prompt)))
        envelope = Envelope(samples=samples, ended=ended, salt=secrets.token_bytes(NONCE_BYTES))
        return self._advance(number, batch, {}, envelope, self._receive(batch, {}, envelope))

    def run(self, message: bytes) -> bytes:
        runner = self.runner
        with _failing_as(REFUSED, reason_code="stage_refused"):
            envelope, content = unpack_envelope(message)
            number, batch, values = unpack_batch(content, runner.slots + MAX_TOKENS, runner.prompt_vocabulary)
            self._validate(batch, values)
            step = self._receive(batch, values, envelope)
        with _failing_as(UNUSABLE, reason_code="stage_unusable"):
            return self._advance(number, batch, values, envelope, step)

    def finish(self, message: bytes) -> tuple[int, list[Sampled]]:
        # The last stage cannot tell whether another one has changed the samples.
        with _failing_as(UNUSABLE, reason_code="stage_unusable"):
            batch, step, own = self._in_flight.popleft()
            envelope, content = unpack_envelope(message)
            number, sampled = unpack_sampled(content)
            self._check_tokens(batch, sampled)
            self._signer.receive_tokens(step, own.statements[0], _tokens(sampled, own), envelope.statements)
        self._finished = replace(own, statements=envelope.statements)
        return number, sampled

    def with_statements(self, request: int, chunk: Answered) -> Answered:
        if not chunk.tokens or not (response := self._responses[request]).signed:
            return chunk
        response.tokens += len(chunk.tokens)
        samples = [(nonce, number) for _, nonce, number in self._finished.samples]
        sample = samples.index((response.nonce, response.tokens - 1))
        signature = TokenSignature(nonce=response.nonce, sample=sample, statements=self._finished.statements)
        return replace(chunk, signature=signature)

    def _receive(self, batch: Batch, values: Activations, envelope: Envelope) -> Step:
        """Adds a batch to the chains of the stage's input, and compares them with the sender's signature."""
        step = _step_of(batch, envelope)
        self._signer.receive(step, list(row_links(values, len(batch.rows))), envelope.statements)
        return step

    def _advance(self, number: int, batch: Batch, values: Activations, envelope: Envelope, step: Step) -> bytes:
        """Computes and signs one step. It sends nothing that the next stage would refuse, which would make both suspects."""
        output = self._compute(batch, values)
        if isinstance(output, list):
            self._check_tokens(batch, output)
            envelope = Envelope(statements=self._signer.send_tokens(step, _tokens(output, envelope)))
        else:
            _check_activations(batch, output)
            envelope = replace(envelope, statements=self._signer.send(step, list(row_links(output, len(batch.rows)))))
        if not self.runner.stage:
            self._in_flight.append((batch, step, envelope))
        return pack_envelope(envelope, self._pack(number, batch, output))

    def _validate(self, batch: Batch, values: Activations) -> None:
        """Raises ``ValueError`` for a batch that could exhaust the memory, or change a result without changing its chain."""
        numbers = chain(batch.frees, batch.wanted, *batch.copies, *batch.rows)
        # As an index of an array, ``true`` would select all slots.
        if any(type(number) is not int for number in numbers) or batch.replicas:
            raise ValueError("expected whole numbers, and no other adapter")
        if any(not 0 <= token < self.runner.prompt_vocabulary for _, _, token in batch.rows):
            raise ValueError("a token is outside the vocabulary")
        if any(a >= b for a, b in pairwise((-1, *batch.wanted, len(batch.rows)))):
            raise ValueError("expected logits for ascending rows")
        if len(batch.wanted) != len(batch.queries):
            raise ValueError("expected a query for each row with logits")
        if any(query.logprobs > LIMITS.max_logprobs for query in batch.queries):
            raise ValueError("a query has too many logprobs")
        decoder = self.runner.decoder
        if values.keys() != {*decoder.entering, *self.runner.passed_on} - {*decoder.leaving}:
            raise ValueError("expected the activations that cross this cut")
        _check_activations(batch, values)

    def _check_tokens(self, batch: Batch, sampled: list[Sampled]) -> None:
        for (token, _), query in zip(sampled, batch.queries, strict=True):
            if type(token) is not int or not 0 <= token < max(self.runner.vocabulary, query.known + 1):
                raise ValueError("a token is outside the vocabulary")


def _check_activations(batch: Batch, values: Activations) -> None:
    if any(len(value) != len(batch.rows) or not np.isfinite(value).all() for value in values.values()):
        raise ComputeError("expected finite activations for each row")


def _step_of(batch: Batch, envelope: Envelope) -> Step:
    """Raises ``ValueError`` for samples that no engine makes, with which the response chains could grow without bound."""
    if any(a >= b for a, b in pairwise((-1, *(index for index, _, _ in envelope.samples)))):
        raise ValueError("expected samples of ascending queries")
    for index, nonce, number in envelope.samples:
        _, position, _ = batch.rows[batch.wanted[index]]
        if len(nonce) != NONCE_BYTES or number > position:
            raise ValueError("a response has a malformed nonce, or more tokens than its slot")
        if batch.queries[index].known != -1:
            raise ValueError("a token of a response is dictated, not sampled")
    samples = [
        Sample(batch.wanted[index], nonce, number, query_link(batch.queries[index]))
        for index, nonce, number in envelope.samples
    ]
    return Step(
        frees=batch.frees,
        copies=batch.copies,
        rows=batch.rows,
        samples=samples,
        ended=envelope.ended,
        salt=envelope.salt,
    )


def _tokens(sampled: list[Sampled], envelope: Envelope) -> list[int]:
    return [sampled[index][0] for index, _, _ in envelope.samples]


@contextmanager
def _failing_as(reason: str, reason_code: str) -> Iterator[None]:
    """Turns each error that another stage's message can cause into one with this ``reason_code``, by which orchestrators find the suspects."""
    try:
        with parsing("message"):
            yield
    except (ProtocolError, ComputeError, struct.error, zlib.error) as error:
        raise ProtocolError(f"{reason}: {error!s:.200}", reason_code=reason_code) from error
