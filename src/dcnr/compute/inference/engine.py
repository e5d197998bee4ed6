"""The inference engine: takes requests, and turns them into outputs step by step. A step is: schedule, run, post-process."""

from __future__ import annotations

import math
import time
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from dcnr.base.limits import Limits
from dcnr.compute.inference.adapter_turns import AdapterTurns
from dcnr.compute.inference.block_manager import BlockManager
from dcnr.compute.inference.constraints.matcher import GrammarMatcher
from dcnr.compute.inference.drafts import choose_drafts, extend_draft, with_recomputation
from dcnr.compute.inference.model_runner import Batch, ModelRunner
from dcnr.compute.inference.prompt_lookup import Guess, PromptLookup
from dcnr.compute.inference.sampler import Sampled, TokenQuery, sampling_query
from dcnr.compute.inference.scheduler import Scheduler
from dcnr.compute.inference.sequences import LogitsRow, SchedulerOutput, Sequence
from dcnr.compute.inference.speeds import Speeds
from dcnr.compute.inference.validation import OUTGROWN
from dcnr.compute.kernels.attention import PAGE
from dcnr.errors import UsageError
from dcnr.model.requests import LENGTH, STEPS_PER_STAGE, Answered, Ask, TokenLogprobs

Outputs = list[tuple[int, Answered]]
"""The response chunks of one step, each with the id of its request."""
_LEAST_SLOTS_FOR_ROLLBACK = 8
"""Slots from which a model with state per sequence spares one for drafts. With fewer, a snapshot saves more."""
_RECENT_REQUESTS = 32
"""Number of requests from which the typical lengths of prompts and completions are taken."""


@dataclass(slots=True, kw_only=True, eq=False)
class _Request:
    id: int
    ask: Ask
    resample: int
    matcher: GrammarMatcher | None
    lookup: PromptLookup | None
    """The source of the request's drafts; ``None`` = it gets none."""
    draft_masks: list[bytes] = field(default_factory=list)
    """The grammar's mask after each token of the draft, while that is being scheduled."""
    is_cut: bool = False
    """Whether the request asks for a longer sequence than the KV cache holds."""
    has_output: bool = False
    reported_drafted: int = 0
    reported_accepted: int = 0
    """The numbers of drafted and accepted tokens that the request's earlier chunks have reported."""

    def guesses(self) -> Iterator[Guess]:
        return self.lookup.guesses() if self.lookup else iter(())


@dataclass(slots=True)
class _Chunk:
    """The outputs of one step for one request."""

    tokens: list[int] = field(default_factory=list)
    logprobs: list[TokenLogprobs] = field(default_factory=list)
    prompt_logprobs: list[TokenLogprobs] = field(default_factory=list)
    finish: str = ""


def longest_sequence(kv_tokens: int) -> int:
    """The length of the longest sequence that a KV cache holds. Its last token needs no position."""
    return kv_tokens // PAGE * PAGE + 1


