"""Answers do not depend on what else is asked, nor on what the caches hold."""

from dataclasses import replace

import numpy as np
import pytest

from dcnr.base.limits import LIMITS
from dcnr.community.trust.responses import ResponseReceipt
from dcnr.compute.inference.decoder import Decoder
from dcnr.compute.inference.engine import Engine
from dcnr.compute.inference.model_runner import ModelRunner
from dcnr.errors import ComputeError
from dcnr.model.analysis import analyse
from dcnr.model.rewrite import SERVING, rewritten
from dcnr.model.templates import gpt
from dcnr.protocol.messages import Ask, Sampling
from tests.compute.inference.texts import text_of, weights_of

DEFINITION = gpt(layers=2, dim=64, heads=4, vocab=90, context=200).definition()
DECODER = Decoder(rewritten(analyse(DEFINITION), SERVING), weights_of(DEFINITION), slots=8)
TEXT = text_of(DEFINITION, 150)
ASK = Ask(serving="", token="", prompt=tuple(TEXT[:100]), max_tokens=12, sampling=Sampling(seed=3), logprobs=2)


def engine(max_num_seqs=4, pages=40):
    for slot in range(8):
        DECODER.kv_cache.free(slot)
    limits = replace(LIMITS, max_num_seqs=max_num_seqs)
    return Engine(slots=range(8), kv_tokens=pages * 64, context=200, limits=limits)


def runner(decoder=DECODER):
    return ModelRunner(decoder=decoder, kv_tokens=40 * 64, vocabulary=90, prompt_vocabulary=90)


def step(engine, decoder=DECODER):
    return engine.step(runner(decoder))[1]


def answers(engine, asks, decoder=DECODER):
    """All parts of each answer."""
    for number, ask in enumerate(asks):
        assert engine.add_request(number, ask)
    found = {number: [] for number in range(len(asks))}
    while engine.ready:
        for number, part in step(engine, decoder):
            found[number].append(part)
    assert all(parts[-1].finish and not any(part.finish for part in parts[:-1]) for parts in found.values())
    return list(found.values())


def tokens(parts):
    return [token for part in parts for token in part.tokens]


def scores(parts):
    return [score for part in parts for score in part.logprobs]


def test_an_answer_is_the_same_alone_in_a_batch_and_continued():
    (expected,) = answers(engine(), [ASK])
    assert len(tokens(expected)) == 12
    others = [
        replace(ASK, prompt=tuple(TEXT[start : start + 7 * start + 1]), max_tokens=5 + start) for start in range(7)
    ]
    busy = engine()
    for found in (answers(busy, [*others, ASK])[-1], answers(busy, [ASK])[0]):
        assert (tokens(found), scores(found)) == (tokens(expected), scores(expected))
    for given in (1, 5, 11):
        continued = replace(ASK, prompt=(*ASK.prompt, *tokens(expected)[:given]), given=given)
        (found,) = answers(engine(), [continued])
        assert tokens(found) == tokens(expected)[given:]


def test_tokens_of_the_prompt_have_the_probabilities_with_which_they_are_drawn():
    (written,) = answers(engine(), [ASK])
    whole = (*ASK.prompt, *tokens(written))
    (read,) = answers(engine(), [replace(ASK, prompt=whole, max_tokens=0, prompt_logprobs=True)])
    found = [score for part in read for score in part.prompt_logprobs]
    assert [score.token for score in found] == list(whole[1:])
    assert found[-12:] == scores(written)
    assert read[-1].finish == "length"


def test_a_stop_token_ends_an_answer():
    (expected,) = answers(engine(), [ASK])
    last = tokens(expected)[3]
    (found,) = answers(engine(), [replace(ASK, stop=(last,))])
    assert tokens(found) == tokens(expected)[: tokens(expected).index(last) + 1]
    assert found[-1].finish == "stop"


def test_cancelled_answers_make_room():
    busy = engine(max_num_seqs=1)
    busy.add_request(1, ASK)
    busy.add_request(2, ASK)
    step(busy)
    assert (len(busy.scheduler.running), len(busy.scheduler.waiting)) == (1, 1)
    busy.abort_request(1)
    assert {number for number, _ in step(busy)} == {2}


