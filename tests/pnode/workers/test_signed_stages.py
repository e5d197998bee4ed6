"""Signing pipeline stages on the real kernels: their chains equal those of one prefill, and no stage can get another one accused."""

import itertools
import random
from collections import deque
from dataclasses import replace

import numpy as np
import pytest

from dcnr.base.limits import LIMITS
from dcnr.community.trust.chains import cut_digest
from dcnr.community.trust.responses import ANSWER, ResponseReceipt, wrong_host
from dcnr.community.trust.signatures import peer_of, sign
from dcnr.community.trust.stages import REFUSED, UNUSABLE, Pipeline
from dcnr.compute.inference.engine import Engine
from dcnr.compute.inference.model_runner import Batch
from dcnr.compute.inference.sampler import sampling_query
from dcnr.errors import ProtocolError
from dcnr.pnode.workers.serving.chain_links import query_link, row_links
from dcnr.pnode.workers.serving.lying_stage import LyingStage
from dcnr.pnode.workers.serving.signing_stage import SigningStage
from dcnr.pnode.workers.serving.stage_messages import pack_batch, pack_envelope, unpack_batch, unpack_envelope
from dcnr.protocol.messages import Ask, Sampling
from dcnr.runtime.driver.keys import PrivateKey, verify
from tests.compute.inference import test_constraints as constraints
from tests.compute.inference import test_speculation as speculation
from tests.compute.inference.test_speculation import KV_TOKENS, SAMPLINGS, SLOTS, any_request, joined, runners_of

KEYS = [PrivateKey(bytes([number]) * 32) for number in range(3)]
HOSTS = tuple(peer_of(key.key) for key in KEYS)
PIPELINE = Pipeline(model="a" * 64, nonce="1", vocabulary=0, hosts=HOSTS, ends=(1, 2, 3), layout="")
ASK = Ask(serving="", token="", prompt=tuple(range(20)), max_tokens=6, sampling=Sampling(seed=1))


def stages_of(family, liar=None, **periods):
    stages = []
    for number, loaded in enumerate(runners_of(family, 3)):
        runner = replace(loaded, stage=number, stages=3, slots=SLOTS, serving_class="tiny")
        for slot in range(SLOTS):
            runner.decoder.kv_cache.free(slot)
        arguments = runner, PIPELINE, KEYS[number], verify
        stages.append(LyingStage(*arguments, periods) if number == liar else SigningStage(*arguments))
    return stages


def respond(stages, asks, draw=None, right=(), change=lambda batch: batch):
    """Returns for each request the checked receipt of every chunk, and the chunks. ``change``: what the first stage does to a batch."""
    first, order = stages[0], draw or random.Random(0)
    asks = [replace(ask, serving=PIPELINE.id, signed=True) for ask in asks]
    sizes = {"slots": range(SLOTS), "kv_tokens": KV_TOKENS, "context": 200, "limits": LIMITS}
    engine = Engine(**sizes, stateful=first.runner.stateful, stages=3, clock=itertools.count().__next__)
    for number, ask in enumerate(asks):
        engine.add_request(number, ask, matcher=ask.constraint and constraints.matcher_of(ask))
    for seq, request in engine.requests.items():
        request.lookup = draw and speculation.unreliable_lookup(draw, seq, right[request.id])
    inboxes, chunks, receipts = [deque() for _ in stages], [[] for _ in asks], [[] for _ in asks]
    while engine.requests:
        if engine.ready and (batch := engine.schedule(draw and draw.randrange(1, 40))):
            inboxes[1].append(first.start(0, change(batch), {each.id: each.ask for each in engine.requests.values()}))
        if not inboxes[at := order.randrange(3)]:
            continue
        if at:
            inboxes[(at + 1) % 3].append(stages[at].run(inboxes[at].popleft()))
            continue
        for number, chunk in engine.postprocess(first.finish(inboxes[0].popleft())[1]):
            chunks[number].append(chunk)
            if signature := first.with_statements(number, chunk).signature:
                receipt = ResponseReceipt.of(asks[number], HOSTS[0], "tiny", 0, joined(chunks[number], "tokens"))
                signed = sign(KEYS[0], ANSWER, receipt.with_stages(PIPELINE.to_bytes(), signature).to_bytes())
                receipts[number].append(ResponseReceipt.from_bytes(signed.body))
                receipts[number][-1].check(signed, verify)
    return receipts, chunks


