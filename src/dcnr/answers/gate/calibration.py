"""Calibrates the gate's threshold once for each model's weights, in the background, and stores it."""

from __future__ import annotations

import asyncio
import hashlib
import json
import logging
import math
from collections.abc import Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from dcnr.answers.gate.cases import Case, calibration_cases, choose_threshold, easy_calibration_cases
from dcnr.answers.gate.question import GREEDY, THRESHOLD_MOST, GateQuestion, gate_question
from dcnr.answers.ports import TextModel
from dcnr.completions.messages import ChatInput
from dcnr.completions.request import CompletionParams
from dcnr.config import LIMITS
from dcnr.documents.grounding.prompt import GATE_QUESTION, SIMPLE_GATE_QUESTION
from dcnr.errors import DCNRError, Refused, Unavailable
from dcnr.platform.durable import replace_whole
from dcnr.trust.readers import TRUSTED_DATA

logger = logging.getLogger(__name__)

_PATIENCE_S = 10.0
"""Longest time for which a case waits for other requests to end, so that a busy gateway finishes too."""
_POLL_S = 0.2
_RETRY_S = 60.0
"""Time after a failure until a request starts the calibration again."""
_REPLY_LOGPROB_LEAST = math.log(0.02)
"""If Yes and No are both less probable in the first case, the model does not follow the question, and the other cases are skipped."""


@dataclass(frozen=True, slots=True)
class Threshold:
    """A model's calibrated gate."""

    score: float
    """The value of log p(Yes) - log p(No) below which an answer is declined."""
    is_simple: bool = False
    """Whether the model only passed the easy cases. It then passes more questions without an answer, and confirms no correction."""

    @property
    def question(self) -> str:
        return SIMPLE_GATE_QUESTION if self.is_simple else GATE_QUESTION


class Calibrations:
    """The thresholds of all weights, each in a file of ``folder``; ``None`` = they are not stored."""

    def __init__(self, folder: Path | None) -> None:
        self._folder = folder
        self._thresholds: dict[str, Threshold | None] = {}
        """The result for each id of weights; ``None`` = the model cannot tell."""
        self._running: dict[str, asyncio.Task[None]] = {}
        self._retry_at: dict[str, float] = {}
        self._turn = asyncio.Lock()

    def threshold(self, model: TextModel) -> Threshold | None:
        """Returns a model's threshold, or ``None`` if it has no gate now. Starts its calibration if that is due."""
        weights = model.serving.weights
        if not model.serving.constraints:
            return None
        due = self._retry_at.get(weights, 0.0) <= asyncio.get_running_loop().time()
        if due and weights not in self._thresholds and weights not in self._running and not self._load(weights):
            # Audits do not cover logprobs, and the result decides for everybody.
            trusted = model.with_privacy(TRUSTED_DATA)
            self._running[weights] = asyncio.create_task(self._calibrate(trusted, weights), name="calibration")
        return self._thresholds.get(weights)

    def state(self, model: TextModel) -> str:
        """Returns ``on``, ``calibrating`` or ``off``. Starts the model's calibration if that is due."""
        if self.threshold(model) is not None:
            return "on"
        return "calibrating" if model.serving.weights in self._running else "off"

    async def aclose(self) -> None:
        for task in self._running.values():
            task.cancel()
        await asyncio.gather(*self._running.values(), return_exceptions=True)

    async def _calibrate(self, model: TextModel, weights: str) -> None:
        try:
            async with self._turn:
                self._thresholds[weights] = await _measure(model, weights)
            await asyncio.to_thread(self.store, weights, self._thresholds[weights])
        except (DCNRError, OSError) as error:
            logger.info("no threshold is stored for the gate of the weights %s: %s", weights, error)
        finally:
            self._retry_at[weights] = asyncio.get_running_loop().time() + _RETRY_S
            del self._running[weights]

    @cached_property
    def _suffix(self) -> str:
        """The end of each file's name, which changes with the cases and the wording of their prompts."""
        cases = json.dumps(calibration_cases() + easy_calibration_cases())
        return f"-{hashlib.blake2b(cases.encode(), digest_size=8).hexdigest()}.json"

    def _load(self, weights: str) -> bool:
        """Reads a stored result, and returns whether there is a valid one."""
        if self._folder:
            with suppress(OSError, ValueError, TypeError, KeyError):
                stored = json.loads((self._folder / (weights + self._suffix)).read_bytes())
                if stored["threshold"] is None:
                    self._thresholds[weights] = None
                elif abs(stored["threshold"]) <= THRESHOLD_MOST:
                    self._thresholds[weights] = Threshold(stored["threshold"], bool(stored["simple"]))
        return weights in self._thresholds

    def store(self, weights: str, threshold: Threshold | None) -> None:
        """Writes the result for these weights into their file."""
        if self._folder:
            self._folder.mkdir(parents=True, exist_ok=True)
            stored = {"threshold": threshold.score, "simple": threshold.is_simple} if threshold else {"threshold": None}
            replace_whole(self._folder / (weights + self._suffix), json.dumps(stored).encode())


async def _measure(model: TextModel, weights: str) -> Threshold | None:
    """Returns the threshold for the hardest cases that the model passes; ``None`` = it cannot tell even the easy ones."""
    for is_simple, cases in (False, calibration_cases()), (True, easy_calibration_cases()):
        scores = await _scores(model, weights, cases)
        if not scores:
            return None
        score = choose_threshold(scores, [answerable for _, answerable in cases])
        if score is not None and abs(score) <= THRESHOLD_MOST:
            return Threshold(score, is_simple)
    return None


async def _scores(model: TextModel, weights: str, cases: Sequence[Case]) -> list[float]:
    """Scores cases one at a time; none if the model replies neither Yes nor No."""
    scores: list[float] = []
    for messages, _ in cases:
        question = await gate_question(model, ChatInput(messages, {"continue_final_message": False}, ()))
        if question is None:  # This is no result, because a later replica may have a longer context.
            raise Refused("the model cannot reply to the gate's question with one token")
        for _ in range(round(_PATIENCE_S / _POLL_S)):
            if not model.serving.busy:
                break
            await asyncio.sleep(_POLL_S)
        yes, no = await _logprobs(model, question, weights)
        if not scores and max(yes, no) < _REPLY_LOGPROB_LEAST:
            break
        scores.append(yes - no)
    return scores


async def _logprobs(model: TextModel, question: GateQuestion, weights: str) -> tuple[float, float]:
    """The logprobs of Yes and No. One that is not among the top logprobs gets the lowest of those."""
    params = CompletionParams(
        prompt=question.prompt,
        max_tokens=1,
        sampling=GREEDY,
        seed=None,
        logprobs=LIMITS.max_logprobs,
        cache_salt="calibration",
    )
    top: dict[int, float] = {}
    async with aclosing(model.stream(params)) as chunks:
        async for chunk in chunks:
            if chunk.logprobs and chunk.fingerprint.startswith(weights):
                top.update(zip(chunk.logprobs[0].top_tokens, chunk.logprobs[0].top_logprobs, strict=False))
    if not top:
        raise Unavailable("the model has other weights now")
    lowest = min(top.values())
    return top.get(question.yes, lowest), top.get(question.no, lowest)
