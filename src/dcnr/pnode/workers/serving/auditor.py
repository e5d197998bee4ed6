"""The streaming auditor: recomputes a batch of responses in one prefill, with one block of the model in memory at a time."""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from itertools import chain, islice, pairwise
from typing import Final

from dcnr.base.limits import LIMITS
from dcnr.base.platform.allocator import return_freed_memory
from dcnr.community.trust.chains import cut_digest
from dcnr.community.trust.responses import ResponseReceipt
from dcnr.community.trust.stages import layout_digest
from dcnr.compute.inference.constraints.matcher import Grammar, GrammarMatcher, Vocabulary
from dcnr.compute.inference.decoder import Decoder, Value
from dcnr.compute.inference.kv_cache import Row
from dcnr.compute.inference.sampler import TokenQuery, process_logits, sampling_query
from dcnr.compute.inference.streamed_model import StreamedModel
from dcnr.compute.inference.validation import check, embeddable
from dcnr.compute.kernels.binding import NDArray
from dcnr.errors import DCNRError, UsageError
from dcnr.model.inference_memory import kv_capacity, max_context
from dcnr.pnode.workers.serving.chain_links import query_link, row_links

_CHUNK_ROWS: Final = 256
"""Rows of one step: as many as a mixture of experts computes together."""
_LOGITS_ROWS: Final = 32
"""Rows of one step of the head. With a large vocabulary, each needs megabytes."""
_MASK_CPU_S: Final = 1.0
"""Average time that a token mask may take. A replica allows as long as its decode step."""
_Chunk = tuple[list[Row], dict[Value, NDArray]]
"""Consecutive rows of a batch, with their activations at the cut that they have reached."""


class Audit:
    """The recomputation of one response: the sampled ``tokens`` and the digests of the ``cuts``, or the reason of its ``failure``."""

    def __init__(self, response: ResponseReceipt, prompt_vocabulary: int) -> None:
        self.response = response
        self.ask = replace(response, tokens=embeddable(response.tokens, prompt_vocabulary)).question
        self.ends = response.stages.pipeline.ends if response.stages else ()
        self.kv_tokens = kv_capacity(len(self.ask.prompt))
        self.query_links: list[bytes] = []
        self.tokens: list[int] = []
        self.cuts: list[str] = []
        self.failure = ""

    @contextmanager
    def isolated(self) -> Iterator[None]:
        """Makes an error the failure of this audit alone. A receipt's numbers may have any type and size."""
        try:
            yield
        except (DCNRError, TypeError, ValueError, OverflowError, struct.error) as error:
            claimed, count = self.response.tokens, len(self.tokens)
            if tuple(self.tokens) != claimed[:count]:  # A liar must not escape through a limit of the grammar.
                self.tokens += claimed[count:]
            else:
                self.failure = str(error) or type(error).__name__


