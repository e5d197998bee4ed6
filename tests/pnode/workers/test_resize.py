"""A KV cache is resized between any two steps: responses keep their bits, and the prefix cache what fits."""

import random
from dataclasses import replace
from queue import SimpleQueue
from types import SimpleNamespace

import pytest
from safetensors.numpy import save_file

from dcnr.base.limits import LIMITS
from dcnr.compute.inference.constraints.cache import GrammarCache
from dcnr.compute.inference.engine import Engine
from dcnr.compute.inference.model_runner import load
from dcnr.compute.inference.serving_class import find_backend
from dcnr.compute.inference.validation import OUTGROWN
from dcnr.compute.kernels.attention import PAGE
from dcnr.model.analysis import analyse
from dcnr.model.inference_memory import ALL_SLOTS_TOKENS, cache_cost
from dcnr.model.rewrite import SERVING, rewritten
from dcnr.pnode.process.serving import protobuf_codec
from dcnr.pnode.workers.serving.loop import EngineLoop
from dcnr.protocol.messages import Ask, Constraint, Sampling
from dcnr.runtime.driver import frames
from dcnr.runtime.transport.grpc.codec import to_proto
from dcnr.runtime.transport.grpc.generated import messages_pb2
from tests.compute.inference.test_engine import DEFINITION
from tests.compute.inference.test_recurrent_serving import WRITTEN as RECURRENT
from tests.compute.inference.texts import text_of, weights_of

ATTENTION = analyse(DEFINITION)
TWO_TOKENS = Constraint(logit_bias=((1, 100.0), (2, 100.0)))
"""Makes a response repeat itself, so that drafts are both accepted and rolled back."""


class Replica:
    """A model with its engine, whose KV cache begins with ``kv_tokens``."""

    def __init__(self, written, folder, kv_tokens=ALL_SLOTS_TOKENS, **more):
        by_vnode = {}
        for key, array in weights_of(written.definition).items():
            vnode, name = key.split(".", 1)
            by_vnode.setdefault(vnode, {})[f"param.{name}"] = array
        for vnode, arrays in by_vnode.items():
            save_file(arrays, folder / vnode)
        self._cost, self.text = cache_cost(rewritten(written, SERVING), "int8"), tuple(text_of(written.definition, 200))
        settings = {"files": {vnode: str(folder / vnode) for vnode in by_vnode}, "precision": "int8", "rewrites": ()}
        settings |= {"vocabulary": 0, "parts": (), "part": 0, "positions": 0, **more}
        settings |= {"cache_bytes": self._cost.bytes(kv_tokens), "most_cache_bytes": self._cost.bytes(ALL_SLOTS_TOKENS)}
        runner = self.runner = load(written, settings, find_backend("int8", 1))
        self.engine = Engine(
            slots=range(runner.slots), kv_tokens=runner.kv_tokens, context=200, limits=LIMITS, stateful=runner.stateful
        )
        self.engine.speeds.calibrate(1.0, 1.0, 16)  # Further rows cost nothing, so there are drafts.
        self.chunks = {}

    def ask(self, prompt, max_tokens=12, **more):
        ask = Ask(serving="", token="", prompt=prompt, max_tokens=max_tokens, sampling=Sampling(seed=3), logprobs=0)
        self.chunks[number := len(self.chunks)] = []
        self.engine.add_request(number, replace(ask, **more))
        return self.chunks[number]

    def resize(self, kv_tokens):
        return self.engine.resize(self.runner, self._cost.bytes(kv_tokens))

    def step(self):
        for number, chunk in self.engine.step(self.runner)[1]:
            self.chunks[number].append(chunk)

    def finish(self):
        while self.engine.ready:
            self.step()


def scores(chunks):
    return [score for chunk in chunks for score in chunk.logprobs]


@pytest.mark.parametrize(
    ("written", "rounds"),
    [
        pytest.param(ATTENTION, 200, id="attention"),
        pytest.param(RECURRENT, 800, id="recurrent", marks=pytest.mark.trial),
        pytest.param(ATTENTION, 5000, id="attention, long", marks=pytest.mark.trial(long=True)),
        pytest.param(RECURRENT, 5000, id="recurrent, long", marks=pytest.mark.trial(long=True)),
    ],
)
def test_responses_keep_their_bits_and_the_cache_its_bounds_through_any_resizes(written, rounds, tmp_path):
    resized, fixed, draw = Replica(written, tmp_path, 4 * PAGE), Replica(written, tmp_path), random.Random(1)
    cache, kv_tokens = resized.runner.decoder.kv_cache, 4 * PAGE
    for _ in range(rounds):
        arrives = not resized.engine.requests or draw.random() < 0.02
        for _ in range(draw.choice([1, 1, 6]) if arrives else 0):
            start = draw.choice([0, 0, 7])  # Prompts share prefixes.
            prompt = (resized.text[start : start + draw.randint(1, 80)] * 2)[: draw.randint(1, 160)]
            more = {"max_tokens": draw.randint(1, 30), "cache_salt": draw.choice("ab")}
            more["constraint"] = draw.choice([None, TWO_TOKENS])
            resized.ask(prompt, **more)
            fixed.ask(prompt, **more, no_drafts=True)
        if resized.engine.ready:
            resized.step()
        if draw.random() < 0.3:
            kv_tokens = draw.choice([3 * PAGE, 5 * PAGE, 7 << 10, 8 << 10, 13 << 10, ALL_SLOTS_TOKENS])
            assert resized.resize(kv_tokens)
        slots, _ = resized.runner.cache_size(resized._cost.bytes(kv_tokens))
        assert cache.tables.max() < kv_tokens // PAGE
        assert not any(cache.lengths[slots:] + cache._state_lengths[slots:])
    resized.finish()
    fixed.finish()
    assert list(map(scores, resized.chunks.values())) == list(map(scores, fixed.chunks.values()))
    assert any(chunks[0].cached for chunks in resized.chunks.values())
    assert any(chunks[-1].drafted for chunks in resized.chunks.values())


