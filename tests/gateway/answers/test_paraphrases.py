"""Paraphrases are the same question, and near misses are not."""

from collections import Counter
from contextlib import aclosing
from pathlib import Path

import numpy as np
import pytest

from dcnr.gateway.answers.corrections.paraphrases import Matcher, is_nearly_identical
from dcnr.gateway.answers.search.encoder import Encoder
from dcnr.gateway.answers.search.scope import EXAMPLES, Scope

QUESTIONS = Path(__file__).parent / "questions"


async def matched(name, encode=None):
    """Counts the paraphrases and the near misses of a file that are taken for their questions."""
    counts = Counter()
    for line in (QUESTIONS / name).read_text("utf-8").splitlines()[1:]:
        question, *others = line.split(" | ")
        for kind, listed in zip(("paraphrases", "near misses"), others, strict=True):
            counts[kind] += len(await Matcher(encode).same(question, listed.split("; ")))
    return counts


async def test_words_alone_find_most_paraphrases_and_no_near_miss():
    counts = await matched("tuning.txt")
    assert counts["paraphrases"] >= 80
    assert counts["near misses"] == 0


async def test_an_encoder_excuses_an_unknown_word_but_no_contrast():
    async def all_alike(texts):
        return np.ones((len(texts), 1))

    question = "When is the gate locked in June?"
    changes = [("locked", "bolted"), ("locked", "unlocked"), ("June", "July"), ("is", "isn't"), ("When", "Why")]
    others = [question.replace(*change) for change in changes]
    assert await Matcher(all_alike).same(question, others) == others[:1]
    assert await Matcher().same(question, others) == []


@pytest.mark.parametrize(
    ("asked", "stored", "is_identical"),
    [
        ("hello, WHEN is the regatta please", "When is the regatta?", True),
        ("où est la clé ?", "Où est la clé?", True),
        ("Wer muss zählen?", "Wer muss zahlen?", False),
        ("Do we row at -5 degrees?", "Do we row at 5 degrees?", False),
        ("What is the fee in €?", "What is the fee in $?", False),
        ("When is the regatta deadline?", "When is the regatta?", False),
        ("Who is the membership secretary?", "Who is the secretary?", False),
        ("What time is training?", "What day is training?", False),
        ("How much do coaches get paid?", "How much do coaches pay?", False),
        ("Who looks after the lunch?", "Who looks after the launch?", False),
        ("When does the bus leave for Bonn?", "When does the bus leave Bonn?", False),
        ("Who has locker 120345?", "Who has locker 123045?", False),
    ],
)
def test_only_case_punctuation_and_courtesies_leave_a_question_nearly_identical(asked, stored, is_identical):
    assert is_nearly_identical(asked, stored) == is_identical


@pytest.mark.parametrize("name", ["hard.txt", "near_misses.txt"])
def test_no_hard_near_miss_is_served_without_a_model(name):
    rows = [line.split(" | ") for line in (QUESTIONS / name).read_text("utf-8").splitlines()[1:]]
    assert [is_nearly_identical(question, near_miss) for question, *_, near_miss in rows] == [False] * 30


@pytest.mark.trial
@pytest.mark.parametrize("name", ["small_encoder", pytest.param("default_encoder", marks=pytest.mark.trial(long=True))])
async def test_with_an_encoder_at_most_one_of_30_near_misses_matches(request, name):
    async with aclosing(Encoder(request.getfixturevalue(name))) as encoder:
        scope = Scope(await encoder.encode(EXAMPLES))

        async def scaled(texts):
            return scope.scaled(await encoder.encode(texts))

        counts = await matched("held_out.txt", scaled)
    by_words = await matched("held_out.txt")
    print(f"with the encoder: {counts}; without: {by_words}")  # noqa: T201
    assert counts["near misses"] <= 1
    assert counts["paraphrases"] > by_words["paraphrases"] >= 20
