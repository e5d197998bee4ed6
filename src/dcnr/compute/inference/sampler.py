"""Turns logits into sampled tokens and logprobs. A token depends only on its own logits, sampling parameters, seed and position.

Like the kernels, it gives the same bits on every CPU: the softmax is a kernel, NumPy only compares, multiplies and adds in a fixed order,
and equal logits are ranked by token id.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from decimal import Context, Decimal
from typing import Final

import numpy as np

from dcnr.compute.inference.compiler import Backend
from dcnr.compute.kernels import rowwise
from dcnr.compute.kernels.binding import NDArray, blocks
from dcnr.compute.kernels.program import Program
from dcnr.errors import ComputeError
from dcnr.model.requests import Ask, Sampling, TokenLogprobs

_FIRST_TOP: Final = 64
"""Number of most probable tokens that top-p and min-p examine first. Usually they are enough; sorting all is much slower."""
_GREEDY_TEMPERATURE: Final = 1e-5
"""Temperatures up to this mean greedy decoding: quotients could overflow, and the most probable token would be sampled anyway."""
_LINES: Final = 64
"""The vocabulary is searched as a table with this many lines: first for a column, then within that."""
_MASK_TERMS: Final = np.where(np.arange(256)[:, None] >> np.arange(8) & 1, 0.0, -np.inf).astype(np.float32)
"""For each byte of a token mask, what is added to the logits of its eight tokens."""
_FEW_TOKENS: Final = 1024
_FINITE_LEAST: Final = float(np.finfo(np.float32).min)
_DIGITS: Final = Context(prec=17)
LOGPROB_LEAST: Final = -9999.0
"""The logprob that is reported for impossible tokens: JSON has no infinities."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TokenQuery:
    """The work for one row of logits: sample the token at ``position``, or score a known one. The field names are JSON keys."""

    position: int
    known: int
    """Id of the prompt's token at this position, of which only the logprob is needed; -1 = a token is to be sampled."""
    logprobs: int
    """Number of top logprobs to return beside the token's own; -1 = no logprobs."""
    sampling: Sampling
    prompt: Sequence[int] = ()
    """The prompt, and in ``answer`` the completion so far. Both are empty unless there are penalties."""
    answer: Sequence[int] = ()
    suppressed: Sequence[int] = ()
    """Tokens that must not be sampled (``min_tokens``), unless there are no others."""
    logit_bias: Sequence[tuple[int, float]] = ()
    mask: bytes = b""
    """The tokens that a grammar allows, one bit for each id, lowest bit first; empty = all."""


Sampled = tuple[int, TokenLogprobs | None]
"""A sampled or known token, with its logprobs if they were requested."""


def sampling_query(ask: Ask, token_ids: Sequence[int], position: int, mask: bytes) -> TokenQuery:
    """The query that samples a request's token at ``position``. ``token_ids``: its prompt and completion, at least up to there."""
    sampling, prompt_len = ask.sampling, len(ask.prompt) - ask.given
    penalised = (sampling.repetition_penalty, sampling.presence_penalty, sampling.frequency_penalty) != (1, 0, 0)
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


