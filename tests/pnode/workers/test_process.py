"""The process that answers: how much it computes at a time, and what it does if another part of its model is lost."""

from dataclasses import replace
from itertools import groupby, pairwise
from queue import Empty
from types import SimpleNamespace

import numpy as np
import pytest

from dcnr.base.limits import LIMITS
from dcnr.compute.inference.compiler import Backend
from dcnr.compute.inference.model_runner import ModelRunner
from dcnr.errors import Unavailable
from dcnr.pnode.process import serving
from dcnr.pnode.workers.serving import loop
from dcnr.pnode.workers.serving.stage_messages import pack_sampled, unpack_batch
from dcnr.protocol.messages import Ask, Sampling
from dcnr.runtime.driver import frames
from dcnr.runtime.driver.frames import Pipes
from dcnr.runtime.transport.grpc.codec import to_proto
from dcnr.runtime.transport.grpc.generated.messages_pb2 import Answered

VOCABULARY = 90


class Over(Exception):
    """There is nothing left to do."""


class Process:
    """Its time passes when it computes, waits, or gets something from another part."""

    lost = entering = ()
    context, position_bytes, max_tokens = 2000, 1, 128
    backend, kv_cache = Backend(target=None), SimpleNamespace(free=lambda slot: None)

    def __init__(self, monkeypatch, rows_per_s, parts=1):
        self.now, self.rows_per_s, self.parts = 0.0, rows_per_s, parts
        self.leaving = () if parts == 1 else (("x", 0),)
        self.steps, self.inbox = [], []
        monkeypatch.setattr(loop, "time", self)

    def run(self, *asks):
        self.inbox += [(frames.DATA, n, to_proto(ask).SerializeToString()) for n, ask in enumerate(asks)]
        model = ModelRunner(
            decoder=self, kv_tokens=100_000, vocabulary=VOCABULARY, prompt_vocabulary=VOCABULARY, stages=self.parts,
            row_bytes=16,
        )  # fmt: skip
        loop.EngineLoop(model, Pipes(inbox=self, out=self), serving.protobuf_codec()).run()

    def perf_counter(self):
        return self.now

    monotonic = perf_counter

    # --- decoder ---

    def step(self, rows, logits_rows=None, entering=(), adapters=None):
        self.steps.append(len(rows))
        self.now += len(rows) / self.rows_per_s
        return (np.zeros((len(rows if self.leaving else logits_rows or ()), VOCABULARY), np.float32),)

    # --- inbox ---

    def empty(self):
        return not self.inbox

    def get(self, timeout=None):
        if self.inbox:
            return self.inbox.pop(0)
        if timeout is None:
            raise Over
        self.now += timeout
        raise Empty

    # --- output ---

    def write(self, data):
        """The other part of the model loses the batches in ``lost``."""
        kind, _, _ = frames.unpack(data[: frames.HEAD_BYTES])
        if kind == frames.PART:
            group, work, _ = unpack_batch(data[frames.HEAD_BYTES :])
            if group not in self.lost:
                self.now = self.answered_at = self.now + 0.125
                self.inbox.append((frames.PART, 0, pack_sampled(group, [(7, None) for _ in work.queries])))

    def flush(self):
        pass


def ask(prompt, answer):
    return Ask(
        serving="",
        token="",
        prompt=(5,) * prompt,
        max_tokens=answer,
        sampling=Sampling(temperature=0.0),
        no_drafts=True,
    )


@pytest.mark.parametrize(("rows_per_s", "most"), [(10.0, 30), (1000.0, LIMITS.prefill_token_budget)])
def test_a_slow_machine_gives_signs_of_life_while_it_reads_a_prompt(monkeypatch, rows_per_s, most):
    process = Process(monkeypatch, rows_per_s)
    with pytest.raises(Over):
        process.run(ask(1000, 3))
    assert max(process.steps) == pytest.approx(most, abs=1)
    assert max(process.steps) / rows_per_s < LIMITS.response_silence_s - LIMITS.response_keepalive_s
    assert sum(process.steps) > 1000


