"""The text of answers: stop texts, and characters of several tokens."""

from contextlib import aclosing
from functools import reduce

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dcnr.compute.completions.request import CompletionParams
from dcnr.compute.completions.text_stream import TextChunk, complete
from dcnr.compute.inference.chat.output import OutputFormat
from dcnr.compute.inference.chat.tools import CALL_FORMATS
from dcnr.compute.inference.detokenizer import StopStrings
from dcnr.model.requests import Sampling
from tests.gateway.scripted import call
from tests.gateway.serving import BEGIN, END, Model

TEXTS = st.text("ab", min_size=1, max_size=4)


async def parts(model: Model, *stop: str, max_tokens: int = 100, **more):
    question = CompletionParams(prompt=(97,), max_tokens=max_tokens, sampling=Sampling(), seed=None, stop=stop, **more)
    async with aclosing(complete(model, question)) as found:
        return [part async for part in found]


@given(st.lists(TEXTS, max_size=10), st.lists(TEXTS, max_size=3))
def test_nothing_of_a_stop_text_is_sent_and_nothing_else_is_held_back(pieces, stops):
    texts = StopStrings(stops)
    sent, whole = "", ""
    for piece in pieces:
        whole += piece
        more, ends = texts.push(piece)
        sent += more
        found = [at for stop in stops if (at := whole.find(stop)) >= 0]
        assert ends == bool(found)
        if ends:
            assert sent == whole[: min(found)]
            return
        # What is held back could still become a stop text, and no longer end could.
        held = whole[len(sent) :]
        assert held == texts.held
        assert not held or any(stop.startswith(held) for stop in stops)
        assert not any(stop.startswith(whole[at:]) for at in range(len(sent)) for stop in stops)


@pytest.mark.parametrize("piece_tokens", [1, 2, 5, 100])
async def test_a_text_does_not_depend_on_how_its_tokens_arrive(piece_tokens):
    found = await parts(Model(says="xxabcd and more", piece_tokens=piece_tokens), "bc", "abcde")
    assert "".join(part.text for part in found) == "xxa"
    assert found[-1].finish == "stop"
    assert sum(part.tokens for part in found) == 5


async def test_what_was_held_back_is_sent_at_the_end():
    found = await parts(Model(says="so far <"), "<end>")
    assert "".join(part.text for part in found) == "so far <"


async def test_a_character_is_sent_whole_or_not_at_all():
    euro = "€".encode()
    found = await parts(Model(says=b"a" + euro + euro[:2]), max_tokens=6)
    assert [part.text for part in found] == ["a", "", "", "€", "", "\ufffd"]
    assert found[-1].finish == "length"


async def test_special_tokens_are_no_text():
    model = Model(says="ab")
    model.ends, model.end = (256,), 256
    assert "".join(part.text for part in await parts(model)) == "ab"


async def test_a_stop_text_ends_the_work():
    model = Model(says="ab" * 1000)
    await parts(model, "ba")
    assert model.open == 0


@pytest.mark.parametrize(
    ("stop", "more", "expected"),
    [
        (BEGIN, {}, "a"),
        (BEGIN, {"include_stop": True}, f"a{BEGIN}"),
        (BEGIN, {"min_tokens": 2}, "ab"),
        (BEGIN, {"skip_special": False}, "a"),
        (f"{BEGIN}c", {}, "ab"),
        (f"b{BEGIN}", {}, "a"),
        (f"c{END}", {}, "ab"),
        (f"c{END}d", {}, "abc"),
        (f"{BEGIN}x", {"include_stop": True}, "abc"),
        ("begin", {}, "abc"),
    ],
)
async def test_a_stop_text_matches_the_special_tokens_that_it_names(stop, more, expected):
    found = await parts(Model(says=[97, Model.begin, 98, Model.begin, 99]), stop, **more)
    assert "".join(part.text for part in found) == expected


async def test_a_stop_text_also_matches_a_special_token_that_is_spelled_out():
    assert "".join(part.text for part in await parts(Model(says=f"a{BEGIN}b"), BEGIN)) == "a"


@pytest.mark.parametrize(
    ("answer", "stop", "expected"),
    [
        ("One.\n\nTwo.", "\n\n", ("So.\n\nYes.", "One.", 0)),
        ("One. Two.", ".", ("So.\n\nYes.", "One", 0)),
        (call("f", "{}"), "\n", ("So.\n\nYes.", "", 1)),
        (call("f", "{}") * 2, "</tool_call>", ("So.\n\nYes.", "", 1)),
        ("One.", "</think>", ("So.\n\nYes.\n", "", 0)),
    ],
)
async def test_a_stop_text_ends_only_content_unless_it_names_a_marker(answer, stop, expected):
    output = OutputFormat(reasoning=("<think>", "</think>"), calls=CALL_FORMATS[0], tools={"f": {}})
    model = Model(says=f"<think>\nSo.\n\nYes.\n</think>\n\n{answer}")
    whole = reduce(TextChunk.merged, await parts(model, stop, max_tokens=200, output=output))
    assert (whole.reasoning, whole.text, len(whole.calls), whole.finish) == (*expected, "stop")


@pytest.mark.parametrize(
    ("calls", "said", "expected"),
    [
        (CALL_FORMATS[0], call("clock", '{"a": "} \\" Observation:"}'), ("", 1)),
        (CALL_FORMATS[-1], '{"a": 1}', ('{"a": 1}\n', 0)),
    ],
    ids=["call", "like a call"],
)
async def test_a_stop_text_after_a_call_ends_the_work(calls, said, expected):
    model, output = Model(says=f"{said}\nObservation:{' x' * 50}"), OutputFormat(calls=calls, tools={"clock": {}})
    whole = reduce(TextChunk.merged, await parts(model, "Observation:", max_tokens=250, output=output))
    assert (whole.text, len(whole.calls), whole.tokens) == (*expected, len(f"{said}\nObservation:"))
