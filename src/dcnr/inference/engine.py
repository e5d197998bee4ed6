"""The inference engine: takes requests, and turns them into outputs step by step. A step is: schedule, run, post-process."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.config import Limits
from dcnr.errors import UsageError
from dcnr.inference.constraints.matcher import GrammarMatcher
from dcnr.inference.model_runner import Batch, ModelRunner
from dcnr.inference.sampler import Sampled, TokenQuery
from dcnr.inference.scheduler import LogitsRow, Scheduler, SchedulerOutput, Sequence
from dcnr.inference_types import Answered, Ask, TokenLogprobs
from dcnr.kernels.attention import PAGE

Outputs = list[tuple[int, Answered]]
"""The response chunks of one step, each with the id of its request."""
_REQUEST_TOKENS = 256
"""Prompt tokens that a snapshot must save for a request to prefer an engine that has one more request."""


@dataclass(slots=True, kw_only=True, eq=False)
class _Request:
    id: int
    ask: Ask
    replica: int
    resample: int
    matcher: GrammarMatcher | None
    has_output: bool = False
    failed: bool = False


def _salt(ask: Ask, replica: int) -> str:
    return f"{replica} {ask.cache_salt}"  # Keys, values and state depend on the adapter.


class Engine:
    """Serves requests with continuous batching. It uses the given ``slots`` of the KV cache, with memory for ``kv_tokens`` in all."""

    def __init__(self, *, slots: range, kv_tokens: int, context: int, limits: Limits, stateful: bool = False) -> None:
        """``stateful``: the model has state per sequence. Three of five slots then hold snapshots: one for each sequence, and earlier ones."""
        count = round(2 * len(slots) / 5) if stateful else len(slots)
        self.max_num_seqs = min(limits.max_num_seqs, count)
        self.scheduler = Scheduler(
            slots=slots[:count],
            num_blocks=kv_tokens // PAGE,
            block_size=PAGE,
            max_num_seqs=self.max_num_seqs,
            token_budget=limits.prefill_token_budget,
            mixed_token_budget=limits.mixed_prefill_token_budget,
            snapshot_slots=slots[count:],
        )
        self.max_model_len = min(context, self.scheduler.max_model_len)
        self.requests: dict[Sequence, _Request] = {}
        """The running and waiting requests."""
        self._in_flight: SchedulerOutput | None = None
        self._deferred_aborts: list[int] = []
        self.failures: dict[int, str] = {}
        """The reasons for which requests were dropped, by their ids. The caller removes the entries that it has reported."""

    @property
    def ready(self) -> bool:
        """Whether a step can be scheduled: there are requests, and no step is in flight."""
        return bool(self.requests) and self._in_flight is None

    def add_request(
        self, id: int, ask: Ask, resample: int = 0, matcher: GrammarMatcher | None = None, replica: int = 0
    ) -> bool:
        """Queues a request that :func:`~dcnr.inference.validation.check` has accepted. Returns false if it needs no computation.

        ``resample``: for an audit, the output is only this many last tokens of the prompt, each sampled again after those before it.
        ``matcher``: for a request with a grammar, and only then. ``replica``: as in :attr:`Batch.replicas`.
        """
        assert (matcher is not None) == bool(ask.constraint and ask.constraint.grammar)
        max_len = len(ask.prompt) - ask.given + ask.max_tokens
        logits_from = len(ask.prompt) - resample if resample else 0 if ask.prompt_logprobs else None
        if max_len == len(ask.prompt) and (logits_from is None or max_len == 1):
            return False
        salt = _salt(ask, replica)
        seq = self.scheduler.add(
            ask.prompt, max_len, ask.stop, logits_from=logits_from, cache_salt=salt, given=ask.given
        )
        self.requests[seq] = _Request(id=id, ask=ask, replica=replica, resample=resample, matcher=matcher)
        return True

    def cost_of(self, ask: Ask, replica: int) -> tuple[bool, int]:
        """Ranks the engines of a split model for a request: by whether it would wait, then by their load less a snapshot's saving."""
        saved = self.scheduler.snapshots.longest(_salt(ask, replica), [*ask.prompt])
        return len(self.requests) >= self.max_num_seqs, _REQUEST_TOKENS * len(self.requests) - saved

    def abort_request(self, id: int) -> None:
        """Drops a request, unless it has finished already. While a step is in flight, this takes effect after it."""
        if self._in_flight is not None:
            self._deferred_aborts.append(id)
            return
        for seq in [seq for seq, request in self.requests.items() if request.id == id]:
            self.scheduler.abort(seq)
            del self.requests[seq]

    def step(self, runner: ModelRunner, max_prefill_tokens: int | None = None) -> tuple[Batch, Outputs]:
        """Runs one step of a whole model. With pipeline stages, the loop calls :meth:`schedule` and :meth:`postprocess` itself."""
        batch = self.schedule(max_prefill_tokens)
        sampled = runner.sample(batch, runner.forward(batch))
        return batch, self.postprocess(sampled)

    def schedule(self, max_prefill_tokens: int | None = None) -> Batch:
        """Returns the batch of the next step. The engine must be :attr:`ready`."""
        scheduled = self._in_flight = self.scheduler.schedule(max_prefill_tokens)
        assert scheduled is not None
        running = ((slot.number, self.requests[seq].replica) for seq, slot in self.scheduler.running.items())
        return Batch(
            frees=scheduled.frees,
            copies=scheduled.copies,
            rows=scheduled.rows,
            wanted=[row.row for row in scheduled.logits],
            queries=[self._query(row) for row in scheduled.logits],
            replicas={slot: replica for slot, replica in running if replica},
        )

    def _query(self, row: LogitsRow) -> TokenQuery:
        request, token_ids, position = self.requests[row.seq], row.seq.token_ids, row.position + 1
        ask, sampling = request.ask, request.ask.sampling
        if not row.extends and not request.resample:  # A prompt logprob.
            top = max(ask.logprobs, 0)
            return TokenQuery(position=position, known=token_ids[position], logprobs=top, sampling=sampling)
        prompt_len = len(ask.prompt) - ask.given
        penalised = (sampling.repetition_penalty, sampling.presence_penalty, sampling.frequency_penalty) != (1, 0, 0)
        mask = b""
        if request.matcher is not None and not request.failed:
            try:
                mask = request.matcher.next_mask(token_ids[row.position])
            except UsageError as error:
                request.failed, self.failures[request.id] = True, str(error)
                self._deferred_aborts.append(request.id)
        return TokenQuery(
            position=position,
            known=-1,
            logprobs=ask.logprobs,
            sampling=sampling,
            prompt=token_ids[:prompt_len] if penalised else (),
            answer=token_ids[prompt_len:position] if penalised else (),
            suppressed=ask.stop if position - prompt_len < ask.min_tokens else (),
            logit_bias=ask.constraint.logit_bias if ask.constraint else (),
            mask=mask,
        )

    def postprocess(self, sampled: list[Sampled]) -> Outputs:
        """Ends the engine's step: appends the ``sampled`` tokens, one per query of its batch, and returns the requests' new chunks."""
        scheduled, self._in_flight = self._in_flight, None
        assert scheduled is not None
        new_tokens: dict[Sequence, int] = {}
        resampled: dict[Sequence, list[int]] = {}
        logprobs: dict[Sequence, list[TokenLogprobs]] = {}
        for (token, logprob), row in zip(sampled, scheduled.logits, strict=True):
            if row.extends:
                new_tokens[row.seq] = token
            elif self.requests[row.seq].resample:
                resampled.setdefault(row.seq, []).append(token)
            if logprob is not None:
                logprobs.setdefault(row.seq, []).append(logprob)
        finished = self.scheduler.postprocess(scheduled, new_tokens.values())
        outputs = []
        for seq in dict.fromkeys((*new_tokens, *resampled, *logprobs, *finished)):
            request, scores = self.requests[seq], logprobs.get(seq, [])
            prompt_scores = len(scores) - (seq in new_tokens and request.ask.logprobs >= 0)
            chunk = Answered(
                tokens=(new_tokens[seq],) if seq in new_tokens else tuple(resampled.get(seq, ())),
                logprobs=tuple(scores[prompt_scores:]),
                finish=finished.get(seq, ""),
                cached=0 if request.has_output else seq.num_cached_tokens,
                prompt_logprobs=tuple(scores[:prompt_scores]),
            )
            if not request.failed:
                outputs.append((request.id, chunk))
            request.has_output = True
            if seq in finished:
                del self.requests[seq]
        while self._deferred_aborts:
            self.abort_request(self._deferred_aborts.pop(0))
        return outputs
