"""What a model reads of a conversation."""

from __future__ import annotations

import asyncio
import io
from contextlib import aclosing

import pytest

from dcnr.base.platform.loop_thread import LoopThread
from dcnr.cli.conversation import ChatSettings, Conversation
from dcnr.cli.show.conversing import Terminal
from dcnr.community.membership.names import Names
from dcnr.errors import UsageError
from tests.gateway.dashboard.crowd import Crowd
from tests.gateway.serving import Model, Network


def conversation(model: Model, **wishes) -> Conversation:
    return Conversation(Network(model), "current", ChatSettings(**({"max_tokens": 20} | wishes)))


async def ask(talk: Conversation, question: str) -> str:
    return "".join([part.text async for part in talk.ask(question)])


def read(model: Model) -> list[str]:
    """The prompts so far."""
    return [model.tokenizer.decode(asked["prompt"]) for asked in model.asked]


async def test_the_model_reads_what_was_said_before():
    model = Model()
    talk = conversation(model, system="Be brief.")
    assert await ask(talk, "Who is there?") == await ask(talk, "And then?") == "Hello, world!"
    first = "system: Be brief.\nuser: Who is there?\n"
    assert read(model) == [first, f"{first}assistant: Hello, world!\nuser: And then?\n"]


@pytest.mark.parametrize("think", [False, True])
def test_reasoning_is_neither_printed_nor_remembered_as_the_answer(think, monkeypatch, capsys):
    model, loop = Model(says="<think>Let me see.</think>\n\nYes", chat_template="<think>"), LoopThread()
    monkeypatch.setattr("sys.stdin", io.StringIO("One?\nTwo?\n"))
    try:
        Terminal(loop, conversation(model, max_tokens=50, think=think), Names()).talk()
    finally:
        loop.stop()
    printed = capsys.readouterr()
    assert (printed.out, printed.err.count("Let me see.\n")) == ("Yes\nYes\n", 2 * think)
    assert "of reasoning" in printed.err
    assert read(model)[1] == "user: One?\nassistant: Yes\nuser: Two?\n"


def test_the_terminal_names_the_machine_of_an_untrusted_response(monkeypatch, capsys):
    (node,) = asyncio.run(Crowd(pnodes=1).nodes())
    model, loop = Model(untrusted_peer=node.descriptor.peer), LoopThread()
    monkeypatch.setattr("sys.stdin", io.StringIO("One?\n"))
    try:
        Terminal(loop, conversation(model), Names([node])).talk()
    finally:
        loop.stop()
    assert "written by machine-0" in capsys.readouterr().err


async def test_a_stopped_answer_is_remembered_as_far_as_it_came():
    model = Model(go_on=asyncio.Event(), piece_tokens=5)
    talk = conversation(model)
    async with aclosing(talk.ask("Who is there?")) as parts:
        assert (await anext(parts)).text == "Hello"
    await model.computes(0)
    model.go_on.set()
    await ask(talk, "Go on.")
    assert read(model)[1] == "user: Who is there?\nassistant: Hello\nuser: Go on.\n"


async def test_a_question_without_an_answer_is_not_repeated():
    model = Model(says="", fails=UsageError("no"))
    talk = conversation(model)
    with pytest.raises(UsageError):
        await ask(talk, "Who is there?")
    model.fails = None
    await ask(talk, "And now?")
    assert read(model)[1] == "user: And now?\n"


async def test_a_long_conversation_forgets_its_beginning():
    model = Model()  # It reads 256 tokens, each a byte.
    talk = conversation(model, system="Be brief.")
    for number in range(12):
        await ask(talk, f"Question {number}?")
    prompts = read(model)
    assert talk.forgotten > 0
    assert all(prompt.startswith("system: Be brief.\n") for prompt in prompts)
    assert "Question 0?" in prompts[3]
    assert "Question 0?" not in prompts[-1]
    assert "Question 10?" in prompts[-1]
    assert all(len(prompt) + asked["max_tokens"] <= 256 for prompt, asked in zip(prompts, model.asked, strict=True))
    with pytest.raises(UsageError, match="the message is too long"):
        await ask(talk, "x" * 256)


async def test_the_models_own_settings_can_be_replaced():
    model = Model(generation={"temperature": 0.6, "top_k": 20, "top_p": 0.95, "min_p": "odd"})
    await ask(conversation(model, sampling={"top_k": 5}), "Who is there?")
    model.generation = {}
    await ask(conversation(model), "Who is there?")
    own, plain = (asked["sampling"] for asked in model.asked)
    assert (own.temperature, own.top_k, own.top_p, own.min_p) == (0.6, 5, 0.95, 0.0)
    assert (plain.temperature, plain.top_k, plain.top_p) == (0.8, 0, 1.0)
