"""The scheduler with a pretended model, whose next token follows from the whole text, and with caches that know what they hold."""

import hashlib

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dcnr.compute.inference.adapter_turns import AdapterTurns
from dcnr.compute.inference.block_manager import BlockManager
from dcnr.compute.inference.scheduler import Scheduler

BLOCK = 8
STOP = 4


def following(text):
    return hashlib.sha256(bytes(text)).digest()[0] % 5


def alone(prompt, length, stop=STOP):
    text = [*prompt]
    while len(text) < length:
        text.append(following(text))
        if text[-1] == stop:
            break
    return text


class Model:
    def __init__(
        self,
        blocks=40,
        slots=6,
        max_num_seqs=3,
        token_budget=24,
        mixed_token_budget=6,
        snapshots=0,
        stages=1,
        turns=None,
    ):
        """With ``snapshots``, the model has state per sequence: the tokens that a slot has seen."""
        self.blocks = blocks
        self.block_manager = BlockManager(
            slots=range(slots),
            num_blocks=blocks,
            block_size=BLOCK,
            snapshot_slots=range(slots, slots + snapshots),
            rollback_slot=slots + snapshots if snapshots else None,
        )
        self.scheduler = Scheduler(
            self.block_manager,
            max_num_seqs=max_num_seqs,
            token_budget=token_budget,
            mixed_token_budget=mixed_token_budget,
            stages=stages,
            turns=turns,
        )
        self.caches = [[] for _ in range(slots + snapshots + 1)]
        self.states = [[] for _ in self.caches] if snapshots else None
        self.computed, self.logits = 0, set()

    def step(self):
        """What is complete, and why; ``None`` = there was nothing to do."""
        results = self.compute()
        return None if results is None else self.deliver(results)

    def compute(self, chunk=None, drafts=None):
        """Runs the next step. Returns each row with logits, and the text that the KV cache had for it."""
        step = self.scheduler.schedule(chunk, drafts)
        if step is None:
            return None
        for slot in step.frees:
            self.caches[slot] = []
        copies = [copy.encode() for copy in step.copies]
        for source, target, length, *state in copies:
            assert length <= len(self.caches[source])
            self.caches[target] = self.caches[source][:length]
            if self.states:
                self.states[target] = self.states[state[0] if state else source]
        assert self.states or all(len(copy) == 3 for copy in copies), "older stages know no fourth entry"
        for slot, position, token in step.rows:
            assert position <= len(self.caches[slot]), "a position was left out"
            self.caches[slot] = [*self.caches[slot][:position], token]
            if self.states:
                self.states[slot] = [*(self.states[slot] if position else ()), token]
                assert self.states[slot] == self.caches[slot], "the state is that of other tokens"
        assert sum(-(-len(cache) // BLOCK) for cache in self.caches) <= self.blocks
        self.computed += len(step.rows)
        assert all(step.rows[row.row][1] == row.position for row in step.logits)
        return [(row, self.caches[step.rows[row.row][0]][: row.position + 1]) for row in step.logits]

    def deliver(self, results):
        finished = {}
        for row, text in results:
            if not row.valid:
                continue
            assert (row.seq, row.position) not in self.logits, "logits are given out once, also after a preemption"
            self.logits.add((row.seq, row.position))
            assert text == (row.seq.token_ids if row.extends else row.seq.token_ids[: row.position + 1])
            if finish := self.scheduler.postprocess(row, following(text)):
                finished[row.seq] = finish
        return finished

    def finish(self):
        done = {}
        while (found := self.step()) is not None:
            done |= found
        return done


QUESTIONS = st.lists(
    st.tuples(
        st.lists(st.integers(0, 1), min_size=1, max_size=3),
        st.integers(1, 60),
        st.integers(0, 40),
        st.booleans(),
        st.integers(0, 5),
        st.booleans(),
    ),
    max_size=12,
)
"""Begins with these tokens, which are repeated up to this length; tokens of the answer; scored; steps until the next one; cancelled then."""


@pytest.mark.trial
@settings(max_examples=150)
@given(QUESTIONS, st.integers(13, 30))
def test_every_answer_is_that_of_the_model_alone(questions, blocks):
    model = Model(blocks=blocks)
    asked, finished = [], {}
    for tokens, size, more, scored, pause, cancelled in questions:
        prompt = (tokens * size)[:size]
        if more == 0 and (not scored or size == 1):
            continue
        answer = model.scheduler.add(prompt, size + more, {STOP}, logits_from=scored)
        asked.append((answer, alone(prompt, size + more)))
        for _ in range(pause):
            finished |= model.step() or {}
        if cancelled and answer not in finished:
            model.scheduler.abort(answer)
            asked.pop()
    finished |= model.finish()
    assert finished.keys() == {answer for answer, _ in asked}
    for answer, expected in asked:
        assert answer.token_ids == expected
        assert finished[answer] == (
            "stop" if expected[-1] == STOP and len(answer.token_ids) > answer.num_cached_tokens else "length"
        ) or (expected[-1] == STOP and len(expected) == answer.max_len)
    assert (len(model.scheduler.running), len(model.scheduler.waiting)) == (0, 0)


def test_a_conversation_goes_on_from_its_cache():
    model = Model()
    first = model.scheduler.add([1] * 30, 40)
    model.finish()
    before = model.computed
    second = model.scheduler.add([*first.token_ids, 2, 3], 44)
    model.finish()
    # The last token of an answer was never read.
    assert second.num_cached_tokens == 39
    assert model.computed - before == 4


def test_only_requests_with_the_same_salt_share_a_prefix():
    model, cached = Model(blocks=60), []
    for salt in ("a", "b", "", "a"):
        seq = model.scheduler.add([1] * 30, 32, cache_salt=salt)
        model.finish()
        cached.append(seq.num_cached_tokens)
    assert cached == [0, 0, 0, 29]


def test_the_cache_that_was_used_longest_ago_is_given_up_first():
    model = Model(slots=3)

    def cached(token):
        answer = model.scheduler.add([token] * 20, 21)
        model.finish()
        return answer.num_cached_tokens

    assert [cached(token) for token in (1, 2, 3, 1)] == [0, 0, 0, 19]
    assert [cached(token) for token in (0, 1, 3, 2)] == [0, 19, 19, 0]


def test_equal_prompts_are_read_once():
    model = Model(blocks=60)
    answers = [model.scheduler.add([1, 2, 3] * 16, 49) for _ in range(3)]
    model.finish()
    assert model.computed <= 48 + 2
    assert {tuple(answer.token_ids) for answer in answers} == {tuple(alone([1, 2, 3] * 16, 49))}


def test_nobody_waits_for_a_long_prompt():
    model = Model(token_budget=16, mixed_token_budget=4)
    writing = model.scheduler.add([0], 30)
    model.step()
    long, short = model.scheduler.add([1] * 100, 101), model.scheduler.add([2] * 3, 4)
    done = {}
    while short not in done:
        before = len(writing.token_ids)
        done |= model.step()
        assert len(writing.token_ids) == before + 1
    assert long not in done
    assert model.finish().keys() == {writing, long}


def test_simultaneous_prompts_finish_one_after_the_other_and_the_shortest_first():
    model = Model(token_budget=16)
    seqs = [model.scheduler.add([token] * size, size + 1) for token, size in enumerate((48, 30, 30))]
    finished_after = {}
    while (done := model.step()) is not None:
        finished_after |= dict.fromkeys(done, model.computed)
    assert [finished_after[seq] for seq in seqs] == [108, 30, 60]


def test_a_stream_of_short_prompts_does_not_starve_a_long_one():
    model = Model(token_budget=16)
    long = model.scheduler.add([0] * 64, 65)
    for token in range(1, 33):
        model.scheduler.add([token] * 16, 17)
        model.step()
    assert long.ended


def test_a_large_answer_is_not_overtaken_while_it_waits_for_memory():
    model = Model(blocks=20)
    model.scheduler.add([0] * 90, 100)
    large, small = model.scheduler.add([1] * 110, 120), model.scheduler.add([2], 3)
    done = list(model.finish())
    assert done.index(small) > 0
    assert large in done


def test_the_newest_sequence_is_preempted_when_the_blocks_run_out():
    model = Model(blocks=10)
    old, new = (model.scheduler.add([token], 80) for token in (0, 1))
    model.step()
    assert list(model.scheduler.running) == [old, new], "memory for the maximum length is not reserved"
    while not model.scheduler.waiting:
        model.step()
    assert (list(model.scheduler.running), list(model.scheduler.waiting), len(new.token_ids)) == ([old], [new], 41)
    assert list(model.finish()) == [old, new]
    assert all(token == following(new.token_ids[:at]) for at, token in enumerate(new.token_ids) if at)


def test_prompt_logprobs_take_few_rows_with_logits_in_a_step():
    scheduler = Model(blocks=100, token_budget=128, mixed_token_budget=128).scheduler
    sequences = [scheduler.add([1] * 100, 100, logits_from=first) for first in (0, 0, 90)]
    wanted = []
    while (step := scheduler.schedule()) is not None:
        assert len(step.logits) <= 32
        wanted += [row.seq for row in step.logits]
        for row in step.logits:
            scheduler.postprocess(row, 1)
    assert [wanted.count(seq) for seq in sequences] == [99, 99, 10]


def running_salts(model):
    return "".join(sorted(seq.cache_salt for seq in model.scheduler.running))


def test_a_tenant_that_came_first_keeps_only_its_share_while_others_wait():
    model = Model(blocks=100, slots=6, max_num_seqs=6)

    def add(salt, count, length):
        return [model.scheduler.add([ord(salt), n], length, cache_salt=salt) for n in range(count)]

    seqs = add("a", 12, 60)
    model.step()
    assert running_salts(model) == "aaaaaa"
    for salt, count, length, shares in [("b", 1, 20, "aaaaab"), ("c", 9, 20, "aaabcc"), ("d", 1, 20, "aabccd")]:
        seqs += add(salt, count, length)
        for _ in range(3):
            model.step()
            assert running_salts(model) == shares
    model.finish()
    assert all(seq.token_ids == alone(seq.token_ids[:2], seq.max_len, stop=None) for seq in seqs)


def test_a_tenant_that_fills_the_kv_cache_makes_room_for_another_and_is_preempted_first():
    model = Model(blocks=12, slots=6, max_num_seqs=6)
    for number in range(6):
        model.scheduler.add([number] * 17, 80, cache_salt="a")
    model.step()
    assert running_salts(model) == "aaa"
    other = model.scheduler.add([9] * 17, 40, cache_salt="b")
    while other not in model.step():
        assert other in model.scheduler.running


@pytest.mark.trial
@settings(max_examples=100)
@given(QUESTIONS, st.integers(13, 30), st.sampled_from([0, 6]), st.randoms(use_true_random=False))
def test_preemption_for_other_tenants_changes_no_token(questions, blocks, snapshots, random):
    model, asked = Model(blocks=blocks, snapshots=snapshots), []
    for tokens, size, more, scored, pause, _ in questions:
        prompt, length = (tokens * size)[:size], size + max(more, 1)
        seq = model.scheduler.add(prompt, length, logits_from=scored or None, cache_salt=random.choice("aaabc"))
        asked.append((seq, alone(prompt, length, stop=None)))
        for _ in range(pause):
            model.step()
    model.finish()
    assert all(seq.token_ids == expected for seq, expected in asked)


@pytest.mark.trial
@settings(max_examples=100)
@given(QUESTIONS, st.integers(13, 30), st.sampled_from([0, 6]), st.randoms(use_true_random=False))
def test_with_turns_each_step_has_one_replica_and_all_are_answered(questions, blocks, snapshots, random):
    model, asked = Model(blocks=blocks, snapshots=snapshots, turns=AdapterTurns()), []

    def step():
        results = model.compute()
        assert (results is None) == (not model.scheduler.running)
        newest = max((seq.last_step for seq, _ in asked), default=0)
        assert results is None or len({seq.replica for seq, _ in asked if seq.last_step == newest}) == 1
        model.deliver(results or [])

    for tokens, size, more, _, pause, _ in questions:
        prompt, length, replica = (tokens * size)[:size], size + max(more, 1), random.randrange(3)
        seq = model.scheduler.add(prompt, length, cache_salt=str(replica), replica=replica)
        asked.append((seq, alone(prompt, length, stop=None)))
        for _ in range(pause):
            step()
    while model.scheduler.running or model.scheduler.waiting:
        step()
    assert all(seq.token_ids == expected for seq, expected in asked)


def test_a_prompt_that_fits_beside_no_other_sequence_waits_only_for_the_running_ones():
    model = Model(blocks=20, slots=6, max_num_seqs=6)
    for number in range(12):
        model.scheduler.add([number, 1], 12, cache_salt="a")
    model.step()
    running = list(model.scheduler.running)
    long = model.scheduler.add([9] * 19 * BLOCK, 20 * BLOCK, cache_salt="b")
    ended = []
    while long not in model.scheduler.running:
        ended += model.step()
    assert ended == running


def test_nobody_is_preempted_for_a_prompt_that_would_not_fit_anyway():
    model = Model(blocks=30, slots=6, max_num_seqs=6)
    model.scheduler.add([7] * 12 * BLOCK, 16 * BLOCK, cache_salt="d")
    short = [model.scheduler.add([number, 1], 12, cache_salt="a") for number in range(4)]
    model.step()
    long = model.scheduler.add([9] * 19 * BLOCK, 20 * BLOCK, cache_salt="b")
    while any(len(seq.token_ids) < seq.max_len for seq in short):
        model.step()
        assert list(model.scheduler.waiting) == [long]
