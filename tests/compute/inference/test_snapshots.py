"""Prefix caching for a pretended model with state per sequence: which tokens are computed, and that the outputs stay the same."""

import itertools
import random
import re

import pytest
from jinja2.sandbox import ImmutableSandboxedEnvironment

from tests.compute.inference.test_scheduler import BLOCK, Model, alone
from tests.family_templates import QWEN3_5

TEMPLATE = ImmutableSandboxedEnvironment().from_string(QWEN3_5)
TAIL = 16
"""The last tokens of a prompt, which lie after its snapshot."""
NOT_COPIED = 16
"""Fewer tokens than these are computed again rather than copied from another slot."""
LEAST = {"slots": 2, "max_num_seqs": 2, "snapshots": 3}
"""The slots of a PNode with the least memory."""


def stateful(blocks=1000, slots=6, max_num_seqs=6, snapshots=9):
    return Model(blocks, slots, max_num_seqs, token_budget=128, mixed_token_budget=32, snapshots=snapshots)


class Chat:
    """A conversation through a template of Qwen3.5's form. Its tokens are markers, words and runs of newlines."""

    def __init__(self, model, seed=0, system="", thinking=True, salt=""):
        self.model, self.random, self.thinking, self.salt = model, random.Random(seed), thinking, salt
        self.messages = [{"role": "system", "content": system}] if system else []

    def words(self, count):
        return " ".join(str(self.random.randrange(200)) for _ in range(count))

    def prompt(self):
        text = TEMPLATE.render(messages=self.messages, add_generation_prompt=True, enable_thinking=self.thinking)
        others = "<|im_start|> <|im_end|> <think> </think> <tool_response> </tool_response> system user assistant"
        ids = {piece: 200 + number for number, piece in enumerate([*others.split(), "\n", "\n\n"])}
        return [ids.get(piece) or int(piece) for piece in re.findall(r"<[^>]+>|\w+|\n+", text)]

    def ask(self, n=1, generated=100):
        """Returns the number of prompt tokens that ``n`` answers to the messages have computed together."""
        prompt, before = self.prompt(), self.model.computed
        for _ in range(n):
            self.model.scheduler.add(prompt, len(prompt) + generated, cache_salt=self.salt)
        self.model.finish()
        return self.model.computed - before - n * (generated - 1)

    def turn(self, role="user", question=40):
        """Adds the answer to the last message, 40 words after reasoning, and another message. Returns the computed prompt tokens."""
        if self.messages and self.messages[-1]["role"] != "system":
            reasoning = self.words(60 * self.thinking)
            self.messages.append({"role": "assistant", "content": self.words(40), "reasoning_content": reasoning})
        self.messages.append({"role": role, "content": self.words(question)})
        return self.ask()


TURN = 2 * 45
"""The tokens that an answer and a question add, each with five of the template."""


