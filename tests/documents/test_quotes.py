"""The quotes into which a passage is cut."""

import random

import pytest

from dcnr.documents.content.quotes import QUOTE_WORDS, quotes_of, word_count
from dcnr.documents.language.sentences import sentences

BEGINNINGS = ["", "", "\n", "- ", "  - ", "    - ", "1. ", "2. ", "Kind: boat | "]


def random_text(rng):
    def sentence():
        return "Word" + " word" * rng.randrange(25) + rng.choice(".:.")

    lines = (" ".join(sentence() for _ in range(rng.randint(1, 4))) for _ in range(rng.randint(1, 12)))
    return "\n".join(rng.choice(BEGINNINGS) + line for line in lines).strip()


@pytest.mark.parametrize("seed", range(3))
def test_quotes_are_whole_sentences_in_order_and_together_have_all(seed):
    rng = random.Random(seed)
    for text in (random_text(rng) for _ in range(40)):
        quotes = quotes_of(text)
        assert {span for quote in quotes for span in quote} == set(sentences(text))
        assert all(list(quote) == sorted(set(quote)) for quote in quotes)


def test_the_parts_of_a_long_list_repeat_its_introduction():
    text = "Read this first. Each launch carries:\n" + "\n".join(f"- bag {number} with tape" for number in range(40))
    introduction, *parts = ([text[start:end] for start, end in quote] for quote in quotes_of(text))
    assert introduction == ["Read this first.", "Each launch carries:"]
    assert {part[0] for part in parts} == {"Each launch carries:"}
    assert all(word_count(" ".join(part[1:])) <= QUOTE_WORDS for part in parts)


def test_a_script_without_spaces_is_cut_too():
    assert len(quotes_of("游泳池每天晚上九点关门。" * 40)) == 4
