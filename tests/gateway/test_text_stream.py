"""The text of answers: stop texts, and characters of several tokens."""

from contextlib import aclosing

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dcnr.gateway.text_stream import CompletionParams, complete
from dcnr.inference.detokenizer import StopStrings
from dcnr.protocol.inference import Sampling
from tests.gateway.serving import Model

TEXTS = st.text("ab", min_size=1, max_size=4)


async def parts(model: Model, *stop: str, max_tokens: int = 100):
    question = CompletionParams(prompt=(97,), max_tokens=max_tokens, sampling=Sampling(), seed=None, stop=stop)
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
