"""Chooses the lengths of the drafts of speculative decoding, from their chance of acceptance and the measured cost of a row."""

from __future__ import annotations

import heapq
import itertools
from collections import defaultdict, deque
from collections.abc import Iterable, Iterator, Sequence

from dcnr.compute.inference.prompt_lookup import Guess

_PRIOR_ROW_COST = 0.15
"""Assumed cost of a further row, relative to a step of one row, unless the rows before it were measured to cost more."""
_OPTIMISM = 0.7
"""Share of the earlier rows' mean cost that a further row is assumed to have, so that a batch size is tried before it is ruled out."""
_SAMPLES = 8
"""Measurements that are kept of each batch size."""
_REMEASURE_STEPS = 2000
"""Steps after which all measurements are dropped. A batch size that was slow by accident would otherwise never be tried again."""
_LEAST_CHANCE = 0.1
"""Chance of acceptance below which a token is not drafted, however cheap a row seems."""
_LEAST_OVERLAP_CHANCE = 0.2
"""Chance of acceptance below which a token does not follow an unverified draft. A rejected chunk delays the next one in each stage."""


class RowCosts:
    """The duration of a decode step by its number of rows, relative to one row.

    Only consecutive steps are compared, because the machine's load and the context length change over time.
    """

    def __init__(self, max_rows: int) -> None:
        self._samples = defaultdict[int, deque[tuple[int, float]]](lambda: deque(maxlen=_SAMPLES))
        """For each number of rows, comparisons with smaller steps: their rows, and the ratio of the durations."""
        self._previous = 0, 0.0
        self._steps = 0
        self.by_rows = [1.0] * (max_rows + 1)
        self._update()

    def record(self, rows: int, seconds: float) -> None:
        """Takes the duration of a decode step, through all stages of a pipeline."""
        (fewer, fewer_s), (more, more_s) = sorted((self._previous, (rows, seconds)))
        self._previous = rows, seconds
        self._steps += 1
        if self._steps % _REMEASURE_STEPS == 0:
            self._samples.clear()
            self._update()
        if fewer_s > 0 and fewer < more < len(self.by_rows):
            self._samples[more].append((fewer, more_s / fewer_s))
            self._update()

    def _update(self) -> None:
        for rows in range(2, len(self.by_rows)):
            measured = (self.by_rows[fewer] * ratio for fewer, ratio in self._samples[rows])
            previous = self.by_rows[rows - 1]
            assumed = previous + max(_PRIOR_ROW_COST, _OPTIMISM * (previous - 1) / (rows - 1))
            costs = sorted((assumed, *measured))
            self.by_rows[rows] = max(costs[(len(costs) - 1) // 2], 1.0)


def with_recomputation(costs: Sequence[float]) -> list[float]:
    """The costs of drafts for a model with state per sequence, which computes their rows a second time after a rollback."""
    return [2 * cost - 1 for cost in costs]


def choose_drafts(guesses: Sequence[Iterable[Guess]], costs: Sequence[float], max_tokens: int) -> list[list[int]]:
    """Returns the drafts with which a step is expected to give the most tokens per second, at most ``max_tokens`` in all.

    ``guesses``: the continuation of each sequence that the step decodes. ``costs``: as :attr:`RowCosts.by_rows`.
    """
    ranked = heapq.merge(*itertools.starmap(_chances, enumerate(guesses)), key=lambda each: each[0], reverse=True)
    candidates = list(itertools.islice(ranked, max_tokens))
    expected = itertools.accumulate((chance for chance, _, _ in candidates), initial=float(len(guesses)))
    speeds = [tokens / costs[rows] for rows, tokens in enumerate(expected, len(guesses))]
    drafts: list[list[int]] = [[] for _ in guesses]
    for _, index, token in candidates[: speeds.index(max(speeds))]:
        drafts[index].append(token)
    return drafts


def extend_draft(guesses: Iterable[Guess], draft: Sequence[int], costs: Sequence[float]) -> list[int]:
    """Returns the tokens that follow a ``draft`` into a pipeline before it is verified: the next step as it would be after its acceptance."""
    guesses = list(itertools.islice(guesses, len(draft) + len(costs) - 1))
    tokens = [token for chance, _, token in _chances(0, guesses) if chance >= _LEAST_OVERLAP_CHANCE]
    if len(tokens) <= len(draft) or tokens[: len(draft)] != draft:
        return []
    (rest,) = choose_drafts([guesses[len(draft) + 1 : len(tokens)]], costs, len(tokens))
    return [tokens[len(draft)], *rest]


def _chances(index: int, guesses: Iterable[Guess]) -> Iterator[tuple[float, int, int]]:
    """Yields the chance that each guess is accepted with all before it, then ``index`` and its token."""
    chance = 1.0
    for token, probability in guesses:
        chance *= probability
        if chance < _LEAST_CHANCE:
            return
        yield chance, index, token
