"""The engine's choice of prefill chunks and draft lengths, in virtual time on machines with given costs."""

import math
import random
from collections import deque
from itertools import islice

import pytest

from dcnr.base.limits import LIMITS
from dcnr.compute.inference.engine import Engine
from dcnr.compute.inference.prompt_lookup import PromptLookup
from dcnr.pnode.workers.serving.loop import _joined
from dcnr.protocol.messages import Ask, Sampling

PROMPT = list(range(1000, 1200))
QUOTING = [token for start in range(0, 200, 20) for token in (start, *PROMPT[start : start + 15])]


def cheap_rows(rows):
    return 0.08 + 0.01 * rows


class Pipeline:
    """Equal stages with links between them. ``cost``: the whole model's seconds for a number of rows."""

    def __init__(self, stages=1, cost=cheap_rows, latency_s=0.0, row_transfer_s=0.0):
        self.stages, self.cost, self.latency_s, self.row_transfer_s = stages, cost, latency_s, row_transfer_s
        self.now = 0.0
        self.engine = Engine(
            slots=range(32), kv_tokens=64_000, context=4000, limits=LIMITS, stages=stages, clock=lambda: self.now
        )
        self.engine.speeds.calibrate(cost(1) / stages, cost(16) / stages, 16)

    def run(self, prompt, completion, count=1, **fields):
        """Generates ``completion`` for ``count`` requests, and returns the seconds before and after the first token."""
        engine, text, started_at = self.engine, dict(enumerate(prompt + completion)), self.now
        fields |= {"serving": "", "token": "", "sampling": Sampling(), "cache_salt": str(self.now)}
        for number in range(count):
            engine.add_request(number, Ask(prompt=tuple(prompt), max_tokens=len(completion), **fields))
        self.rows, self.outputs, self.overlapping, self.longest_trip_s = [], [], 0, 0.0
        free_at, results = [self.now] * (2 * self.stages - 1), deque()
        while engine.requests or results:
            if results and (results[0][0] <= self.now or not engine.ready):
                at, batch = results.popleft()
                self.now = max(self.now, at)
                outputs = engine.postprocess([(text[query.position], None) for query in batch.queries])
                self.outputs += [(self.now, chunk) for _, chunk in outputs]
            elif batch := engine.schedule(engine.speeds.chunk_tokens(engine.scheduler.backlog())):
                self.rows.append(len(batch.rows))
                self.overlapping += bool(results and results[-1][1].queries)
                results.append((self._pass(len(batch.rows), free_at), batch))
                self.longest_trip_s = max(self.longest_trip_s, results[-1][0] - self.now)
                self.now = free_at[0]
        return self.outputs[0][0] - started_at, self.outputs[-1][0] - self.outputs[0][0]

    def _pass(self, rows, free_at):
        """Takes a batch through stages and links, which alternate in ``free_at``. Returns the time of its result."""
        at = self.now
        for index, free in enumerate(free_at):
            at = free_at[index] = max(at, free) + (
                rows * self.row_transfer_s if index % 2 else self.cost(rows) / self.stages
            )
        return at + self.stages * self.latency_s

    def speedup(self, completion):
        return self.run(PROMPT, completion, no_drafts=True)[1] / self.run(PROMPT, completion)[1]

    def drafted(self):
        return sum(chunk.drafted for _, chunk in self.outputs)


def laptop(rows):
    return max(0.18, 0.04 * rows)


@pytest.mark.parametrize(("stages", "tokens", "speedup"), [(2, 1000, 1.8), (2, 250, 1.65), (4, 1000, 3.4)])
def test_the_chunks_of_one_prompt_occupy_all_stages(stages, tokens, speedup):
    whole, split = (Pipeline(count, laptop, 0.001).run([1] * tokens, [2])[0] for count in (1, stages))
    assert whole / split > speedup


