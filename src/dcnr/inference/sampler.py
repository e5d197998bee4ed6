"""Samples tokens from logits. A request's token depends only on its own logits, sampling parameters, seed and position."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

import numpy as np
import torch
from torch import Tensor

from dcnr.errors import ComputeError
from dcnr.protocol.inference import TokenLogprobs

_FIRST_TOP: Final = 64
"""Number of most probable tokens that top-k, top-p and min-p examine first. Usually they are enough; sorting all is much slower."""
_GREEDY_TEMPERATURE: Final = 1e-5
"""Temperatures up to this mean greedy decoding: quotients could overflow, and the most probable token would be sampled anyway."""
LOGPROB_LEAST: Final = -9999.0
"""The logprob that is reported for impossible tokens: JSON has no infinities."""


@dataclass(kw_only=True)
class Sampler:
    """The sampling parameters of one request, with the tokens that its penalties need.

    ``temperature`` 0 = greedy. Otherwise the order is: penalties; ``top_k`` (0 = all); ``top_p`` (Holtzman et al., 2020); ``min_p``.
    ``repetition_penalty`` divides the positive logits of tokens in prompt and completion (``answer``) and multiplies the negative ones
    (Keskar et al., 2019). ``presence_penalty`` is subtracted once for a token in the completion, ``frequency_penalty`` for each occurrence.
    ``suppressed`` tokens are never sampled, unless there are no others.
    """

    temperature: float = 1.0
    top_k: int = 0
    top_p: float = 1.0
    min_p: float = 0.0
    repetition_penalty: float = 1.0
    presence_penalty: float = 0.0
    frequency_penalty: float = 0.0
    seed: int = 0
    prompt: Sequence[int] = ()
    answer: Sequence[int] = ()
    suppressed: Sequence[int] = ()

    def __post_init__(self) -> None:
        penalties = self.repetition_penalty, self.presence_penalty, self.frequency_penalty
        self.penalised = penalties != (1, 0, 0) or bool(self.suppressed)
        self._text, self._completion = {*self.prompt, *self.answer}, Counter(self.answer)

    def add(self, token: int) -> None:
        """Records the completion's next token, for the penalties."""
        if self.penalised:
            self._text.add(token)
            self._completion[token] += 1

    def penalise(self, logits: Tensor) -> Tensor:
        """Returns a copy of ``logits`` [vocabulary] with penalties and suppressed tokens applied."""
        logits = logits.clone()
        if self.repetition_penalty != 1.0 and self._text:
            seen = torch.tensor(sorted(token for token in self._text if token < len(logits)))
            scores = logits[seen]
            logits[seen] = torch.where(scores > 0, scores / self.repetition_penalty, scores * self.repetition_penalty)
        if (self.presence_penalty or self.frequency_penalty) and self._completion:
            counts = {token: count for token, count in self._completion.items() if token < len(logits)}
            less = torch.tensor([self.presence_penalty + self.frequency_penalty * count for count in counts.values()])
            logits[torch.tensor(list(counts))] -= less
        suppressed = [token for token in set(self.suppressed) if 0 <= token < len(logits)]
        if 0 < len(suppressed) < len(logits):
            logits[suppressed] = -torch.inf
        return logits