class Auditor:
    """Audits responses of ``model``. ``parser_bytes``: the memory for a grammar beyond ``parser_least_bytes``. ``between_steps`` is called
    often."""

    def __init__(
        self, model: StreamedModel, parser_bytes: float, between_steps: Callable[[], None] = lambda: None
    ) -> None:
        self._model, self._between_steps = model, between_steps
        self.parser_bytes = parser_bytes
        self.vocabulary: Vocabulary | None = None
        """The model's tokenizer, which responses with a grammar need."""

    def accept(self, response: ResponseReceipt) -> Audit:
        """Returns a new audit for :meth:`run`. Raises :class:`UsageError` if the response cannot be one of this model."""
        streamed, vnodes = self._model, self._model.blocks.vnodes
        audit = Audit(response, streamed.prompt_vocabulary)
        if not response.tokens:
            raise UsageError("the response has no tokens")
        check(audit.ask, max_context(streamed.model), streamed.prompt_vocabulary, LIMITS)
        stages = response.stages
        if stages and (stages.pipeline.layout, audit.ends[-1]) != (layout_digest(vnodes), len(vnodes)):
            raise UsageError("the pipeline has another layout of the model than this version of DCNR")
        return audit

    def batch_bytes(self, audits: Sequence[Audit]) -> int:
        """The memory for the activations and the KV cache of a batch."""
        token_bytes = self._model.blocks.token_bytes(end for audit in audits for end in audit.ends)
        return token_bytes * sum(audit.kv_tokens for audit in audits)

    def run(self, audits: Sequence[Audit]) -> None:
        """Computes the results of a batch. Raises :class:`DCNRError`, ``OSError`` or ``ValueError`` if the weights cannot be used."""
        model, blocks = self._model, self._model.blocks
        rows: list[Row] = []
        for slot, audit in enumerate(audits):
            audit.tokens, audit.cuts = [], []
            rows += ((slot, position, token) for position, token in enumerate(audit.ask.prompt[:-1]))
        chunks: list[_Chunk] = [(rows[at : at + _CHUNK_ROWS], {}) for at in range(0, len(rows), _CHUNK_ROWS)]
        cuts = sorted({*blocks.cuts, *(end for audit in audits for end in audit.ends)})
        ends = dict(pairwise(cuts))
        for first, end in ends.items():
            decoder = model.decoder(blocks.vnodes[first:end], len(audits), sum(audit.kv_tokens for audit in audits))
            if end in ends:
                model.prefetch(blocks.vnodes[end : ends[end]])
                self._advance(decoder, chunks, end)
                self._digest(audits, chunks, end)
            else:
                self._sample(audits, self._logits(decoder, chunks, audits))
            del decoder
            return_freed_memory()

    def _advance(self, decoder: Decoder, chunks: Sequence[_Chunk], cut: int) -> None:
        """Computes a block, and replaces the activations of the chunks with all that cross the ``cut`` after it."""
        for rows, values in chunks:
            self._between_steps()
            outputs = decoder.step(rows, entering=[values[value] for value in decoder.entering])
            values.update(zip(decoder.leaving, outputs, strict=True))
            for value in decoder.entering:
                if self._model.blocks.last_reader[value] < cut:
                    del values[value]

    def _digest(self, audits: Sequence[Audit], chunks: Sequence[_Chunk], cut: int) -> None:
        """Adds a digest to the audits whose pipelines have this ``cut``."""
        for slot, audit in enumerate(audits):
            if (stages := audit.response.stages) is None or cut not in audit.ends or audit.failure:
                continue
            rows = chain.from_iterable(zip(own, row_links(values, len(own)), strict=True) for own, values in chunks)
            activations = (link for row, link in rows if row[0] == slot)
            with audit.isolated():
                audit.query_links = audit.query_links or list(map(query_link, self._queries(audit)))
                audit.cuts.append(cut_digest(stages.nonce, audit.ask.prompt[:-1], activations, audit.query_links).hex())

    def _logits(self, decoder: Decoder, chunks: Sequence[_Chunk], audits: Sequence[Audit]) -> Iterator[NDArray]:
        """Computes the last block, and yields the logits for each token of the responses."""
        starts = [len(audit.response.prompt) - 1 for audit in audits]
        for rows, values in chunks:
            for first in range(0, len(rows), _LOGITS_ROWS):
                self._between_steps()
                part = slice(first, first + _LOGITS_ROWS)
                wanted = [at for at, (slot, position, _) in enumerate(rows[part]) if position >= starts[slot]]
                yield from decoder.step(rows[part], wanted, [values[value][part] for value in decoder.entering])[0]

    def _sample(self, audits: Sequence[Audit], logits: Iterator[NDArray]) -> None:
        model = self._model
        for audit in audits:
            queries, count = self._queries(audit), len(audit.response.tokens)
            for row in islice(logits, count):
                if not audit.failure and len(audit.tokens) < count:
                    with audit.isolated():
                        ((token, _),) = process_logits(row[None], [next(queries)], model.vocabulary, model.backend)
                        audit.tokens.append(token)

    def _queries(self, audit: Audit) -> Iterator[TokenQuery]:
        """Yields the sampler's query for each token of a response. Raises :class:`UsageError` if its grammar fails."""
        ask, grammar, matcher = audit.ask, None, None
        if ask.constraint and ask.constraint.grammar:
            if self.vocabulary is None:
                raise UsageError("the model's tokenizer cannot be used for grammars")
            grammar = Grammar(self.vocabulary, ask.constraint.grammar, _MASK_CPU_S)
            matcher = GrammarMatcher(grammar, ask, len(audit.response.tokens))
        for position in range(len(audit.response.prompt), len(ask.prompt)):
            self._between_steps()
            if grammar and grammar.resident_bytes > LIMITS.parser_least_bytes + self.parser_bytes:
                grammar.release()
            yield sampling_query(ask, ask.prompt, position, matcher.mask_at(ask.prompt, position) if matcher else b"")