def test_a_decoder_with_larger_batches_gets_larger_prefill_chunks(monkeypatch):
    process = Process(monkeypatch, 1000.0)
    process.max_tokens = 256
    with pytest.raises(Over):
        process.run(ask(1000, 3))
    assert max(process.steps) == 256


@pytest.mark.parametrize(("rows_per_s", "sizes"), [(10.0, [1] * 20), (150.0, [1, 8, 8, 3])])
def test_fast_tokens_are_sent_together_but_the_first_at_once(monkeypatch, rows_per_s, sizes):
    chunks = []

    class Listening(Process):
        def write(self, data):
            if frames.unpack(data[: frames.HEAD_BYTES])[0] == frames.DATA:
                chunks.append(Answered.FromString(data[frames.HEAD_BYTES :]))

    with pytest.raises(Over):
        Listening(monkeypatch, rows_per_s).run(replace(ask(3, 20), logprobs=1))
    assert [len(chunk.tokens) for chunk in chunks] == [len(chunk.logprobs) for chunk in chunks] == sizes
    assert [chunk.finish for chunk in chunks] == [""] * (len(sizes) - 1) + ["length"]


def test_keepalives_count_down_the_places_in_the_order_of_the_first_tokens(monkeypatch):
    places, answered, check = {}, [], loop.EngineLoop._check

    class Listening(Process):
        def write(self, data):
            kind, number, _ = frames.unpack(data[: frames.HEAD_BYTES])
            if kind == frames.DATA:
                chunk = Answered.FromString(data[frames.HEAD_BYTES :])
                if chunk.tokens:
                    answered.append(number)
                else:
                    places.setdefault(number, []).append(chunk.queue_place)

    monkeypatch.setattr(loop, "LIMITS", replace(LIMITS, max_num_seqs=3))
    monkeypatch.setattr(loop.EngineLoop, "_check", lambda self: (check(self), self._send_keepalives()))
    with pytest.raises(Over):
        Listening(monkeypatch, 10.0).run(
            *(replace(ask(size, 1), cache_salt=str(size)) for size in (400, 100, 200, 500))
        )
    assert answered == [1, 2, 0, 3]
    seen = [[place for place, _ in groupby(places[number])] for number in answered]
    assert seen == [[1], [2, 1], [3, 2, 1], [4, 3, 2, 1]]


def test_a_slow_step_is_no_silence_and_one_that_never_ends_is(monkeypatch):
    signs = []

    class Slow(Process):
        def step(self, rows, logits_rows=None, entering=(), adapters=None):
            if self.inbox == [] and len(rows) > 1:
                for _ in range(50):
                    self.now += LIMITS.response_keepalive_s
                    self.answers._send_keepalives()
            return super().step(rows, logits_rows, entering)

        def write(self, data):
            kind, number, size = frames.unpack(data[: frames.HEAD_BYTES])
            if kind == frames.DATA and size == 0:
                signs.append((self.now, number))

    process = Slow(monkeypatch, 1000.0)
    before = loop.EngineLoop.run
    monkeypatch.setattr(loop.EngineLoop, "run", lambda self: (setattr(process, "answers", self), before(self)))
    with pytest.raises(Over):
        process.run(ask(10, 2))
    times = [at for at, _ in signs]
    assert max(later - at for at, later in pairwise(times)) < LIMITS.response_silence_s
    assert LIMITS.engine_step_s - 2 * LIMITS.response_keepalive_s <= times[-1] - times[0] < LIMITS.engine_step_s


@pytest.mark.parametrize("lost", [[1], [20], range(20, 100)], ids=["a chunk", "a decode step", "all further batches"])
def test_a_lost_part_is_noticed_while_other_answers_go_on(monkeypatch, lost):
    process = Process(monkeypatch, 1e6, parts=2)
    process.lost = lost
    with pytest.raises(Unavailable, match="another pipeline stage of the model does not answer"):
        process.run(ask(10, 1000), ask(10, 1000))
    assert process.now - process.answered_at < LIMITS.stage_silence_s + 1
