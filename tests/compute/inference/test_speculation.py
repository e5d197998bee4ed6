"""Seeded property tests: no draft, chunk size, order of events in a pipeline or lost stage changes a token or a logprob."""

import itertools
import random
from collections import Counter, deque
from dataclasses import replace
from functools import cache
from types import SimpleNamespace

import pytest

from dcnr.base.limits import LIMITS
from dcnr.compute.formats.decoder import build
from dcnr.compute.inference.decoder import Decoder
from dcnr.compute.inference.engine import Engine
from dcnr.compute.inference.model_runner import ModelRunner
from dcnr.compute.inference.prompt_lookup import Guess
from dcnr.model.analysis import analyse
from dcnr.model.rewrite import SERVING, rewritten
from dcnr.model.templates import gpt
from dcnr.orchestrator.inference.splitting import layout_of
from dcnr.pnode.workers.serving.stage_messages import pack_batch, unpack_batch
from dcnr.protocol.messages import Ask, Sampling
from tests.compute.formats.tiny_models import spec_of
from tests.compute.inference import test_constraints as constraints
from tests.compute.inference.test_scheduler import STOP, Model, alone, following
from tests.compute.inference.texts import weights_of

pytestmark = pytest.mark.trial


SLOTS, KV_TOKENS, TOKENS = 8, 5 * 64, 60
SAMPLINGS = (
    Sampling(temperature=0.0),
    Sampling(temperature=0.8, top_p=0.9),
    Sampling(top_k=5, repetition_penalty=1.3, presence_penalty=0.4, frequency_penalty=0.3),
)


def any_draft(draw, text):
    """Mostly the right tokens after ``text``."""
    draft = []
    for _ in range(draw.randrange(12)):
        draft.append(following(text + draft) if draw.random() < 0.85 else draw.randrange(5))
    return draft


def schedule_at_random(draw, snapshots):
    """Adds, aborts, drafts, computes and delivers in any order, with so little memory that sequences are preempted in flight."""
    model = Model(blocks=draw.randrange(13, 24), slots=4, snapshots=snapshots, stages=draw.randrange(1, 4))
    scheduler, in_flight, asked, aborted = model.scheduler, deque(), [], []
    while len(asked) < 8 or not all(seq.ended for seq in asked):
        action = draw.random()
        if action < 0.05 and len(asked) < 8:
            known = draw.choice([[], *(seq.token_ids[:50] for seq in asked)])
            prompt, more = known + draw.choices(range(4), k=draw.randrange(2, 12)), draw.choice([0, 3, 40, 40])
            scored = draw.choice([None, None, 0]) if more else 0
            stop = draw.choice([(), (), (STOP,)])
            asked.append(
                scheduler.add(prompt, len(prompt) + more, stop, logits_from=scored, cache_salt=draw.choice("aab"))
            )
        elif action > 0.99 and scheduler.running:
            aborted.append(draw.choice(list(scheduler.running)))
            scheduler.abort(aborted[-1])
        elif action < 0.5 and in_flight:
            model.deliver(in_flight.popleft())
        elif len(in_flight) < 6:
            drafting = [] if scheduler.backlog() else list(scheduler.running)
            if snapshots:
                drafting = [] if in_flight else drafting[:1]
            drafts = {seq: any_draft(draw, seq.token_ids + seq.draft) for seq in drafting}
            if (results := model.compute(draw.randrange(1, 30), drafts)) is not None:
                in_flight.append(results)
    return model, [seq for seq in asked if seq not in aborted]


@pytest.mark.parametrize("snapshots", [0, 5], ids=["attention", "recurrent"])
def test_the_scheduler_keeps_every_cache_right_for_any_drafts_and_steps_in_flight(snapshots):
    drafted = accepted = 0
    for seed in range(100):
        model, seqs = schedule_at_random(random.Random(seed), snapshots)
        for seq in seqs:
            stop = STOP if seq.stop_token_ids else None
            assert seq.token_ids == alone(seq.token_ids[: seq.prompt_len], seq.max_len, stop), seed
            if seq.logits_from is not None:
                assert all((seq, position) in model.logits for position in range(len(seq.token_ids) - 1)), seed
            drafted, accepted = drafted + seq.num_drafted_tokens, accepted + seq.num_accepted_tokens
    assert 500 < accepted < drafted


