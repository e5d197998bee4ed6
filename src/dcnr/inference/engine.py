"""Answers questions to a model: decides what is computed next, and makes answers of the tokens."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from torch import Tensor

from dcnr.config import Limits
from dcnr.inference.decoder import Decoder, Row
from dcnr.inference.kv_cache import BLOCK
from dcnr.inference.logits import Chosen, Question
from dcnr.inference.scheduler import Answer, Scheduler, Step, Wanted
from dcnr.protocol.inference import Answered, Ask, TokenLogprobs


@dataclass(frozen=True, slots=True, kw_only=True)
class Work:
    """A step of all parts of a model. See :class:`~dcnr.inference.scheduler.Step`."""

    frees: Sequence[int]
    copies: Sequence[tuple[int, int, int]]
    rows: Sequence[Row]
    wanted: Sequence[int]
    """Rows whose logits ``questions`` are about."""
    questions: Sequence[Question]


def compute(decoder: Decoder, work: Work, entering: Sequence[Tensor] = ()) -> tuple[Tensor, ...]:
    """See :meth:`Decoder.step`."""
    for slot in work.frees:
        decoder.free(slot)
    for source, target, length in work.copies:
        decoder.copy(source, target, length)
    return decoder.step(work.rows, wanted=work.wanted, entering=entering)


@dataclass(slots=True, kw_only=True, eq=False)
class _Open:
    id: int
    ask: Ask
    again: int
    """So many tokens at the end of the prompt are drawn again."""
    begun: bool = False
    """Something was said."""


class Engine:
    """:meth:`begin`, the computation and :meth:`finish` follow each other. ``slots``: the ones of the decoder that it uses. ``positions``: that
    can be cached in them."""

    def __init__(self, *, slots: range, positions: int, context: int, limits: Limits) -> None:
        self._scheduler = Scheduler(
            slots=slots,
            blocks=positions // BLOCK,
            block=BLOCK,
            at_once=min(limits.max_num_seqs, len(slots)),
            rows=limits.prefill_token_budget,
            rows_beside=limits.mixed_prefill_token_budget,
        )
        self.context = min(context, self._scheduler.longest)
        """Longest text that it can continue."""
        self._open: dict[Answer, _Open] = {}
        self._step: Step | None = None
        """What is computed at the moment."""
        self._cancelled: list[int] = []
        """Meanwhile."""

    @property
    def ready(self) -> bool:
        """Whether there is something to begin with."""
        return bool(self._open) and self._step is None

    @property
    def running(self) -> int:
        return self._scheduler.running

    @property
    def waiting(self) -> int:
        return self._scheduler.waiting

    def ask(self, id: int, ask: Ask, again: int = 0) -> bool:
        """``ask`` was checked (:func:`dcnr.inference.validation.check`). False = it asks for nothing, so it is complete. ``again``: so many
        tokens at the end of the prompt are drawn again, each after the ones before it, and nothing else is answered."""
        length = len(ask.prompt) - ask.given + ask.max_tokens
        scored = len(ask.prompt) - again if again else 0 if ask.prompt_logprobs else None
        if length == len(ask.prompt) and (scored is None or length == 1):
            return False
        answer = self._scheduler.ask(ask.prompt, length, ask.stop, scored=scored)
        self._open[answer] = _Open(id=id, ask=ask, again=again)
        return True

    def cancel(self, id: int) -> None:
        """Nobody waits for this answer. It may be complete."""
        if self._step is not None:
            self._cancelled.append(id)
            return
        for answer in [answer for answer, one in self._open.items() if one.id == id]:
            self._scheduler.cancel(answer)
            del self._open[answer]

    def begin(self, most: int | None = None) -> Work:
        """The next step. Only if it is :attr:`ready`. ``most``: tokens of prompts in it."""
        step = self._step = self._scheduler.next(most)
        assert step is not None
        return Work(
            frees=step.frees,
            copies=step.copies,
            rows=step.rows,
            wanted=[one.row for one in step.wanted],
            questions=[self._question(one) for one in step.wanted],
        )

    def _question(self, wanted: Wanted) -> Question:
        ask, text, position = self._open[wanted.answer].ask, wanted.answer.text, wanted.position + 1
        if not wanted.drawn and not self._open[wanted.answer].again:
            top = max(ask.logprobs, 0)
            return Question(position=position, known=text[position], logprobs=top, sampling=ask.sampling)
        sampling, begin = ask.sampling, len(ask.prompt) - ask.given
        penalised = (sampling.repetition_penalty, sampling.presence_penalty, sampling.frequency_penalty) != (1, 0, 0)
        return Question(
            position=position,
            known=-1,
            logprobs=ask.logprobs,
            sampling=sampling,
            prompt=text[:begin] if penalised else (),
            answer=text[begin:position] if penalised else (),
            suppressed=ask.stop if position - begin < ask.min_tokens else (),
        )

    def finish(self, chosen: Sequence[Chosen]) -> list[tuple[int, Answered]]:
        """``chosen``: for the questions of :meth:`begin`. Returns what to say to whom."""
        step, self._step = self._step, None
        assert step is not None
        tokens: dict[Answer, int] = {}
        again: dict[Answer, list[int]] = {}
        scores: dict[Answer, list[TokenLogprobs]] = {}
        for (token, score), one in zip(chosen, step.wanted, strict=True):
            if one.drawn:
                tokens[one.answer] = token
            elif self._open[one.answer].again:
                again.setdefault(one.answer, []).append(token)
            if score is not None:
                scores.setdefault(one.answer, []).append(score)
        finished = self._scheduler.done(step, list(tokens.values()))
        told = []
        for answer in dict.fromkeys((*tokens, *again, *scores, *finished)):
            asked, found = self._open[answer], scores.get(answer, [])
            own = 1 if answer in tokens and asked.ask.logprobs >= 0 else 0
            part = Answered(
                tokens=(tokens[answer],) if answer in tokens else tuple(again.get(answer, ())),
                logprobs=tuple(found[len(found) - own :]),
                finish=finished.get(answer, ""),
                cached=0 if asked.begun else answer.cached,
                prompt_logprobs=tuple(found[: len(found) - own]),
            )
            told.append((asked.id, part))
            asked.begun = True
            if answer in finished:
                del self._open[answer]
        cancelled, self._cancelled = self._cancelled, []
        for id in cancelled:
            self.cancel(id)
        return told