def test_chunks_grow_with_the_latency_and_shrink_on_a_slow_uplink():
    near, far, slow = Pipeline(2), Pipeline(2, latency_s=0.1), Pipeline(2, row_transfer_s=0.13)
    for pipeline in (near, far, slow):
        pipeline.run(PROMPT, [1, 2, 3])
        pipeline.run([1] * 400, [2])
    assert max(slow.rows) < max(near.rows) < max(far.rows)
    assert slow.longest_trip_s < LIMITS.stage_silence_s / 2


def test_each_stage_gets_its_share_of_the_decoding_sequences():
    pipeline = Pipeline(3)
    pipeline.run([1], list(range(2, 30)), count=12)
    assert set(pipeline.rows[:-6]) == {4}


def test_drafts_speed_up_a_response_that_quotes_its_prompt_and_overlap_in_a_pipeline():
    whole, split = Pipeline(), Pipeline(3, latency_s=0.02)
    assert 2 < whole.speedup(QUOTING) < split.speedup(QUOTING)
    assert split.overlapping > 10


def test_drafts_are_reported_with_their_tokens_so_that_a_response_that_ends_early_has_them():
    pipeline = Pipeline()
    pipeline.run(PROMPT, QUOTING)
    chunks = [chunk for _, chunk in pipeline.outputs[:-1]]
    received = _joined(chunks)
    assert received.newly_drafted >= received.newly_accepted == len(received.tokens) - len(chunks) > 0
    assert pipeline.drafted() == sum(pipeline.rows) - len(PROMPT) - len(chunks)


def test_draft_lengths_follow_the_measured_cost():
    tiled, compute_bound = Pipeline(cost=lambda rows: math.ceil(rows / 4)), Pipeline(cost=float)
    for pipeline in (tiled, compute_bound):
        for _ in range(3):
            pipeline.run(PROMPT, QUOTING)
    assert set(tiled.rows[-30:-1]) == {1, 4}
    assert compute_bound.drafted() == 0


def test_a_draft_is_no_longer_than_a_prefill_chunk_which_slow_stages_finish_in_time():
    pipeline = Pipeline(2, cost=lambda rows: 6 + 0.4 * rows)
    pipeline.run(PROMPT, PROMPT)
    assert pipeline.drafted()
    assert pipeline.cost(max(pipeline.rows)) < LIMITS.stage_silence_s


def test_a_suspension_in_a_step_does_not_make_the_replica_seem_slow():
    pipeline = Pipeline()
    before = pipeline.engine.speeds.prefill_per_s
    pipeline.cost = lambda rows: 3600
    pipeline.run(PROMPT[:20], [1])
    assert pipeline.engine.speeds.prefill_per_s == before


def test_drafts_stop_when_they_are_rejected():
    assert Pipeline().speedup(random.Random(0).choices(PROMPT, k=400)) > 0.98


@pytest.mark.parametrize(("count", "fields"), [(LIMITS.max_num_seqs, {}), (1, {"no_drafts": True})])
def test_a_full_batch_and_a_ballot_get_no_drafts(count, fields):
    pipeline = Pipeline(cost=lambda rows: 0.1)
    pipeline.run([1], [1] * 50, count, **fields)
    assert pipeline.rows == [count] * 50


@pytest.mark.parametrize(
    ("prompt", "expected"),
    [
        ([5], []),
        ([1, 2, 3], []),
        ([7, 7], [7, 7, 7]),
        ([1, 2, 3, 4, 2, 9, 1, 2], [3, 4, 2]),
        ([1, 2, 5, 1, 2, 6, 1, 3, 1], [2, 6, 1]),
        ([0xD800, 200_000, 0, 0xD800], [200_000, 0, 0xD800]),
    ],
)
def test_prompt_lookup_continues_the_longest_match_as_most_occurrences_do(prompt, expected):
    assert [guess.token for guess in islice(PromptLookup(prompt).guesses(), 3)] == expected
