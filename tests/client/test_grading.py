"""Quotes are right if a reader finds the answer soon, and not in an earlier version. All cases are model-written."""

import pytest

from dcnr.client.evaluation.grading import GatewayAnswer

FEE, RAISED, FORMER = "What do pupils pay?", "Pupils pay 55 euros.", "Pupils pay 40 euros."
FILLER = "Boats are washed after use. " * 15
"""75 words."""


def quoted(*texts, answer_type="documents"):
    quotes = [
        {"text": text.removeprefix("earlier:"), "relation": "earlier" if text.startswith("earlier:") else ""}
        for text in texts
    ]
    return GatewayAnswer(
        answer="From the documents:\n\n— [Minutes 55 (2055-05-05)](#55)",
        answer_type=answer_type,
        documents=["55.md"],
        first_token_s=0,
        total_s=0,
        generated=False,
        quotes=quotes,
    )


@pytest.mark.parametrize(
    ("texts", "result"),
    [
        ([FILLER + RAISED], "right"),
        ([f"[…] {FILLER}", RAISED], "right"),
        ([f"{FILLER}So are oars. {RAISED}"], "related"),
        ([f"{FILLER}So are oars.", RAISED], "related"),
        ([f"earlier:{FILLER}So are oars.", RAISED], "related"),
        (["船" * 160 + "55 euros"], "related"),
        ([f"{FILLER * 3}**{RAISED}**"], "right"),
        ([rf"{FILLER * 3}\*\*{RAISED}\*\*"], "related"),
        (["See the fees (https://club.example/55)."], "related"),
        (["Pupils pay nothing.", f"earlier:{RAISED}"], "related"),
        ([RAISED, f"earlier:{FORMER}"], "right"),
        ([RAISED, FORMER], "wrong"),
        (["The fee rises from 40 to 55 euros."], "right"),
        ([f"{RAISED} **{FORMER}**"], "wrong"),
    ],
)
def test_a_quote_wins_by_neither_length_nor_label_nor_an_earlier_version(texts, result):
    assert quoted(*texts).grade_by(lambda text: "55" in text, lambda text: "40" in text) == result


def test_a_list_is_read_to_its_end():
    answer = quoted(f"- {FILLER}\n- {FILLER}\n- a towel")
    assert answer.grade("List everything that I must bring.", ["towel"]) == "right"
    assert answer.grade("What dries me?", ["towel"]) == "related"


def test_an_unsure_answer_with_the_right_quote_is_right():
    sure, unsure = quoted(RAISED), quoted(RAISED, answer_type="declined")
    assert [unsure.grade(FEE, expected) for expected in (["55"], ["60"], [])] == ["right", "declined", "right"]
    assert [sure.grade(FEE, expected) for expected in (["55"], ["60"], [])] == ["right", "related", "related"]
    assert (sure.unsure, unsure.unsure) == (False, True)


def test_a_negation_is_found_in_any_sentence():
    quote = quoted("Cats are welcome. Dogs are not allowed.")
    assert [quote.grade("Are dogs allowed?", [expected]) for expected in ("No", "Yes.")] == ["right", "related"]
    assert quoted("Dogs are allowed. They pay 5 euros.").grade("Are dogs allowed?", ["Yes, for 5 euros"]) == "right"