class Engine:
    """Serves requests with continuous batching. It uses the given ``slots`` of the KV cache, with memory for ``kv_tokens`` in all."""

    def __init__(
        self,
        *,
        slots: range,
        kv_tokens: int,
        context: int,
        limits: Limits,
        stateful: bool = False,
        stages: int = 1,
        turns: AdapterTurns | None = None,
        clock: Callable[[], float] = time.perf_counter,
    ) -> None:
        """``stateful``: the model has state per sequence. Three of five slots then hold snapshots: one for each sequence, and earlier ones.
        ``stages``: the number of pipeline stages. ``clock`` times the steps, which influences their sizes, but no output."""
        self._limits, self._stateful, self._stages, self._clock = limits, stateful, stages, clock
        self._slots, self._kv_tokens, self._context, self._turns = slots, kv_tokens, context, turns
        self._admitted_kv_tokens = kv_tokens
        """The size of the KV cache for which new requests are admitted. It is below ``_kv_tokens`` while a resize waits."""
        self.scheduler = self._empty_scheduler()
        self.requests: dict[Sequence, _Request] = {}
        """The running and waiting requests."""
        self.recent: deque[tuple[int, int]] = deque(maxlen=_RECENT_REQUESTS)
        """The numbers of uncached prompt tokens and of generated tokens of the last requests."""
        self.speeds = Speeds(stages, limits)
        self._in_flight: deque[tuple[SchedulerOutput, float]] = deque()
        """The steps without a result, the oldest first, each with its start time."""
        self._stalled = False
        """Whether all running sequences wait for results."""
        self.failures: dict[int, str] = {}
        """The reasons for which requests were dropped, by their ids. The caller removes the entries that it has reported."""

    @property
    def _num_slots(self) -> int:
        """The number of slots for sequences. The others hold state."""
        return round(2 * len(self._slots) / 5) if self._stateful else len(self._slots)

    @property
    def _can_draft(self) -> bool:
        return not self._stateful or len(self._slots) >= _LEAST_SLOTS_FOR_ROLLBACK

    @property
    def max_num_seqs(self) -> int:
        return min(self._stages * self._limits.max_num_seqs, self._num_slots)

    @property
    def max_model_len(self) -> int:
        return min(self._context, longest_sequence(self._admitted_kv_tokens))

    def _empty_scheduler(self) -> Scheduler:
        slots, rollback_slot = self._slots, None
        if self._stateful and self._can_draft:
            slots, rollback_slot = slots[:-1], slots[-1]
        block_manager = BlockManager(
            slots=slots[: self._num_slots],
            num_blocks=self._kv_tokens // PAGE,
            block_size=PAGE,
            snapshot_slots=slots[self._num_slots :],
            rollback_slot=rollback_slot,
        )
        return Scheduler(
            block_manager,
            max_num_seqs=self.max_num_seqs,
            token_budget=self._limits.prefill_token_budget,
            mixed_token_budget=self._limits.mixed_prefill_token_budget,
            stages=self._stages,
            turns=self._turns,
        )

    def reset_prefix_cache(self) -> None:
        """Forgets what the KV cache holds, because the decoder has lost it. There must be no requests."""
        assert not self.requests
        self.scheduler = self._empty_scheduler()

    def resize(self, runner: ModelRunner, cache_bytes: int) -> bool:
        """Gives the KV cache of a whole model another size, between two steps. Open requests go on with the same bits, and the prefix
        cache keeps what fits.

        Returns false if an open request may grow longer than the new cache holds. Then only later requests are limited: call it again.
        """
        assert not self._in_flight
        slots, kv_tokens = runner.cache_size(cache_bytes)
        self._admitted_kv_tokens = min(kv_tokens, self._kv_tokens)
        if any(seq.max_len > longest_sequence(kv_tokens) for seq in self.requests):
            return False
        self._slots, self._kv_tokens, self._admitted_kv_tokens = range(slots), kv_tokens, kv_tokens
        has_rollback = self._stateful and self._can_draft
        pending = self.scheduler.fit_batch(self.max_num_seqs, kv_tokens // PAGE)
        moves = self.scheduler.block_manager.resize(
            pending,
            num_slots=self._num_slots,
            num_snapshots=slots - self._num_slots - has_rollback,
            has_rollback=has_rollback,
            num_blocks=kv_tokens // PAGE,
        )
        runner.compact_cache(self._batch(pending), kv_tokens, slots, moves)
        return True

    @property
    def ready(self) -> bool:
        """Whether :meth:`schedule` may be called: there are requests, and the pipeline has room for a step."""
        return bool(self.requests) and not self._stalled and len(self._in_flight) < self._pipeline_depth()

    def _pipeline_depth(self) -> int:
        """The most steps in flight: one for each stage, and one for each link unless others would have to queue behind them."""
        steps = [step for step, _ in self._in_flight]
        decoding = {row.seq for step in steps for row in step.logits if row.extends}
        if self._stages == 1 or (decoding and len(self.requests) > 1):
            return self._stages
        if sum(step.prefill_tokens for step in steps) > self._limits.prefill_step_s * self.speeds.prefill_per_s:
            return self._stages
        return STEPS_PER_STAGE * self._stages

    @property
    def waiting_since(self) -> float:
        """The time since which the oldest step in flight is the next to finish; infinity = there is none."""
        return max(self._in_flight[0][1], self.speeds.finished_at) if self._in_flight else math.inf

    def add_request(
        self, id: int, ask: Ask, resample: int = 0, matcher: GrammarMatcher | None = None, replica: int = 0
    ) -> bool:
        """Queues a request that :func:`~dcnr.compute.inference.validation.check` has accepted. Returns false if it needs no computation.

        ``resample``: for an audit, the output is only this many last tokens of the prompt, each sampled again after those before it.
        ``matcher``: for a request with a grammar, and only then. ``replica``: as in :attr:`Batch.replicas`.
        A request that was made before the KV cache shrank runs as far as it fits, and then is among the :attr:`failures`.
        """
        assert (matcher is not None) == bool(ask.constraint and ask.constraint.grammar)
        max_len = len(ask.prompt) - ask.given + ask.max_tokens
        logits_from = len(ask.prompt) - resample if resample else 0 if ask.prompt_logprobs else None
        if max_len == len(ask.prompt) and (logits_from is None or max_len == 1):
            return False
        room = longest_sequence(self._admitted_kv_tokens)
        if max_len > room and len(ask.prompt) >= room:
            self.failures[id] = OUTGROWN
            return True
        salt = f"{replica} {ask.cache_salt}"  # Keys, values and state depend on the adapter.
        seq = self.scheduler.add(
            ask.prompt,
            min(max_len, room),
            ask.stop,
            logits_from=logits_from,
            cache_salt=salt,
            given=ask.given,
            replica=replica,
        )
        lookup = PromptLookup(ask.prompt) if self._can_draft and not ask.no_drafts and not resample else None
        self.requests[seq] = _Request(
            id=id, ask=ask, resample=resample, matcher=matcher, lookup=lookup, is_cut=max_len > room
        )
        self._stalled = False
        return True

    def abort_request(self, id: int) -> None:
        """Drops a request, unless it has finished already."""
        for seq in [seq for seq, request in self.requests.items() if request.id == id]:
            self.scheduler.abort(seq)
            self._remove(seq)

    def _remove(self, seq: Sequence) -> None:
        """Forgets a request that has ended. An aborted one counts as work too, because a client ends it at a stop string."""
        request = self.requests.pop(seq)
        if generated := len(seq.token_ids) - len(request.ask.prompt):
            self.recent.append((max(len(request.ask.prompt) - seq.num_cached_tokens, 1), generated))

    def step(self, runner: ModelRunner, max_prefill_tokens: int | None = None) -> tuple[Batch, Outputs]:
        """Runs one step of a whole model. With pipeline stages, the loop calls :meth:`schedule` and :meth:`postprocess` itself."""
        batch = self.schedule(max_prefill_tokens)
        assert batch is not None
        sampled = runner.sample(batch, runner.forward(batch))
        return batch, self.postprocess(sampled)

    def schedule(self, max_prefill_tokens: int | None = None) -> Batch | None:
        """Returns the batch of the next step, or ``None`` if that needs the result of one in flight. The engine must be :attr:`ready`."""
        started_at = self._clock()
        # With more rows than a prefill chunk, slow stages could miss their deadline.
        max_rows = min(self._limits.max_num_seqs, max_prefill_tokens or self._limits.max_num_seqs)
        drafts = {seq: self._within_grammar(seq, draft) for seq, draft in self._drafts(max_rows).items() if draft}
        scheduled = self.scheduler.schedule(max_prefill_tokens, drafts)
        self._stalled = scheduled is None
        batch = None
        if scheduled is not None:
            self._in_flight.append((scheduled, started_at))
            batch = self._batch(scheduled)
        for id in self.failures:
            self.abort_request(id)
        return batch

    def _drafts(self, max_rows: int) -> dict[Sequence, list[int]]:
        """Chooses the next step's drafts. There are none beside a prefill or in a full batch, which leave no arithmetic unused."""
        room, costs = max_rows - len(self.requests), self.speeds.row_costs.by_rows[: max_rows + 1]
        if room <= 0 or self.scheduler.backlog() or not self._can_draft:
            return {}
        if self._stateful:  # There is one slot for a rollback.
            if len(self.requests) > 1 or self._in_flight:
                return {}
            costs = with_recomputation(costs)
        if decoding := self.scheduler.decoding():
            guesses = [self.requests[seq].guesses() for seq in decoding]
            return dict(zip(decoding, choose_drafts(guesses, costs, room), strict=True))
        if len(self.requests) > 1:
            return {}
        ((seq, request),) = self.requests.items()  # It would leave the first stage idle.
        return {seq: extend_draft(request.guesses(), seq.draft, costs)}

    def _within_grammar(self, seq: Sequence, tokens: list[int]) -> list[int]:
        """Returns as many of the further draft ``tokens`` as the request's grammar allows, and keeps their masks."""
        request = self.requests[seq]
        if request.matcher is None:
            return tokens
        if not self._mask(seq, len(seq.token_ids)):
            return []
        request.draft_masks = request.matcher.draft_masks(seq.draft + tokens)
        return tokens[: max(len(request.draft_masks) - len(seq.draft), 0)]

    def _mask(self, seq: Sequence, position: int) -> bytes:
        """The tokens that a request's grammar allows at a position; empty = all. An error is added to :attr:`failures`."""
        request = self.requests[seq]
        if request.matcher is None or request.id in self.failures:
            return b""
        if position > len(seq.token_ids):
            return request.draft_masks[position - len(seq.token_ids) - 1]
        try:
            return request.matcher.mask_at(seq.token_ids, position)
        except UsageError as error:
            self.failures[request.id] = str(error)
            return b""

    def _batch(self, scheduled: SchedulerOutput) -> Batch:
        return Batch(
            frees=scheduled.frees,
            copies=[copy.encode() for copy in scheduled.copies],
            rows=scheduled.rows,
            wanted=[row.row for row in scheduled.logits],
            queries=[self._query(row) for row in scheduled.logits],
            requests=[self.requests[row.seq].id for row in scheduled.logits],
            replicas={slot.number: seq.replica for seq, slot in self.scheduler.running.items() if seq.replica},
        )

    def _query(self, row: LogitsRow) -> TokenQuery:
        request, token_ids, position = self.requests[row.seq], row.seq.token_ids, row.position + 1
        ask = request.ask
        if not row.extends and not request.resample:  # A prompt logprob.
            top = max(ask.logprobs, 0)
            return TokenQuery(position=position, known=token_ids[position], logprobs=top, sampling=ask.sampling)
        return sampling_query(ask, token_ids + row.seq.draft, position, self._mask(row.seq, position))

    def postprocess(self, sampled: list[Sampled]) -> Outputs:
        """Ends the oldest step in flight: takes the ``sampled`` tokens, one per query of its batch, and returns the requests' new chunks."""
        scheduled, started_at = self._in_flight.popleft()
        self.speeds.record(scheduled, started_at, self._clock())
        self._stalled = False
        chunks: dict[Sequence, _Chunk] = {}
        for (token, logprob), row in zip(sampled, scheduled.logits, strict=True):
            if not row.valid:
                continue
            request, chunk = self.requests[row.seq], chunks.setdefault(row.seq, _Chunk())
            chunk.finish = self.scheduler.postprocess(row, token)
            if row.extends or request.resample:
                chunk.tokens.append(token)
            if row.extends and request.lookup:
                request.lookup.append(token)
            if logprob is not None:
                (chunk.logprobs if row.extends else chunk.prompt_logprobs).append(logprob)
        return [self._output(seq, chunk) for seq, chunk in chunks.items()]

    def _output(self, seq: Sequence, chunk: _Chunk) -> tuple[int, Answered]:
        request = self.requests[seq]
        if request.is_cut and chunk.finish == LENGTH:
            self.failures[request.id], chunk.finish = OUTGROWN, ""
        answered = Answered(
            tokens=tuple(chunk.tokens),
            logprobs=tuple(chunk.logprobs),
            finish=chunk.finish,
            cached=0 if request.has_output else seq.num_cached_tokens,
            prompt_logprobs=tuple(chunk.prompt_logprobs),
            drafted=seq.num_drafted_tokens if chunk.finish else 0,
            accepted=seq.num_accepted_tokens if chunk.finish else 0,
            newly_drafted=seq.num_drafted_tokens - request.reported_drafted,
            newly_accepted=seq.num_accepted_tokens - request.reported_accepted,
        )
        request.has_output = True
        request.reported_drafted, request.reported_accepted = seq.num_drafted_tokens, seq.num_accepted_tokens
        if seq.ended:
            self._remove(seq)
        return request.id, answered