def draw(logits: Tensor, samplers: Sequence[Sampler], positions: Sequence[int], vocabulary: int) -> list[int]:
    """Samples a token for each row of ``logits``, with that row's sampler and position. Raises :class:`ComputeError` unless they are
    finite.

    ``vocabulary``: number of tokens that the tokenizer has; models may have logits for more.
    """
    with torch.inference_mode():
        logits = logits[:, :vocabulary]
        if any(sampler.penalised for sampler in samplers):
            rows = zip(logits, samplers, strict=True)
            logits = torch.stack([sampler.penalise(row) if sampler.penalised else row for row, sampler in rows])
        best, first = logits.max(dim=1)
        if not torch.isfinite(best).all():
            raise ComputeError("the logits are not finite: the weights cannot be used")
        tokens: list[int] = first.tolist()
        drawn = [
            index
            for index, sampler in enumerate(samplers)
            if sampler.temperature > _GREEDY_TEMPERATURE and sampler.top_k != 1
        ]
        if not drawn:
            return tokens
        cut = [index for index in drawn if _truncates(samplers[index])]
        tops = {}
        if cut:
            truncated = logits[cut] if len(cut) < len(logits) else logits
            values, ids = torch.topk(truncated, min(_FIRST_TOP, logits.shape[1]))
            tops = {index: (values[rank].double(), ids[rank]) for rank, index in enumerate(cut)}
        for index in drawn:
            sampler = samplers[index]
            uniform = _uniform(sampler.seed, positions[index])
            if index in tops:
                tokens[index] = _from_top(logits[index], float(best[index]), *tops[index], sampler, uniform)
            else:
                shares = ((logits[index] - best[index]) / sampler.temperature).exp_().double().cumsum(0)
                tokens[index] = _inverse_cdf(shares, uniform)
        return tokens


def _truncates(sampler: Sampler) -> bool:
    return sampler.top_k > 0 or sampler.top_p < 1.0 or sampler.min_p > 0.0


def _uniform(seed: int, position: int) -> float:
    """A uniform random number in [0, 1) that is a function of seed and position."""
    word = np.random.Philox(key=np.array([seed & (2**64 - 1), position], dtype=np.uint64)).random_raw()
    return (int(word) >> 11) / 2.0**53


def _inverse_cdf(sums: Tensor, uniform: float) -> int:
    """The index at which ``uniform`` falls in a distribution that is given by its cumulative sums."""
    return min(int(torch.searchsorted(sums, uniform * float(sums[-1]), right=True)), len(sums) - 1)


def _from_top(logits: Tensor, best: float, values: Tensor, ids: Tensor, sampler: Sampler, uniform: float) -> int:
    """Samples with top-k, top-p and min-p. ``values`` and ``ids`` are the largest logits; more are fetched if they do not suffice."""
    size = len(logits)
    most = min(sampler.top_k or size, size)
    normalizer = None
    if sampler.top_k == 0 and sampler.top_p < 1.0:
        normalizer = float(((logits - best) / sampler.temperature).exp_().sum(dtype=torch.float64))
    while True:
        shares = ((values[:most] - best) / sampler.temperature).exp_()
        sums = shares.cumsum(0)
        count = len(shares)
        complete = count == most
        if sampler.top_p < 1.0 and (normalizer is not None or complete):
            total = float(sums[-1]) if normalizer is None else normalizer
            count = min(count, int(torch.searchsorted(sums, sampler.top_p * total)) + 1)
        if sampler.min_p > 0.0:
            count = min(count, max(1, int((shares >= sampler.min_p).sum())))
        if complete or (count < len(shares) and (normalizer is not None or sampler.top_p >= 1.0)):
            return int(ids[_inverse_cdf(sums[:count], uniform)])
        top = torch.topk(logits, min(most, 16 * len(shares)))
        values, ids = top.values.double(), top.indices


def logprobs(logits: Tensor, tokens: Sequence[int], top: int, vocabulary: int) -> list[TokenLogprobs]:
    """The logprobs of ``tokens``, one per row of ``logits``, and of the ``top`` most probable ones, before any sampling parameter."""
    results = []
    with torch.inference_mode():
        values, ids = torch.topk(logits[:, :vocabulary], min(top, vocabulary))
        for row, token, high, best in zip(logits, tokens, values.tolist(), ids.tolist(), strict=True):
            # One row at a time, because several are summed in another order. A token gets exactly the same value in both results.
            normalizer = float(row.logsumexp(0))
            # A model may read tokens that it cannot write.
            own = float(row[token]) - normalizer if token < len(row) else LOGPROB_LEAST
            top_logprobs = tuple(max(value - normalizer, LOGPROB_LEAST) for value in high)
            own = max(own, LOGPROB_LEAST)
            results.append(TokenLogprobs(token=token, logprob=own, top_tokens=tuple(best), top_logprobs=top_logprobs))
    return results