def process_logits(logits: NDArray, queries: Sequence[TokenQuery], vocabulary: int, backend: Backend) -> list[Sampled]:
    """Answers one query per row of ``logits``. ``vocabulary``: number of tokens that the tokenizer has; models may have logits for more.

    Temperature 0 is greedy. Otherwise the order is: bias, penalties and mask; ``top_k`` (0 = all); ``top_p`` (Holtzman et al., 2020); ``min_p``. Logprobs
    are those before any sampling parameter. Raises :class:`ComputeError` for NaN or infinite logits; minus infinity only rules a token out.
    """
    _expect_finite(logits.max(axis=1, initial=-np.inf))
    tokens = [query.known for query in queries]
    drawn: dict[int, dict[int, NDArray]] = {}  # The rows to sample from, by their length and their index.
    candidates: dict[int, NDArray] = {}
    for index, query in enumerate(queries):
        if query.known < 0:
            row = penalized(logits[index, :vocabulary], query)
            if query.mask:
                row, ids = _masked(row, query.mask)
                candidates |= {} if ids is None else {index: ids}
            tokens[index] = int(row.argmax())
            _expect_finite(row[tokens[index]])
            if query.sampling.temperature > _GREEDY_TEMPERATURE and query.sampling.top_k != 1:
                drawn.setdefault(len(row), {})[index] = row
    for rows in drawn.values():
        factors = [1 / queries[index].sampling.temperature for index in rows]
        for (index, row), probabilities in zip(
            rows.items(), _softmax(list(rows.values()), factors, backend), strict=True
        ):
            tokens[index] = _draw(row, probabilities, queries[index].sampling, queries[index].position)
    for index, ids in candidates.items():
        tokens[index] = int(ids[tokens[index]])
    scores: list[TokenLogprobs | None] = [None] * len(queries)
    scored = [index for index, query in enumerate(queries) if query.logprobs >= 0]
    for index, probabilities in zip(
        scored, _softmax([logits[at] for at in scored], [1.0] * len(scored), backend), strict=True
    ):
        scores[index] = _logprobs(logits[index], probabilities, tokens[index], queries[index].logprobs, vocabulary)
    return list(zip(tokens, scores, strict=True))


def _expect_finite(largest: NDArray) -> None:
    if not np.isfinite(largest).all():
        raise ComputeError("the logits are not finite: the weights cannot be used")


def penalized(logits: NDArray, query: TokenQuery) -> NDArray:
    """Returns ``logits`` [vocabulary] with bias, penalties and suppressed tokens applied.

    ``repetition_penalty`` divides the positive logits of tokens in prompt and completion and multiplies the negative ones (Keskar et al.,
    2019). ``presence_penalty`` is subtracted once for a token in the completion, ``frequency_penalty`` for each occurrence.
    """
    if not (query.prompt or query.answer or query.suppressed or query.logit_bias):
        return logits
    logits, sampling = logits.copy(), query.sampling

    def known(tokens: Sequence[int]) -> NDArray:
        ids = np.array(tokens, np.int64)
        return ids[(ids >= 0) & (ids < len(logits))]

    if biases := {token: bias for token, bias in query.logit_bias if token < len(logits)}:
        logits[list(biases)] += np.array(list(biases.values()), np.float32)
    if sampling.repetition_penalty != 1.0:
        seen, penalty = known([*query.prompt, *query.answer]), np.float32(sampling.repetition_penalty)
        logits[seen] = np.where(logits[seen] > 0, logits[seen] / penalty, logits[seen] * penalty)
    if counts := Counter(known(query.answer).tolist()):
        less = sampling.presence_penalty + sampling.frequency_penalty * np.array(list(counts.values()))
        logits[list(counts)] -= less.astype(np.float32)
    if len(suppressed := known(list(set(query.suppressed)))) < len(logits):
        logits[suppressed] = -np.inf
    return logits


def _masked(logits: NDArray, mask: bytes) -> tuple[NDArray, NDArray | None]:
    """Returns the logits with minus infinity for the tokens that a mask rules out. If it allows few, as most of JSON's do, the result is a
    short row of only these, together with their ids."""
    packed, ids = np.frombuffer(mask, np.uint8), None
    if np.count_nonzero(packed) <= _FEW_TOKENS // 8:
        used = np.flatnonzero(packed)
        ids = (8 * used[:, None] + np.arange(8))[_MASK_TERMS[packed[used]] == 0]
        terms = np.full(_FEW_TOKENS, -np.inf, np.float32)
        terms[: len(ids)], logits = 0.0, logits[np.resize(ids, _FEW_TOKENS)]
    else:
        terms = _MASK_TERMS.take(packed, axis=0, mode="wrap").reshape(-1)[: len(logits)]
    row = logits + terms
    # The model may rule out all that the grammar allows.
    return row if row.max() > -np.inf else terms, ids


