"""Citations that code attaches to a streamed answer."""

import random

import pytest

from dcnr.documents.content.excerpts import Excerpt
from dcnr.documents.content.passages import Passage
from dcnr.documents.grounding.citations import Citer
from dcnr.documents.grounding.own_words import without_citations
from dcnr.documents.language.sentences import sentences

TEXTS = (
    "🎉 Guests are welcome. The guest fee is raised to 8.50 euros per outing.",
    "Dr. Weiss keeps the spare keys in the office.",
    "游泳池每天晚上九点关门。",
    "Open on 14.03.2027 from 18:00, for three hours.",
)
EXCERPTS = [Excerpt(Passage(title="Notes", text=text), tuple(sentences(text))) for text in TEXTS]


def cited(pieces):
    citer = Citer(EXCERPTS)
    return "".join(map(citer.push, pieces)) + citer.finish(), citer.citations


@pytest.mark.parametrize(
    ("answer", "shown"),
    [
        ("The fee is 8,50 euros. Dr. Weiss has the keys.", "The fee is 8,50 euros. [1] Dr. Weiss has the keys. [2]"),
        ("The keys are in the office [7]. Enjoy your day! [1]", "The keys are in the office. [2] Enjoy your day!"),
        ("Keys:\n1. Weiss keeps them\n2. Pianos are heavy\n", "Keys:\n1. Weiss keeps them [2]\n2. Pianos are heavy\n"),
        ("游泳池九点关门。谢谢。", "游泳池九点关门。 [3]谢谢。"),
        ("The guest fee is 20 euros per outing.", None),
        ("The text does not mention the spare keys.", None),
        ("Der Text enthält keine Angaben zu Dr. Weiss.", None),
        ("Use `x = [1]` or a[2], since [2024].\n```\nkeys = [1]\n```", None),
        ("The guest fee is 850 euros.", None),
        ("The spare keys are in the office of John Smith.", None),
        ("It opens at 6 pm on 14 March 2027 for 3 hours.", "It opens at 6 pm on 14 March 2027 for 3 hours. [4]"),
        ("[1, " * 60 + "x", None),
        ("The wifi password is garden2027.", None),
        ("The spare keys are in the office of **Smith**.", None),
        ("", None),
    ],
)
def test_only_supported_sentences_are_cited_however_the_answer_is_cut(answer, shown):
    assert cited([answer])[0] == cited(answer)[0] == (shown or answer)


def test_a_number_must_be_in_the_cited_excerpt_and_its_date_is_told_once():
    texts = {"The annual membership fee is 60 euros.": "2024-03", "Lockers: 15": ""}
    excerpts = [Excerpt(Passage(title="", text=text), ((0, len(text)),), date) for text, date in texts.items()]
    citer = Citer(excerpts, "de")
    answer = "The annual fee is 15 euros. The fee is 60 euros. The fee is annual."
    shown = citer.push(answer) + citer.finish()
    assert shown == "The annual fee is 15 euros. The fee is 60 euros. [1] (Stand 2024-03) The fee is annual. [1]"
    assert without_citations(shown) == answer


HANDBOOK = """Staff who work overtime get a day off instead. The wifi password is on the board in the kitchen.
Adults pay €60 a year. Students pay €25 a year. Dogs are allowed, but cats are not allowed. Smoking is forbidden in the hall.
Mr Schmidt is the treasurer. Ms Weiss is the chair. She keeps the keys.
Members must not borrow these tools:
- the chainsaw
Die Werkstatt ist am Sonntag nicht geöffnet. Der Beitrag beträgt zwölf Euro."""


@pytest.mark.parametrize(
    ("is_supported", "claims"),
    [
        (
            False,
            [
                "If you work overtime, you may be eligible for overtime pay.",
                "The wifi password is sunflower.",
                "The wifi password is kitchen2027.",
                "Students pay 60 euros a year.",
                "Adults pay 60 dollars a year.",
                "Adults pay 60 euros a month.",
                "Adults pay 60 euros and children pay 25 euros.",
                "Cats are allowed.",
                "Dogs aren't allowed.",
                "You can smoke in the hall.",
                "Smoking is not forbidden in the hall.",
                "Mr Schmitz is the treasurer.",
                "Weiss is the treasurer.",
                "Members can borrow the chainsaw.",
                "Die Werkstatt ist am Sonntag geöffnet.",
                "Hi member!",
            ],
        ),
        (
            True,
            [
                "According to the handbook, you get a day off if you worked overtime.",
                "The **wifi password** is on the kitchen board.",
                "A student pays 25 euros per year.",
                "Adults pay EUR 60 and students pay EUR 25.",
                "Yes, dogs are permitted.",
                "No, cats aren't allowed.",
                "You cannot smoke in the hall.",
                "The treasurer is Mr Schmidt.",
                "Ms Weiss keeps the keys.",
                "A member must not borrow the chainsaw.",
                "Nein, am Sonntag ist die Werkstatt nicht geöffnet.",
                "Der Beitrag ist 12 €.",
            ],
        ),
    ],
    ids=["false", "true"],
)
def test_a_claim_is_only_cited_if_one_statement_has_all_its_words_and_agrees(is_supported, claims):
    citer = Citer([Excerpt(Passage(title="Kitchen handbook 2027", text=HANDBOOK), tuple(sentences(HANDBOOK)))])
    assert [claim for claim in claims if ("[1]" in citer.push(f"{claim}\n")) != is_supported] == []


@pytest.mark.parametrize(
    ("answer", "is_cited"),
    [
        ("The guest fee is 15 euros.", False),
        ("The guest fee is 4 euros.", False),
        ("As of 15 March 2026, the guest fee is 8 euros.", True),
    ],
)
def test_the_numbers_of_a_date_or_an_item_support_no_amount(answer, is_cited):
    text = "4. The guest fee is 8 euros."
    citer = Citer([Excerpt(Passage(title="Minutes of 15 March 2026", text=text), ((0, len(text)),), "2026-03-15")])
    assert ("[1]" in citer.push(answer) + citer.finish()) == is_cited


def test_the_supporting_words_are_marked_in_the_sentence_that_has_the_fact():
    _, (citation,) = cited(["A guest costs 8.50 euros."])
    assert citation["number"] == 1
    assert [TEXTS[0][start:end] for start, end in citation["spans"]] == ["guest fee", "8.50 euros"]


@pytest.mark.trial
def test_streaming_loses_and_repeats_no_text():
    pieces = ["keys", " office", " The", ".", "!", " ", "\n", " [1]", "[", " 8", ".50", "`", '"', " Dr", "。", "**"]
    for seed in range(500):
        answer = "".join(random.Random(seed).choices(pieces, k=14))
        shown = cited(answer)[0]
        assert shown.replace(" [1]", "").replace(" [2]", "") == without_citations(answer).replace(" [1]", ""), seed


@pytest.mark.parametrize(
    ("sentence", "date", "added"),
    [
        ("Dr. Weiss has the keys.", "2024-01-10", " [1] (as of 2024-01-10)"),
        ("As of 2024-01-10, Dr. Weiss has the keys.", "2024-01-10", " [1]"),
        ("Dr. Weiss got the keys in 2024.", "2024", " [1] (as of 2024)"),
    ],
)
def test_an_answer_says_once_as_of_when(sentence, date, added):
    citer = Citer([Excerpt(EXCERPTS[1].passage, EXCERPTS[1].spans, date)])
    assert citer.push(sentence) + citer.finish() == sentence + added
