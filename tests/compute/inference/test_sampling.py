"""Tokens that are drawn from logits."""

import math
from collections import Counter
from dataclasses import replace

import numpy as np
import pytest
import torch

from dcnr.compute.inference.compiler import Backend
from dcnr.compute.inference.sampler import LOGPROB_LEAST, TokenQuery, penalized, process_logits
from dcnr.compute.kernels.target import find_target
from dcnr.errors import ComputeError
from dcnr.model.requests import Sampling

SIZE = 1000
LOGITS = torch.randn(SIZE, generator=torch.Generator().manual_seed(3)) * 2


BACKEND = Backend(target=find_target())


def query(prompt=(), answer=(), **settings):
    return TokenQuery(position=0, known=-1, logprobs=-1, sampling=Sampling(**settings), prompt=prompt, answer=answer)


def draw(logits, queries, positions, vocabulary, backend=BACKEND):
    queries = [replace(one, position=position) for one, position in zip(queries, positions, strict=True)]
    return [token for token, _ in process_logits(logits.numpy(), queries, vocabulary, backend)]


def logprobs(logits, tokens, top, vocabulary, backend=BACKEND):
    queries = [replace(query(), known=token, logprobs=top) for token in tokens]
    return [score for _, score in process_logits(logits.numpy(), queries, vocabulary, backend)]


def _drawn(count=400, logits=LOGITS, vocabulary=SIZE, **settings):
    samplers = [query(seed=seed, **settings) for seed in range(count)]
    return draw(logits.expand(count, -1), samplers, [7] * count, vocabulary)


def _ordered():
    order = LOGITS.argsort(descending=True).tolist()
    return order, LOGITS.double().softmax(0)[order].cumsum(0).tolist()


def test_without_temperature_the_most_probable_token_is_taken():
    assert set(_drawn(3, temperature=0.0)) == set(_drawn(3, top_k=1)) == {int(LOGITS.argmax())}


@pytest.mark.trial
@pytest.mark.parametrize("settings", [{}, {"top_k": 999}, {"top_p": 0.9999}, {"min_p": 1e-9}])
def test_tokens_have_their_probability(settings):
    found = Counter(_drawn(4000, temperature=0.5, **settings))
    expected = (LOGITS / 0.5).softmax(0)
    for token in expected.topk(5).indices.tolist():
        share = float(expected[token])
        assert abs(found[token] / 4000 - share) < 5 * math.sqrt(share / 4000)


@pytest.mark.trial
def test_top_k_keeps_the_most_probable():
    order, _ = _ordered()
    assert set(_drawn(2000, temperature=5.0, top_k=5)) == set(order[:5])
    assert set(_drawn(2000, temperature=5.0, top_k=200)) <= set(order[:200])


@pytest.mark.trial
@pytest.mark.parametrize("share", [0.05, 0.3, 0.9])
def test_top_p_keeps_the_smallest_set(share):
    order, sums = _ordered()
    kept = next(index for index, total in enumerate(sums) if total >= share) + 1
    found = set(_drawn(3000, top_p=share))
    assert found <= set(order[:kept])
    assert len(found) > kept / 3


@pytest.mark.trial
def test_top_p_is_a_share_of_the_top_k():
    order, sums = _ordered()
    kept = next(index for index, total in enumerate(sums) if total >= 0.5 * sums[99]) + 1
    assert set(_drawn(2000, top_k=100, top_p=0.5)) <= set(order[:kept])
    assert kept < next(index for index, total in enumerate(sums) if total >= 0.5)


def test_min_p_keeps_what_is_almost_as_probable_as_the_first():
    kept = {token for token in range(SIZE) if LOGITS[token] >= LOGITS.max() + math.log(0.2)}
    found = set(_drawn(2000, min_p=0.2))
    assert found <= kept
    assert len(found) > 1
    assert set(_drawn(20, min_p=1.0)) == {int(LOGITS.argmax())}


def test_penalties():
    logits = torch.tensor([[3.0, 2.9, -1.0, 1.0]])

    def best(**settings):
        return draw(logits, [query(temperature=0.0, **settings)], [0], 4)[0]

    assert best(repetition_penalty=1.2, prompt=[0]) == 1
    assert best(presence_penalty=0.5, prompt=[0]) == 0
    assert best(presence_penalty=0.5, answer=[0]) == 1
    assert best(frequency_penalty=0.06, answer=[0]) == 0
    assert best(frequency_penalty=0.06, answer=[0, 0]) == 1
    changed = penalized(logits[0].numpy(), query(repetition_penalty=2.0, prompt=[0, 2, 0]))
    assert changed.tolist() == pytest.approx([1.5, 2.9, -2.0, 1.0])
    assert best(repetition_penalty=1.2, presence_penalty=0.5, prompt=[9], answer=[9]) == 0, "beyond the vocabulary"