def _softmax(rows: Sequence[NDArray], factors: Sequence[float], backend: Backend) -> NDArray:
    """Returns the softmax of each row times its factor, padded with zeros to a multiple of :data:`_LINES`."""
    width = len(rows[0]) if rows else 0
    result = np.empty((len(rows), _LINES * blocks(width, _LINES)), np.float32)
    result[:, width:], x = 0.0, result[:, :width]
    for index, row in enumerate(rows):
        x[index] = row
    if backend.target is None:
        for row, factor in zip(x, factors, strict=True):
            weights = np.exp((row - row.max()) * np.float64(factor))
            row[:] = weights / weights.sum()
    elif rows:
        call = rowwise.softmax.bind(backend.target, x=x, factors=np.array(factors, np.float32)[:, None], y=x)
        Program([call], len(rows), backend.threads, backend.target)(len(rows))
    return result


def _draw(logits: NDArray, probabilities: NDArray, sampling: Sampling, position: int) -> int:
    # A uniform random number in [0, 1) that is a function of seed and position.
    word = np.random.Philox(key=np.array([sampling.seed & (2**64 - 1), position], dtype=np.uint64)).random_raw()
    uniform = (int(word) >> 11) / 2.0**53
    if sampling.top_k or sampling.top_p < 1.0 or sampling.min_p > 0.0:
        kept = _truncated(logits, probabilities, sampling)
        return int(kept[_inverse_cdf(probabilities[kept], uniform)[0]])
    sums = table = probabilities.reshape(_LINES, -1)
    while len(sums) > 1:
        sums = sums[: len(sums) // 2] + sums[len(sums) // 2 :]
    column, uniform = _inverse_cdf(sums[0], uniform)
    return _inverse_cdf(table[:, column], uniform)[0] * table.shape[1] + column


def _inverse_cdf(weights: NDArray, uniform: float) -> tuple[int, float]:
    """The index of positive weight at which ``uniform`` falls in a distribution, and where within that weight, as a new uniform number."""
    sums = np.cumsum(weights, dtype=np.float64)
    point = uniform * float(sums[-1])
    index = int(min(np.searchsorted(sums, point, side="right"), np.searchsorted(sums, sums[-1])))
    before = float(sums[index - 1]) if index else 0.0
    return index, (point - before) / (float(sums[index]) - before)


def _truncated(logits: NDArray, probabilities: NDArray, sampling: Sampling) -> NDArray:
    """The tokens that top-k, top-p and min-p keep, the most probable first."""
    most = min(sampling.top_k or len(logits), len(logits))
    examined = most if sampling.top_k else min(_FIRST_TOP, most)
    while True:
        ids = _top(logits, examined, _FINITE_LEAST)
        kept, sums = len(ids), np.cumsum(probabilities[ids], dtype=np.float64)
        if sampling.top_p < 1.0:
            kept = min(kept, int(np.searchsorted(sums, sampling.top_p * (sums[-1] if sampling.top_k else 1.0))) + 1)
        if sampling.min_p > 0.0:
            kept = min(kept, int((probabilities[ids] >= np.float32(sampling.min_p) * probabilities[ids[0]]).sum()))
        if kept < examined or examined == most:
            return ids[:kept]
        examined = min(most, 8 * examined)


def _top(logits: NDArray, count: int, least: float = -np.inf) -> NDArray:
    """The ids of the ``count`` largest logits that are not below ``least``, the largest first."""
    columns = len(logits) // _LINES
    # The count-th largest of the columns' maxima is a close lower bound, and much cheaper than that of all logits.
    bounds = logits[: _LINES * columns].reshape(_LINES, -1).max(axis=0) if count <= columns else logits
    ids = np.flatnonzero(logits >= max(least, np.partition(bounds, -count)[-count]))
    return ids[np.argsort(-logits[ids], kind="stable")[:count]]


def _logprobs(logits: NDArray, probabilities: NDArray, token: int, top: int, vocabulary: int) -> TokenLogprobs:
    best = logits.argmax()
    normalizer = float(logits[best]) - float(_DIGITS.ln(Decimal(float(probabilities[best]))))
    ids = _top(logits[:vocabulary], min(top, vocabulary)).tolist() if top else []
    # A model may read tokens that it cannot write.
    own, *others = (
        max(float(logits[id]) - normalizer, LOGPROB_LEAST) if id < len(logits) else LOGPROB_LEAST
        for id in (token, *ids)
    )
    return TokenLogprobs(token=token, logprob=own, top_tokens=tuple(ids), top_logprobs=tuple(others))