def test_an_answer_can_be_cancelled_while_it_is_computed():
    busy = engine()
    busy.add_request(1, ASK)
    batch = busy.schedule()
    busy.abort_request(1)
    busy.postprocess(runner().sample(batch, runner().forward(batch)))
    assert (len(busy.scheduler.running), busy.ready) == (0, False)


def test_an_answer_without_tokens_is_complete_at_once():
    assert not engine().add_request(1, replace(ASK, max_tokens=0))


@pytest.mark.trial
def test_when_the_pages_run_out_sequences_are_preempted_and_give_the_same_outputs(monkeypatch):
    asks = [
        replace(ASK, prompt=tuple(TEXT[start : start + 50]), max_tokens=140, prompt_logprobs=start % 2 == 1)
        for start in range(4)
    ]
    small = Decoder(rewritten(analyse(DEFINITION), SERVING), weights_of(DEFINITION), slots=8, kv_tokens=7 * 64)
    crowded, preempted = engine(pages=7), []
    preempt = crowded.scheduler._preempt
    monkeypatch.setattr(crowded.scheduler, "_preempt", lambda seq: (preempted.append(seq), preempt(seq)))
    for found, expected in zip(answers(crowded, asks, small), answers(engine(), asks), strict=True):
        assert (tokens(found), scores(found)) == (tokens(expected), scores(expected))
        assert sum((part.prompt_logprobs for part in found), ()) == sum((part.prompt_logprobs for part in expected), ())
    assert {seq.logits_from is None for seq in preempted} == {True, False}


@pytest.mark.parametrize("precision", ["int8", "fp16", "float32"])
def test_logits_that_overflow_are_an_error(precision):
    huge = {name: np.float32(1e30) * array for name, array in weights_of(DEFINITION).items()}
    decoder = Decoder(rewritten(analyse(DEFINITION), SERVING), huge, precision=precision, slots=8)
    one = engine()
    one.add_request(1, ASK)
    with pytest.raises(ComputeError, match="not finite"):
        step(one, decoder)


@pytest.mark.parametrize("given", [0, 4])
@pytest.mark.parametrize(
    "sampling",
    [Sampling(seed=3), Sampling(temperature=0.0), Sampling(seed=5, repetition_penalty=1.3, frequency_penalty=0.5)],
)
def test_tokens_that_are_drawn_again_are_the_same_up_to_a_wrong_one(sampling, given):
    ask = replace(ASK, sampling=sampling, logprobs=-1)
    (expected,) = answers(engine(), [ask])
    written, busy = tokens(expected), engine()
    for wrong in (None, 7):
        text = [token if place != wrong else (token + 1) % 90 for place, token in enumerate(written)]
        question = replace(ask, prompt=(*ask.prompt, *text), given=12, max_tokens=12)
        assert busy.add_request(1, question, resample=12 - given)
        assert busy.add_request(2, ask)
        found = {1: [], 2: []}
        while busy.ready:
            for number, part in step(busy):
                found[number] += part.tokens
        assert found[2] == written
        last = 12 if wrong is None else wrong + 1
        assert (len(found[1]), found[1][: last - given]) == (12 - given, written[given:last])


@pytest.mark.parametrize("sampling", [Sampling(temperature=0), Sampling(seed=3), Sampling(seed=3, top_k=5)])
def test_min_tokens_suppresses_stop_tokens_also_after_a_failover_and_in_an_audit(sampling):
    free = tokens(answers(engine(), [replace(ASK, sampling=sampling)])[0])
    ask = replace(ASK, sampling=sampling, stop=(free[0], free[2], -1, 5000), min_tokens=8)
    found = tokens(answers(engine(), [ask])[0])
    assert len(found) > 8
    assert not set(found[:8]) & set(ask.stop)
    assert tokens(answers(engine(), [replace(ask, prompt=(*ask.prompt, *found[:3]), given=3)])[0]) == found[3:]
    receipt = ResponseReceipt.from_bytes(ResponseReceipt.of(ask, "peer", "class", 90, found).to_bytes())
    auditor, again = engine(), []
    auditor.add_request(0, receipt.question, resample=len(found))
    while auditor.ready:
        again += tokens(part for _, part in step(auditor))
    assert again == found


def test_to_suppress_every_token_harms_nobody():
    (found,) = answers(engine(), [replace(ASK, stop=tuple(range(90)), min_tokens=5)])
    assert found[-1].finish == "stop"