def test_equal_logits_are_ranked_by_token_id():
    logits = torch.zeros(5000)
    logits[[4000, 70, 4999]] = 1.0
    assert logprobs(logits[None], [0], 5, 5000)[0].top_tokens == (70, 4000, 4999, 0, 1)
    assert set(_drawn(200, logits, 5000, top_k=4)) == {70, 4000, 4999, 0}


@pytest.mark.trial
def test_every_token_of_a_flat_distribution_is_drawn_alike():
    counts = np.bincount(_drawn(6000, torch.zeros(150), 150))
    assert len(counts) == 150
    assert ((counts - 40) ** 2 / 40).sum() < 220, "chi-squared with 149 degrees of freedom"


def test_the_fallback_samples_from_the_same_distribution():
    queries, rows = (
        [query(seed=seed, temperature=0.8, top_p=(1.0, 0.9)[seed % 2]) for seed in range(50)],
        LOGITS.expand(50, -1),
    )
    assert draw(rows, queries, [3] * 50, SIZE, Backend(target=None)) == draw(rows, queries, [3] * 50, SIZE)


def test_a_token_depends_on_its_own_row_alone():
    settings = [
        {"temperature": 0.0},
        {},
        {"top_p": 0.8},
        {"top_k": 300, "top_p": 0.99},
        {"min_p": 0.01, "temperature": 2.0},
        {"presence_penalty": 1.0, "answer": [4, 5]},
    ] * 3
    rows = torch.randn(len(settings), SIZE, generator=torch.Generator().manual_seed(4))
    samplers = [query(seed=seed, **chosen) for seed, chosen in enumerate(settings)]
    together = draw(rows, samplers, list(range(len(settings))), SIZE)
    assert together == [draw(rows[i : i + 1], [samplers[i]], [i], SIZE)[0] for i in range(len(settings))]
    assert logprobs(rows, together, 3, SIZE) == [
        logprobs(rows[i : i + 1], [t], 3, SIZE)[0] for i, t in enumerate(together)
    ]


def test_tokens_that_the_tokenizer_lacks_are_never_drawn():
    logits = LOGITS.clone()
    logits[900:] = 50.0
    assert max(_drawn(300, logits, 900, temperature=3.0)) < 900
    assert _drawn(1, logits, 900, temperature=0.0) == [int(LOGITS[:900].argmax())]
    assert all(token < 900 for token in logprobs(logits[None], [0], 20, 900)[0].top_tokens)


def test_logprobs_are_those_of_the_unchanged_logits():
    logits = LOGITS.clone()
    logits[5] = -math.inf
    best = int(logits.argmax())
    found, impossible = logprobs(logits.expand(2, -1), [best, 5], 4, SIZE)
    assert (found.top_tokens[0], found.top_logprobs[0]) == (best, found.logprob)
    assert found.logprob == pytest.approx(float(logits.log_softmax(0)[best]), abs=1e-5)
    assert len(found.top_tokens) == len(found.top_logprobs) == 4
    assert impossible.logprob == -9999.0


@pytest.mark.parametrize("row", [[0.0, math.nan, 1.0], [0.0, math.inf, 1.0], [-math.inf] * 3])
def test_logits_that_are_not_finite_are_an_error(row):
    with pytest.raises(ComputeError, match="not finite"):
        draw(torch.tensor([row]), [query()], [0], 3)
    with pytest.raises(ComputeError, match="not finite"):
        logprobs(torch.tensor([row]), [0], 0, 3)


def test_the_lowest_temperatures_take_the_most_probable_token():
    logits = torch.tensor([[0.0, 3.0, 1.0]])
    assert draw(logits, [query(temperature=1e-60, seed=1)], [5], 3) == [1]


def test_a_token_that_the_model_cannot_write_is_impossible():
    assert logprobs(torch.zeros(1, 4), [6], 1, 4)[0].logprob == LOGPROB_LEAST


@pytest.mark.parametrize("step", [1, 400], ids=["many", "few"])
def test_a_mask_keeps_the_proportions_of_the_tokens_that_it_allows(step):
    backend, allowed = Backend(target=None), np.zeros(4000, bool)
    allowed[3::step] = True
    logits = np.full((1, 4000), -30.0, np.float32)
    logits[0, [0, 403, 1203]] = 9.0, np.log(3.0), 0.0
    mask = np.packbits(allowed, bitorder="little").tobytes()

    def sampled(logits, **settings):
        query = TokenQuery(position=0, known=-1, logprobs=-1, sampling=Sampling(**settings), mask=mask)
        return process_logits(logits, [query], 4000, backend)[0][0]

    for settings in ({}, {"top_k": 50, "top_p": 0.99}):
        tokens = [sampled(logits, seed=seed, **settings) for seed in range(400)]
        assert set(tokens) == {403, 1203}
        assert 270 < tokens.count(403) < 330
    assert sampled(logits, temperature=0) == 403
    assert allowed[sampled(np.where(allowed, -np.inf, logits).astype(np.float32))]
