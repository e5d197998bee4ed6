"""Draws tokens from logits. What an answer gets depends on its own logits, settings, seed and position alone."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Final, NamedTuple

import numpy as np
import torch
from torch import Tensor

from dcnr.errors import ComputeError

_FIRST_TOP: Final = 64
"""Number of most probable tokens that are looked at first. Usually they are enough, and sorting all takes much longer."""
_COLDEST: Final = 1e-5
"""With a lower temperature, quotients could become infinite. The most probable token is taken, as it would be anyway."""
LOGPROB_LEAST: Final = -9999.0
"""For impossible tokens: JSON has no infinities."""


class Sampler:
    """How the tokens of one answer are drawn.

    ``temperature`` 0 = always the most probable token. Then the steps are, in this order: penalties; the ``top_k`` most probable (0 = all); the
    smallest set of tokens with a share of ``top_p`` (Holtzman et al., 2020); those at least ``min_p`` times as probable as the first one.
    ``repetition_penalty`` divides the positive logits of tokens in the text and multiplies the negative ones (Keskar et al., 2019). The others
    are subtracted for tokens in the answer: ``presence_penalty`` once, ``frequency_penalty`` for each time. ``suppressed`` tokens are
    never drawn, unless there are no others.
    """

    def __init__(
        self,
        *,
        temperature: float = 1.0,
        top_k: int = 0,
        top_p: float = 1.0,
        min_p: float = 0.0,
        repetition_penalty: float = 1.0,
        presence_penalty: float = 0.0,
        frequency_penalty: float = 0.0,
        seed: int = 0,
        prompt: Sequence[int] = (),
        answer: Sequence[int] = (),
        suppressed: Sequence[int] = (),
    ) -> None:
        self.temperature, self.top_k, self.top_p, self.min_p = temperature, top_k, top_p, min_p
        self.seed = seed
        self._repetition, self._presence, self._frequency = repetition_penalty, presence_penalty, frequency_penalty
        self._suppressed = set(suppressed)
        self.penalised = bool(repetition_penalty != 1.0 or presence_penalty or frequency_penalty or suppressed)
        self._text, self._answer = set(prompt), Counter(answer)
        self._text |= set(answer)

    def add(self, token: int) -> None:
        """The answer's next token, which later ones depend on if there are penalties."""
        if self.penalised:
            self._text.add(token)
            self._answer[token] += 1

    def penalise(self, logits: Tensor) -> Tensor:
        """A changed copy of ``logits`` [vocabulary]."""
        logits = logits.clone()
        if self._repetition != 1.0 and self._text:
            seen = torch.tensor(sorted(token for token in self._text if token < len(logits)))
            found = logits[seen]
            logits[seen] = torch.where(found > 0, found / self._repetition, found * self._repetition)
        if (self._presence or self._frequency) and self._answer:
            counts = {token: count for token, count in self._answer.items() if token < len(logits)}
            less = torch.tensor([self._presence + self._frequency * count for count in counts.values()])
            logits[torch.tensor(list(counts))] -= less
        suppressed = [token for token in self._suppressed if 0 <= token < len(logits)]
        if 0 < len(suppressed) < len(logits):
            logits[suppressed] = -torch.inf
        return logits


def draw(logits: Tensor, samplers: Sequence[Sampler], positions: Sequence[int], vocabulary: int) -> list[int]:
    """A token for each row of ``logits`` [rows, ..], with its sampler, for a position of its text.

    ``vocabulary``: number of tokens that the tokenizer has; models may have logits for more. Raises :class:`ComputeError` if logits are no
    numbers.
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
            index for index, sampler in enumerate(samplers) if sampler.temperature > _COLDEST and sampler.top_k != 1
        ]
        if not drawn:
            return tokens
        cut = [index for index in drawn if _cuts(samplers[index])]
        tops = {}
        if cut:
            values, ids = torch.topk(
                logits[cut] if len(cut) < len(logits) else logits, min(_FIRST_TOP, logits.shape[1])
            )
            tops = {index: (values[place].double(), ids[place]) for place, index in enumerate(cut)}
        for index in drawn:
            sampler = samplers[index]
            point = _point(sampler.seed, positions[index])
            if index in tops:
                tokens[index] = _from_top(logits[index], float(best[index]), *tops[index], sampler, point)
            else:
                shares = ((logits[index] - best[index]) / sampler.temperature).exp_().double().cumsum(0)
                tokens[index] = _at(shares, point)
        return tokens


def _cuts(sampler: Sampler) -> bool:
    return sampler.top_k > 0 or sampler.top_p < 1.0 or sampler.min_p > 0.0


def _point(seed: int, position: int) -> float:
    """From 0 to 1, a function of seed and position."""
    word = np.random.Philox(key=np.array([seed & (2**64 - 1), position], dtype=np.uint64)).random_raw()
    return (int(word) >> 11) / 2.0**53


def _at(sums: Tensor, point: float) -> int:
    """Where ``point`` lies in a distribution, given by its cumulative sums."""
    return min(int(torch.searchsorted(sums, point * float(sums[-1]), right=True)), len(sums) - 1)


def _from_top(logits: Tensor, best: float, values: Tensor, ids: Tensor, sampler: Sampler, point: float) -> int:
    """Draw from the most probable tokens, of which ``values`` and ``ids`` are the first ones."""
    size = len(logits)
    most = min(sampler.top_k or size, size)
    whole = None
    if sampler.top_k == 0 and sampler.top_p < 1.0:
        whole = float(((logits - best) / sampler.temperature).exp_().sum(dtype=torch.float64))
    while True:
        shares = ((values[:most] - best) / sampler.temperature).exp_()
        sums = shares.cumsum(0)
        count = len(shares)
        complete = count == most
        if sampler.top_p < 1.0 and (whole is not None or complete):
            total = float(sums[-1]) if whole is None else whole
            count = min(count, int(torch.searchsorted(sums, sampler.top_p * total)) + 1)
        if sampler.min_p > 0.0:
            count = min(count, max(1, int((shares >= sampler.min_p).sum())))
        if complete or (count < len(shares) and (whole is not None or sampler.top_p >= 1.0)):
            return int(ids[_at(sums[:count], point)])
        found = torch.topk(logits, min(most, 16 * len(shares)))
        values, ids = found.values.double(), found.indices


class Logprobs(NamedTuple):
    """Of one token, and of the most probable ones in descending order. A token has the same number in both."""

    logprob: float
    top: tuple[tuple[int, float], ...]


def logprobs(logits: Tensor, tokens: Sequence[int], top: int, vocabulary: int) -> list[Logprobs]:
    """For the token that follows each row of ``logits`` [rows, ..]: the logarithm of its probability before any setting of the sampler."""
    found = []
    with torch.inference_mode():
        values, ids = torch.topk(logits[:, :vocabulary], min(top, vocabulary))
        for row, token, high, best in zip(logits, tokens, values.tolist(), ids.tolist(), strict=True):
            # One row at a time, because several are summed in another order.
            whole = float(row.logsumexp(0))
            pairs = tuple((id, max(value - whole, LOGPROB_LEAST)) for id, value in zip(best, high, strict=True))
            # A model may read tokens that it cannot write.
            own = float(row[token]) - whole if token < len(row) else LOGPROB_LEAST
            found.append(Logprobs(max(own, LOGPROB_LEAST), pairs))
    return found