def held_blocks(model):
    return sum(-(-len(cache) // BLOCK) for cache in model.caches)


@pytest.mark.parametrize(("thinking", "first"), [(True, 50), (False, 52)])
@pytest.mark.parametrize("slots", [LEAST, {}])
def test_the_tenth_turn_computes_as_much_as_the_second_and_the_history_is_held_once(thinking, first, slots):
    chat = Chat(stateful(**slots), thinking=thinking)
    assert [chat.turn() for _ in range(10)] == [first] + [TURN + TAIL] * 9
    assert held_blocks(chat.model) == -(-(len(chat.prompt()) + 99) // BLOCK)


@pytest.mark.parametrize("slots", [LEAST, {}])
def test_regenerating_computes_the_end_of_the_prompt_and_editing_the_last_turn(slots):
    chat = Chat(stateful(**slots))
    for _ in range(5):
        chat.turn()
    assert [chat.ask(), chat.ask(n=2), chat.ask()] == [TAIL, 2 * TAIL, TAIL]
    chat.messages[-1]["content"] = chat.words(40)
    assert [chat.ask(), chat.turn()] == [TURN + TAIL] * 2


def test_several_answers_to_a_new_prompt_compute_it_once():
    chat = Chat(stateful())
    chat.messages = [{"role": "user", "content": chat.words(500)}]
    assert chat.ask(n=4) < len(chat.prompt()) + 3 * (TAIL + NOT_COPIED)


@pytest.mark.parametrize("slots", [LEAST, {}])
def test_as_many_conversations_as_may_run_can_take_turns(slots):
    model = stateful(**slots)
    chats = [Chat(model, seed) for seed in range(slots.get("slots", 6))]
    assert [[chat.turn() for chat in chats] for _ in range(4)][1:] == [[TURN + TAIL] * len(chats)] * 3


@pytest.mark.parametrize("slots", [LEAST, {}])
def test_conversations_share_a_long_system_prompt_but_not_across_salts(slots):
    model = stateful(**slots)
    system, computed = Chat(model, -1).words(600), []
    for seed in range(2, 10):
        chat = Chat(model, seed, system)
        computed.append(chat.turn())
        assert chat.turn() == TURN + TAIL
    # The second conversation shows where the system prompt ends. The question's header belongs to the common prefix.
    assert computed == [655, 256 + TAIL, *[47] * 6]
    assert Chat(model, 0, system, salt="another person, or adapter").turn() == 655


def test_conversations_that_begin_at_the_same_time_compute_their_system_prompt_once():
    model = stateful()
    for token in range(1, 7):
        model.scheduler.add([0] * 600 + [token] * 50, 651)
    model.finish()
    assert model.computed < 600 + 6 * 50 + 5 * NOT_COPIED


@pytest.mark.parametrize("thinking", [True, False])
def test_the_question_after_tool_calls_continues_from_the_question_before_them(thinking):
    chat = Chat(stateful(**LEAST), thinking=thinking)
    for _ in range(5):
        chat.turn()
    before = len(chat.prompt())
    # The reasoning stays between the calls, and is removed from all of them with the next question.
    assert len({chat.turn("tool") for _ in range(12)}) == 1
    assert chat.turn() == len(chat.prompt()) - before + TAIL


def test_a_response_that_has_failed_over_leaves_the_snapshot_for_the_next_turn():
    chat = Chat(stateful())
    chat.messages = [{"role": "user", "content": chat.words(100)}]
    chat.model.scheduler.add([*chat.prompt(), *[7] * 70], 300, given=70)
    chat.model.finish()
    assert chat.turn() == TURN + TAIL


def test_prompt_logprobs_neither_use_nor_displace_snapshots():
    chat = Chat(stateful(**LEAST))
    chat.turn(question=300)
    model, before = chat.model, (dict(chat.model.block_manager.snapshots.slots), chat.model.computed)
    model.scheduler.add([*chat.prompt(), *[7] * 90], 400, logits_from=0)
    model.finish()
    assert (model.block_manager.snapshots.slots, model.computed - 399) == before


@pytest.mark.trial
def test_every_output_is_that_without_any_caching_whatever_is_evicted_preempted_or_aborted():
    cached = preempted = 0
    for seed in range(150):
        draw = random.Random(seed)
        slots = draw.randint(1, 4)
        model = stateful(draw.choice((33, 40, 90)), slots, slots, slots + draw.randint(0, 2))
        scheduler, texts, expected = model.scheduler, [[]], {}
        for _ in range(20):
            text = draw.choice(texts[-4:])[:190]
            prompt = text[: max(0, len(text) - draw.choice((0, 0, 3, 20, 70)))]
            prompt = prompt + draw.choices(range(4), k=draw.choice((0, 1, 10, 40))) or [0]
            length, salt = len(prompt) + draw.randint(1, 30), draw.choice("aaab")
            more = {"logits_from": draw.choice((*[None] * 7, 0)), "given": draw.choice((0, 0, len(prompt) // 3))}
            seq = scheduler.add(prompt, length, cache_salt=salt, **more)
            expected[seq] = alone(prompt, length, stop=None)
            texts += [prompt, expected[seq]]
            for _ in range(draw.choice((0, 1, 3, 30))):
                running = set(scheduler.running)
                model.step()
                preempted += len(running.intersection(scheduler.waiting))
            if draw.random() < 0.15:
                scheduler.abort(aborted := draw.choice([*itertools.islice(reversed(expected), 3)]))
                del expected[aborted]
        model.finish()
        assert [seq.token_ids for seq in expected] == list(expected.values()), seed
        cached += sum(seq.num_cached_tokens > 0 for seq in expected)
    assert cached > 200
    assert preempted > 10