def culprit(family, receipt):
    """Audits a response in one prefill. Returns the number of the wrong stage, or None."""
    ask, text = receipt.question, receipt.question.prompt
    matcher = ask.constraint and constraints.matcher_of(replace(ask, prompt=receipt.prompt, given=0))
    positions = range(len(receipt.prompt), len(text))
    queries = [sampling_query(ask, text, at, matcher.mask_at(text, at) if matcher else b"") for at in positions]
    rows = [(0, position, token) for position, token in enumerate(text[:-1])]
    batch = Batch(frees=range(SLOTS), copies=(), rows=rows, wanted=[at - 1 for at in positions], queries=queries)
    values, cuts = {}, []
    for runner in runners_of(family, 3):
        outputs = runner.forward(batch, [values[key] for key in runner.decoder.entering])
        if values := dict(zip(runner.decoder.leaving, outputs, strict=False)):
            links = row_links(values, len(rows)), list(map(query_link, queries))
            cuts.append(cut_digest(receipt.stages.nonce, text[:-1], *links).hex())
    tokens = [token for token, _ in runner.sample(batch, outputs)]
    host = wrong_host(receipt, receipt.audited("auditor", "tiny", 0, tokens, cuts))
    return HOSTS.index(host) if host else None


@pytest.mark.trial
@pytest.mark.parametrize("family", ["gpt", "qwen3.5"])
def test_chains_do_not_depend_on_batches_chunks_drafts_or_cached_prefixes(family):
    cached = rejected = 0
    for seed, (sampling, count) in enumerate(itertools.product(SAMPLINGS, (1, 1, 6))):
        draw = random.Random(seed)
        asks = [any_request(draw, sampling, grammars=family == "gpt") for _ in range(count)]
        asks = [replace(ask, prompt=(*range(50), *ask.prompt)) for ask in asks]
        expected = speculation.generate(runners_of(family, 1), asks)
        right = [(*ask.prompt, *joined(chunks, "tokens")) for ask, chunks in zip(asks, expected, strict=True)]
        receipts, responses = respond(stages_of(family), asks, draw, right)
        for text, streamed, chunks in zip(right, receipts, responses, strict=True):
            assert streamed[-1].question.prompt == text
            assert [culprit(family, each) for each in (draw.choice(streamed), streamed[-1])] == [None, None], seed
            cached, rejected = cached + chunks[0].cached, rejected + chunks[-1].drafted - chunks[-1].accepted
    assert min(cached, rejected) > 0


@pytest.mark.parametrize("liar", range(3))
def test_an_audit_names_the_stage_that_has_lied_from_its_first_token(liar):
    receipts, _ = respond(stages_of("gpt", liar, stage=2), [ASK, replace(ASK, prompt=tuple(range(5, 40)))])
    assert [{culprit("gpt", each) for each in streamed} for streamed in receipts] == [{None}, {liar}]


@pytest.mark.parametrize("liar", range(3))
def test_a_stage_refuses_other_data_than_its_sender_has_signed(liar):
    with pytest.raises(ProtocolError, match=f"{UNUSABLE if liar == 2 else REFUSED}.*differs? from") as raised:
        respond(stages_of("gpt", liar, framing=1), [ASK])
    assert raised.value.reason_code == ("stage_unusable" if liar == 2 else "stage_refused")


def queries(**changes):
    return lambda batch: replace(batch, queries=[replace(query, **changes) for query in batch.queries])


def other_slot(batch):
    """Continues each of two sequences from the other one's KV cache."""
    return replace(
        batch, rows=[(1 - slot if at >= len(ASK.prompt) else slot, at, token) for slot, at, token in batch.rows]
    )