@cache
def runners_of(family, stages):
    if family == "gpt":
        definition = gpt(layers=3, dim=32, heads=2, vocab=len(constraints.TOKENS), context=200).definition()
    else:
        definition = build(spec_of(family), family, 64).definition()
    network, weights = rewritten(analyse(definition), SERVING), weights_of(definition)
    layout, size = layout_of(network, "int8"), len(constraints.TOKENS) if family == "gpt" else TOKENS
    cuts = [0, *(layout.cuts[len(layout.cuts) * stage // stages] for stage in range(1, stages)), None]
    return [
        ModelRunner(
            decoder=Decoder(network, weights, vnodes=layout.vnodes[first:last], slots=SLOTS, kv_tokens=KV_TOKENS),
            kv_tokens=KV_TOKENS,
            vocabulary=size,
            prompt_vocabulary=size,
            stateful=family == "qwen3.5",
        )
        for first, last in itertools.pairwise(cuts)
    ]


def generate(runners, asks, draw=None, right=(), lost_after=None):
    """Returns each request's chunks. ``draw`` chooses chunks, drafts from the ``right`` texts, and the stage that computes next.
    ``lost_after``: the number of batches after which a stage is lost with all that are in flight."""
    for runner, slot in itertools.product(runners, range(SLOTS)):
        runner.decoder.kv_cache.free(slot)
    sizes = {"slots": range(SLOTS), "kv_tokens": KV_TOKENS, "context": 200, "limits": LIMITS}
    engine = Engine(**sizes, stateful=runners[0].stateful, stages=len(runners), clock=itertools.count().__next__)
    for number, ask in enumerate(asks):
        engine.add_request(number, ask, matcher=ask.constraint and constraints.matcher_of(ask))
    for seq, request in engine.requests.items():
        request.lookup = draw and unreliable_lookup(draw, seq, right[request.id])
    queues, found, batches = [deque() for _ in runners], [[] for _ in asks], 0
    while engine.requests and batches != lost_after:
        if engine.ready and (batch := engine.schedule(draw and draw.randrange(1, 40))):
            queues[0].append(pack_batch(batches, batch, {}))
            batches += 1
        stage = draw.randrange(len(runners)) if draw else 0
        if queues[stage]:
            runner, (step, batch, values) = runners[stage], unpack_batch(queues[stage].popleft())
            outputs = runner.forward(batch, [values[key] for key in runner.decoder.entering])
            if runner is runners[-1]:
                for number, chunk in engine.postprocess(runner.sample(batch, outputs)):
                    found[number].append(chunk)
            else:
                values |= zip(runner.decoder.leaving, outputs, strict=True)
                queues[stage + 1].append(pack_batch(step, batch, values))
    assert not engine.failures
    return found


def unreliable_lookup(draw, seq, right):
    """Guesses with confidence: always right, often right, or at random."""
    share = draw.choice([1.0, 0.8, 0.8, 0.8, 0.6, 0.0])
    text = [token if draw.random() < share else draw.randrange(TOKENS) for token in (*right, 1, 2, 3)]
    return SimpleNamespace(
        guesses=lambda: (Guess(token, draw.uniform(0.8, 1)) for token in text[len(seq.token_ids) :]),
        append=lambda token: None,
    )


def any_request(draw, sampling, grammars):
    ask = Ask(
        serving="",
        token="",
        prompt=tuple(draw.choices(range(TOKENS), k=draw.randrange(1, 70))),
        max_tokens=draw.randrange(8, 40),
        sampling=replace(sampling, seed=draw.randrange(1000)),
        stop=tuple(draw.sample(range(TOKENS), 3)),
        min_tokens=draw.randrange(8),
        logprobs=2,
        prompt_logprobs=draw.random() < 0.2,
    )
    if grammars and draw.random() < 0.4:
        constraint = constraints.asking({"type": "array", "items": {"type": "integer"}, "minItems": 4}).constraint
        return replace(ask, constraint=constraint, stop=(constraints.END,), min_tokens=0)
    return ask


def joined(chunks, *names):
    return [each for name in names for chunk in chunks for each in getattr(chunk, name)]


@pytest.mark.parametrize(("family", "stages"), [("gpt", 1), ("gpt", 3), ("qwen3.5", 2)])
def test_tokens_and_logprobs_are_equal_for_any_drafts_and_chunks(family, stages):
    accepted, rejected = Counter(), Counter()
    for seed, (sampling, count) in enumerate(itertools.product(SAMPLINGS, (1, 1, 1, 1, 1, 4))):
        draw = random.Random(seed)
        asks = [any_request(draw, sampling, grammars=family == "gpt") for _ in range(count)]
        expected = generate(runners_of(family, 1), asks)
        right = [[*ask.prompt, *joined(chunks, "tokens")] for ask, chunks in zip(asks, expected, strict=True)]
        found = generate(runners_of(family, stages), asks, draw, right)
        for ask, chunks, plain in zip(asks, found, expected, strict=True):
            fields = "tokens", "logprobs", "finish", "prompt_logprobs"
            assert joined(chunks, *fields) == joined(plain, *fields), seed
            kind = "grammar" if ask.constraint else ask.sampling.temperature
            accepted[kind] += chunks[-1].accepted
            rejected[kind] += chunks[-1].drafted - chunks[-1].accepted
    assert all(accepted.values())
    assert all(rejected.values())


def test_a_response_continues_unchanged_after_a_stage_is_lost_with_chunks_in_flight():
    given = set()
    for seed in range(12):
        draw = random.Random(seed)
        ask = replace(any_request(draw, draw.choice(SAMPLINGS), grammars=True), prompt_logprobs=False)
        (expected,) = generate(runners_of("gpt", 1), [ask])
        right = [[*ask.prompt, *joined(expected, "tokens")]]
        (chunks,) = generate(runners_of("gpt", 3), [ask], draw, right, lost_after=draw.randrange(2, 12))
        if not joined(chunks, "finish"):
            tokens = joined(chunks, "tokens")
            given.add(len(tokens))
            continued = replace(ask, prompt=(*ask.prompt, *tokens), given=len(tokens))
            chunks += generate(runners_of("gpt", 3), [continued], draw, right)[0]
        assert joined(chunks, "tokens", "logprobs") == joined(expected, "tokens", "logprobs"), seed
    assert min(given) == 0 < max(given)
