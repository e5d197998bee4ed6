"""The scheduler with a pretended model, whose next token follows from the whole text, and with caches that know what they hold."""

import hashlib

from hypothesis import given, settings
from hypothesis import strategies as st

from dcnr.inference.scheduler import Scheduler

BLOCK = 8
STOP = 4


def following(text):
    return hashlib.sha256(bytes(text)).digest()[0] % 5


def alone(prompt, length):
    text = [*prompt]
    while len(text) < length:
        text.append(following(text))
        if text[-1] == STOP:
            break
    return text


class Model:
    def __init__(self, blocks=40, slots=6, at_once=3, rows=24, rows_beside=6):
        self.blocks = blocks
        self.scheduler = Scheduler(
            slots=range(slots), blocks=blocks, block=BLOCK, at_once=at_once, rows=rows, rows_beside=rows_beside
        )
        self.caches = [[] for _ in range(slots)]
        self.computed = 0

    def step(self):
        """What is complete, and why; ``None`` = there was nothing to do."""
        step = self.scheduler.next()
        if step is None:
            return None
        for slot in step.frees:
            self.caches[slot] = []
        for source, target, length in step.copies:
            assert length <= len(self.caches[source])
            self.caches[target] = self.caches[source][:length]
        for slot, position, token in step.rows:
            assert position <= len(self.caches[slot]), "a position was left out"
            self.caches[slot] = [*self.caches[slot][:position], token]
        assert sum(-(-(len(cache) + len(cache) // 8) // BLOCK) for cache in self.caches) <= self.blocks
        self.computed += len(step.rows)
        drawn = []
        for row, answer, position in step.wanted:
            slot, place, token = step.rows[row]
            assert (place, token) == (position, answer.text[position])
            if position + 1 == len(answer.text):
                assert self.caches[slot] == answer.text
                drawn.append(following(self.caches[slot]))
        return self.scheduler.done(step, drawn)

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


@settings(max_examples=60)
@given(QUESTIONS, st.integers(17, 60))
def test_every_answer_is_that_of_the_model_alone(questions, blocks):
    model = Model(blocks=blocks)
    asked, finished = [], {}
    for tokens, size, more, scored, pause, cancelled in questions:
        prompt = (tokens * size)[:size]
        if more == 0 and (not scored or size == 1):
            continue
        answer = model.scheduler.ask(prompt, size + more, {STOP}, scored=scored)
        asked.append((answer, alone(prompt, size + more)))
        for _ in range(pause):
            finished |= model.step() or {}
        if cancelled and answer not in finished:
            model.scheduler.cancel(answer)
            asked.pop()
    finished |= model.finish()
    assert finished.keys() == {answer for answer, _ in asked}
    for answer, expected in asked:
        assert answer.text == expected
        assert finished[answer] == (
            "stop" if expected[-1] == STOP and len(answer.text) > answer.cached else "length"
        ) or (expected[-1] == STOP and len(expected) == answer.length)
    assert (model.scheduler.running, model.scheduler.waiting) == (0, 0)


def test_a_conversation_goes_on_from_its_cache():
    model = Model()
    first = model.scheduler.ask([1] * 30, 40)
    model.finish()
    before = model.computed
    second = model.scheduler.ask([*first.text, 2, 3], 44)
    model.finish()
    # The last token of an answer was never read.
    assert second.cached == 39
    assert model.computed - before == 4


def test_the_cache_that_was_used_longest_ago_is_given_up_first():
    model = Model(slots=3)

    def cached(token):
        answer = model.scheduler.ask([token] * 20, 21)
        model.finish()
        return answer.cached

    assert [cached(token) for token in (1, 2, 3, 1)] == [0, 0, 0, 19]
    assert [cached(token) for token in (0, 1, 3, 2)] == [0, 19, 19, 0]


def test_equal_prompts_are_read_once():
    model = Model(blocks=60)
    answers = [model.scheduler.ask([1, 2, 3] * 16, 49) for _ in range(3)]
    model.finish()
    assert model.computed <= 48 + 2
    assert {tuple(answer.text) for answer in answers} == {tuple(alone([1, 2, 3] * 16, 49))}


def test_nobody_waits_for_a_long_prompt():
    model = Model(rows=16, rows_beside=4)
    writing = model.scheduler.ask([0], 30)
    model.step()
    long, short = model.scheduler.ask([1] * 100, 101), model.scheduler.ask([2] * 3, 4)
    done = {}
    while short not in done:
        before = len(writing.text)
        done |= model.step()
        assert len(writing.text) == before + 1
    assert long not in done
    assert model.finish().keys() == {writing, long}


def test_a_large_answer_is_not_overtaken_while_it_waits_for_memory():
    model = Model(blocks=20)
    model.scheduler.ask([0], 100)
    large, small = model.scheduler.ask([1], 120), model.scheduler.ask([2], 3)
    done = list(model.finish())
    assert done.index(small) > 0
    assert large in done