@pytest.mark.parametrize(
    "change",
    [
        queries(mask=b"\x03"),
        queries(sampling=Sampling(seed=2)),
        queries(sampling=Sampling(seed=1, temperature=0.5)),
        queries(suppressed=[1]),
        queries(logit_bias=[(1, 50.0)]),
        queries(answer=[1]),
        other_slot,
    ],
)
def test_a_first_stage_that_misleads_the_others_is_named_itself(change):
    receipts, _ = respond(stages_of("gpt"), [ASK, replace(ASK, prompt=ASK.prompt[::-1])], change=change)
    assert [culprit("gpt", streamed[-1]) for streamed in receipts] == [0, 0]


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"rows": [(1, 3, 7)]}, "a slot holds another chain"),
        ({"copies": [(1, 0, 3)]}, "a slot holds another chain"),
        ({"copies": [(0, 0, 3, 1)]}, "the state of another chain"),
        ({"frees": [0]}, "no slot 0 with 3 positions"),
        ({"rows": [(False, 3, 7)]}, "whole numbers"),
        ({"rows": [(0, 3, 10**9)]}, "outside the vocabulary"),
        ({"wanted": [-1]}, "ascending rows"),
        ({"queries": [replace(sampling_query(ASK, (), 4, b""), known=5)]}, "dictated"),
    ],
)
def test_a_stage_refuses_to_compute_in_a_slot_with_another_chain(change, reason):
    first, second, _ = stages_of("qwen3.5")
    rows = [(slot, at, slot + at) for slot in range(2) for at in range(3)]
    second.run(first.start(0, Batch(frees=(), copies=(), rows=rows, wanted=(), queries=()), {}))
    query = sampling_query(ASK, (), 4, b"")
    batch = Batch(frees=(), copies=(), rows=[(0, 3, 7)], wanted=[0], queries=[query], requests=[0])
    envelope, content = unpack_envelope(first.start(1, batch, {0: replace(ASK, prompt=(0, 1, 2, 7))}))
    with pytest.raises(ProtocolError, match=f"{REFUSED}.*{reason}"):
        second.run(pack_envelope(envelope, pack_batch(1, replace(batch, **change), unpack_batch(content)[2])))
    assert second.runner.decoder.kv_cache.lengths[:2] == [3, 3]


QUERY = sampling_query(ASK, (), 1, b"")
ONE_ROW = Batch(frees=(), copies=(), rows=[(0, 0, 7)], wanted=[0], queries=[QUERY], requests=[0])
ONE_REQUEST = {0: replace(ASK, prompt=(7,))}


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"samples": [(0, bytes(16), 0)] * 2}, "ascending queries"),
        ({"samples": [(0, bytes(16), 1)]}, "more tokens than its slot"),
        ({"samples": [(0, bytes(17), 0)]}, "malformed nonce"),
        ({"queries": [QUERY] * 200}, r"at most \d+ queries"),
        ({"values": {("further", 0): np.zeros((1, 0), np.float32)}}, "that cross this cut"),
    ],
)
def test_a_stage_refuses_what_would_let_its_memory_grow(change, reason):
    first, second, _ = stages_of("gpt")
    envelope, content = unpack_envelope(first.start(0, ONE_ROW, ONE_REQUEST))
    batch = replace(ONE_ROW, queries=change.get("queries", [QUERY]))
    content = pack_batch(0, batch, unpack_batch(content)[2] | change.get("values", {}))
    with pytest.raises(ProtocolError, match=f"{REFUSED}.*{reason}"):
        second.run(pack_envelope(replace(envelope, samples=change.get("samples", envelope.samples)), content))


def test_no_honest_stage_is_refused_for_what_it_passes_on(monkeypatch):
    """A refusal would make suspects of two honest stages, and not of the first one."""
    with pytest.raises(ProtocolError, match=f"^{UNUSABLE}"):
        respond(stages_of("gpt"), [ASK], change=queries(sampling=Sampling(seed="text")))
    stages = stages_of("gpt")
    compute = stages[0]._compute

    def huge(*arguments):
        return {key: np.full_like(value, 3e38) for key, value in compute(*arguments).items()}

    monkeypatch.setattr(stages[0], "_compute", huge)
    with pytest.raises(ProtocolError, match=f"^{UNUSABLE}.*finite activations"):
        respond(stages, [ASK])


@pytest.mark.parametrize("family", ["gpt", "qwen3.5"])
@pytest.mark.parametrize("poison", [3e38, np.inf, np.nan])
@pytest.mark.parametrize("stage", [1, 2])
def test_overflows_in_other_rows_and_in_reused_pages_change_no_bit(family, poison, stage):
    """A malicious stage chooses the activations of the next one's other slots, and of drafts that are cut back."""
    decoder = stages_of(family)[stage].runner.decoder
    rows = [(0, at, 1) for at in range(5)]
    clean = np.random.default_rng(0).normal(size=(5, *decoder._inputs[0].shape[1:])).astype(np.float32)
    (expected,) = decoder.step(rows, entering=[clean])
    poisoned = np.full((64, *clean.shape[1:]), poison, np.float32)
    decoder.step([(0, at, 1) for at in range(64)], entering=[poisoned])
    others = [(0, 5, 1), (0, 6, 1), (1, 0, 1)]
    (found,) = decoder.step(rows + others, entering=[np.concatenate([clean, poisoned[:3]])])
    assert found[:5].tobytes() == expected.tobytes()