@pytest.mark.parametrize(
    "written", [ATTENTION, pytest.param(RECURRENT, marks=pytest.mark.trial)], ids=["attention", "recurrent"]
)
def test_a_shrunk_cache_computes_no_running_sequence_again_and_keeps_the_newest_prefix(written, tmp_path):
    replica = Replica(written, tmp_path)
    prompt = replica.text[:100]
    for salt in "abcdef":
        replica.ask(prompt, cache_salt=salt)
        replica.finish()
    running = replica.ask(prompt, cache_salt="running", no_drafts=True)
    while not running:
        replica.step()
    assert replica.resize(4 * PAGE)
    assert replica.engine.scheduler.backlog() == 0
    replica.finish()
    newest = replica.ask(prompt, cache_salt="f")
    replica.finish()
    oldest = replica.ask(prompt, cache_salt="a")
    replica.finish()
    assert (newest[0].cached > 80, oldest[0].cached) == (True, 0)
    assert scores(running) == scores(newest) == scores(replica.chunks[0])


def test_a_cache_shrinks_after_the_requests_that_need_it_and_later_ones_run_as_far_as_they_fit(tmp_path):
    replica = Replica(ATTENTION, tmp_path)
    earlier = replica.ask(replica.text[:50], 100)
    assert not replica.resize(PAGE)
    cut, refused = replica.ask(replica.text[:50], 100), replica.ask(replica.text[: PAGE + 1], 1)
    replica.finish()
    assert (len(scores(earlier)), earlier[-1].finish, replica.resize(PAGE)) == (100, "length", True)
    assert (scores(cut), cut[-1].finish, refused) == (scores(earlier)[: PAGE + 1 - 50], "", [])
    assert replica.engine.failures == {1: OUTGROWN, 2: OUTGROWN}


@pytest.mark.parametrize("grammars_fit", [True, False])
def test_the_memory_for_grammars_shrinks_after_the_requests_that_may_need_it(grammars_fit, tmp_path, monkeypatch):
    def write(data):
        kinds.append(frames.unpack(data[: frames.HEAD_BYTES])[0])
        if {frames.END, frames.RESIZE} <= set(kinds):
            raise EOFError

    monkeypatch.setattr(GrammarCache, "fits", lambda self, memory_bytes: grammars_fit)
    kinds, pipes = [], frames.Pipes(inbox=SimpleQueue(), out=SimpleNamespace(write=write, flush=lambda: None))
    ask = Ask(serving="", token="", prompt=(1, 2), max_tokens=5, sampling=Sampling())
    pipes.inbox.put((frames.DATA, 1, to_proto(ask).SerializeToString()))
    pipes.inbox.put((frames.RESIZE, 0, b'{"cache_bytes": 1000000, "parser_bytes": 0}'))
    with pytest.raises(EOFError):
        EngineLoop(Replica(ATTENTION, tmp_path).runner, pipes, protobuf_codec(), parser_bytes=1 << 30).run()
    assert kinds[-1] == (frames.END if grammars_fit else frames.RESIZE)


def test_a_response_that_outgrows_the_cache_delivers_all_its_tokens_first(tmp_path):
    def write(data):
        kind, body = frames.unpack(data[: frames.HEAD_BYTES])[0], data[frames.HEAD_BYTES :]
        if kind == frames.DATA:
            delivered.extend(messages_pb2.Answered.FromString(body).tokens)
        elif kind == frames.END:
            raise EOFError(body.decode())

    replica, delivered = Replica(ATTENTION, tmp_path), []
    pipes = frames.Pipes(inbox=SimpleQueue(), out=SimpleNamespace(write=write, flush=lambda: None))
    ask = Ask(serving="", token="", prompt=replica.text[:20], max_tokens=100, sampling=Sampling())
    pipes.inbox.put((frames.RESIZE, 0, b'{"cache_bytes": %d, "parser_bytes": 0}' % replica._cost.bytes(PAGE)))
    pipes.inbox.put((frames.DATA, 1, to_proto(ask).SerializeToString()))
    with pytest.raises(EOFError, match=OUTGROWN):
        EngineLoop(replica.runner, pipes, protobuf_codec()).run()
    assert len(ask.prompt) + len(delivered) == PAGE + 1


def test_a_resize_does_not_load_the_weights_that_have_made_room_for_a_gpu(tmp_path):
    replica = Replica(ATTENTION, tmp_path, gpu=True)
    before = replica.ask(replica.text[:50])
    replica.finish()
    replica.engine.reset_prefix_cache()
    replica.runner.decoder.unload()
    assert (replica.resize(PAGE), replica.runner.decoder.is_loaded) == (True, False)
    after = replica.ask(replica.text[:50])
    replica.finish()
    assert scores(after) == scores(before)
