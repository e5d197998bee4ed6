"""A tiny Qwen3.5 on the kernels: snapshots, preemption and pipeline stages change no bit, and the state takes the planned memory."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
from safetensors.numpy import save_file

from dcnr.base.limits import LIMITS
from dcnr.compute.formats.decoder import build
from dcnr.compute.inference.engine import Engine
from dcnr.compute.inference.model_runner import load
from dcnr.compute.inference.serving_class import find_backend
from dcnr.errors import ComputeError
from dcnr.model.analysis import analyse
from dcnr.model.inference_memory import memory
from dcnr.model.rewrite import SERVING, rewritten
from dcnr.orchestrator.inference.splitting import layout_of
from dcnr.pnode.workers.serving.loop import EngineLoop
from dcnr.pnode.workers.serving.stage_messages import pack_batch, unpack_batch
from dcnr.protocol.messages import Ask, Sampling
from tests.compute.formats.tiny_models import spec_of
from tests.compute.inference.texts import text_of, weights_of

pytestmark = pytest.mark.trial


WRITTEN = analyse(build(spec_of("qwen3.5"), "qwen", 64).definition())
NETWORK = rewritten(WRITTEN, SERVING)
NEEDS, LAYOUT = memory(NETWORK, "int8", LIMITS), layout_of(NETWORK, "int8")
CUT = next(cut for cut in LAYOUT.cuts if LAYOUT.sequence[cut] == LAYOUT.sequence[-1])
STAGES = LAYOUT.vnodes[:CUT], LAYOUT.vnodes[CUT:]
"""The first stage has all state per sequence, and the second all keys and values."""
TEXT = tuple(text_of(WRITTEN.definition, 400))


@pytest.fixture(scope="module")
def loaded(tmp_path_factory):
    folder, by_vnode = tmp_path_factory.mktemp("weights"), {}
    for key, array in weights_of(WRITTEN.definition).items():
        vnode, name = key.split(".", 1)
        by_vnode.setdefault(vnode, {})[f"param.{name}"] = array
    for vnode, arrays in by_vnode.items():
        save_file(arrays, folder / vnode)
    settings = {"files": {vnode: str(folder / vnode) for vnode in by_vnode}, "precision": "int8", "rewrites": ()}
    settings |= {"vocabulary": 0, "parts": (), "part": 0, "positions": 512}
    return lambda **changes: load(WRITTEN, settings | changes, find_backend("int8", 1))


def engine_of(runner, pages=80):
    return Engine(slots=range(runner.slots), kv_tokens=64 * pages, context=512, limits=LIMITS, stateful=runner.stateful)


def ask(prompt, seed=3, max_tokens=12):
    return Ask(serving="", token="", prompt=prompt, max_tokens=max_tokens, sampling=Sampling(seed=seed), logprobs=2)


def responses(engine, runners, asks, resample=0):
    """Returns the chunks of each response. Batches reach later stages in their serialized form."""
    found = [[] for _ in asks]
    for number, one in enumerate(asks):
        engine.add_request(number, one, resample)
    while engine.ready:
        batch, values = engine.schedule(), {}
        for runner in runners:
            _, batch, values = unpack_batch(pack_batch(0, batch, values))
            outputs = runner.forward(batch, [values[key] for key in runner.decoder.entering])
            values |= zip(runner.decoder.leaving, outputs, strict=False)
        for number, chunk in engine.postprocess(runners[-1].sample(batch, outputs)):
            found[number].append(chunk)
    return found


def scores(chunks):
    return [score for chunk in chunks for score in chunk.logprobs]


def uncached(runner, one):
    """The response from an empty cache, with other chunks than a scheduler with snapshots chooses."""
    engine = Engine(slots=range(1), kv_tokens=512, context=512, limits=LIMITS)
    return scores(responses(engine, [runner], [replace(one, no_drafts=True)])[0])


@pytest.mark.parametrize("parts", [(), STAGES], ids=["whole", "split"])
def test_a_response_from_a_snapshot_has_the_bits_of_one_without(loaded, parts):
    reference = loaded()
    runners = [loaded(parts=parts, part=part, positions=6144) for part in range(len(parts) or 1)]
    engine = engine_of(runners[0])
    assert [(runner.slots, runner.stateful) for runner in runners] == [(6, True)] * len(runners)
    second = (*TEXT[:146], *TEXT[200:260])
    for prompts, cached in (
        ([TEXT[:150]], [0]),
        ([second], [134]),  # The template has rewritten the end of the first prompt.
        ([second] * 2, [190, 190]),
        ([(*second[:170], *TEXT[300:340])], [134]),  # The last message was edited.
    ):
        asks = [ask(prompt, seed) for seed, prompt in enumerate(prompts)]
        found = responses(engine, runners, asks)
        assert [chunks[0].cached for chunks in found] == cached
        assert list(map(scores, found)) == [uncached(reference, one) for one in asks]


def test_preemption_failover_and_audits_give_the_same_tokens(loaded, monkeypatch):
    runner, reference, preempted = loaded(positions=256), loaded(), []
    engine, asks = engine_of(runner, pages=4), [ask(TEXT[start : start + 60], max_tokens=130) for start in (0, 60)]
    preempt = engine.scheduler._preempt
    monkeypatch.setattr(engine.scheduler, "_preempt", lambda seq: (preempted.append(seq), preempt(seq)))
    expected = [uncached(reference, one) for one in asks]
    assert list(map(scores, responses(engine, [runner], asks))) == expected
    assert preempted
    tokens = [score.token for score in expected[1]]
    (continued,) = responses(engine, [runner], [replace(asks[1], prompt=(*asks[1].prompt, *tokens[:99]), given=99)])
    assert (continued[0].cached, scores(continued)) == (44, expected[1][99:])
    (audit,) = responses(engine, [runner], [replace(asks[1], prompt=(*asks[1].prompt, *tokens), given=130)], 130)
    assert [token for chunk in audit for token in chunk.tokens] == tokens


@pytest.mark.parametrize(
    "use",
    [
        lambda cache: cache.place([(0, 10, 0)]),
        lambda cache: cache.copy(0, 1, 10),
        lambda cache: cache.copy(0, 0, 15, 4),
        lambda cache: cache.copy(0, 1, 10, 5),
        lambda cache: cache.place([(4, 10, 0)]),
    ],
)
def test_state_of_another_length_is_refused(loaded, use):
    cache = loaded().decoder.kv_cache
    cache.place([(0, position, 0) for position in range(10)])
    cache.copy(0, 4, 0, 0)
    cache.place([(0, position, 0) for position in range(10, 20)])
    with pytest.raises(ComputeError):
        use(cache)


@pytest.mark.parametrize(("share", "slots", "sequences"), [(0, 5, 2), (0.5, 20, 8), (1, 40, 16)])
def test_the_slots_follow_from_the_memory_and_fill_it(loaded, share, slots, sequences):
    size_bytes, reports = NEEDS.least + int(share * (NEEDS.most - NEEDS.least)), []
    runner = loaded(positions=0, cache_bytes=size_bytes)
    state_bytes = sum(array.nbytes for array in runner.decoder.kv_cache._per_sequence)
    unused_bytes = size_bytes - state_bytes - runner.kv_tokens * runner.decoder.position_bytes
    assert 0 <= unused_bytes < NEEDS.cache.sequence + NEEDS.cache.position
    pipes = SimpleNamespace(report=lambda state, number: reports.append(state))
    EngineLoop(runner, pipes, codec=None)._report_ready(0)
    assert (runner.slots, reports[0]["slots"]) == (slots, sequences)


def test_in_a_split_model_all_requests_share_the_snapshots(loaded):
    runners = [loaded(parts=STAGES, part=part, positions=10240) for part in (0, 1)]
    engine = EngineLoop(runners[0], pipes=None, codec=None)._engine
    responses(engine, runners, [ask(TEXT[:300])])
    found = responses(engine, runners, [ask((*TEXT[:290], *TEXT[start : start + 30])) for start in range(3)])
    assert [chunks[0].cached for chunks in found] == [284] * 3
