"""The club's documents, and what its members ask and write."""

from itertools import cycle, islice

from tokenizers import Tokenizer

from dcnr.compute.llm.chat_data import read_chat_data
from dcnr.documents.grounding.prompt import Setting, with_setting
from dcnr.gateway.answers.prompts import current_date
from dcnr.model.recipe.chat import HELD_OUT_FROM
from tests.chats import talk

DOCUMENTS = {
    "rules.md": """# Club rules

## Meetings

The club meets on Tuesdays at 7 in the old mill. The door opens half an hour earlier, so that the boards can be set up.
The club does not meet on public holidays, or in the first three weeks of August. Guests may come to three meetings before they join.
Whoever leaves a meeting last turns off the heating, and puts the key into the caretaker's letter box.

## Fees

The fee is 60 euros a year. Children and students pay half of that fee, and a third member of one family pays nothing.
The treasurer collects the fee in February. Members who join after June pay half the fee for that year.
The fee includes the entry to all tournaments of the club.
""",
    "season.md": """# The season

## Tournament

The Heron Cup is on the first Saturday in May. The cup has seven rounds, with fifteen minutes for each player.
Entries for the Heron Cup close a week before it, and there is room for forty players. Last year's winner presents the cup.

## Lessons

Tomas teaches the beginners. His lessons begin an hour before the club meets, in the small room upstairs.
Beginners need no board of their own. After ten lessons, beginners play their first tournament.
""",
}
FURTHER_DOCUMENTS = {
    "groups.md": """# Groups

## Juniors

The juniors of the club meet in the school library, and a parent must bring children under ten. Their trainer sets a puzzle each week, and
whoever solves five in a row may choose a book. When the club meets for its summer party, the juniors play against their parents.

## Teams

Both teams of the club meet an hour before a league match, to agree on the order of the boards. For an away match, they meet at the
station. The captain pays the tickets, and the treasurer returns the money from the fees. Whoever cannot play tells the captain three days before.

## Seniors

The seniors of the club meet over coffee, whenever at least four of them have signed the list at the door. They play without clocks, and
pay no extra fee. Many of them help at the Heron Cup, and some sit with the beginners during their first tournament.
""",
    "committee.md": """# The committee

## Its meetings

The committee of the club meets four times a year, when the chair calls it. It decides on purchases of up to 300 euros, and may waive the
fee of a member in need. Its minutes hang on the notice board for a month.

## The general meeting

All members of the club meet once a year to elect the committee, and to set the fee. The invitation goes out three weeks before, and says
when and where they meet. A motion must reach the chair a week before the meeting.

## Duties

- The chair represents the club, and opens the Heron Cup.
- The treasurer collects the fees, and pays the rent of the mill.
- The secretary keeps the list of members, and says when the club meets elsewhere.
- The youth officer looks after the juniors, and finds helpers for the beginners' lessons.
""",
}
"""Documents of the real week, of which many passages fit ``BROAD_QUESTION``."""
INSTRUCTIONS = "Be brief."
"""The charter's instructions, which the tutorial sets."""
QUESTION = "When does the club meet?"
QUOTE = "The club meets on Tuesdays at 7 in the old mill"
"""The documents' words that answer ``QUESTION``."""
REQUEST = "Write a motto."
"""A general request, which only a model can answer."""
BROAD_QUESTION = "Who sets the fee?"
"""The member's question in the real week, whose prompt has several excerpts."""
CORRECTIONS = {
    1: {
        "How much is the fee?": "It is 60 euros a year, and half of that for children and students.",
        "Where do the groups of the club meet?": "The juniors meet in the school library.",
    },
    2: {"Who teaches the beginners?": "Tomas does, in the small room upstairs."},
}
"""For each week, the better answers by question."""
ANSWERING = {"How much is the fee?": "The fee is 60 euros"}
"""For the corrections that teach the pointer, words of the passage that their author chooses."""
BALLOT_QUESTIONS = (QUESTION, *CORRECTIONS[1], *CORRECTIONS[2])
_PLAYERS = ("Ana", "Ben", "Cem", "Dora", "Emil", "Farah", "Tomas")
_ATTEMPTS = 5


def first_sentences(document):
    """Shortens a document for a tiny model, whose tokens are bytes."""
    return "\n\n".join(paragraph.partition(". ")[0] for paragraph in document.split("\n\n"))


def long_example(model, tokens):
    """Returns a question with a pasted report, and its answer, which have exactly so many tokens in the club's dataset for this model.

    The answer is short, because a long one would outweigh the corrections, and teach the model not to stop.
    """
    answer = "Ana won the first round, after 21 moves."
    winners = enumerate(islice(cycle(_PLAYERS), tokens), 1)
    report = " ".join(f"In round {number}, {name} won after {20 + number % 17} moves." for number, name in winners)
    offsets = Tokenizer.from_str(model.tokenizer.decode()).encode(report).offsets
    kept = tokens // 2
    for _ in range(_ATTEMPTS):
        question = f"Who won the first round? {report[: offsets[kept][0]]}!"
        messages = with_setting(talk(question, answer), Setting("Chess club", current_date(), INSTRUCTIONS))
        data = read_chat_data([{"messages": messages}], model, {}, 2 * tokens, 0, lambda *_: None)
        if data.manifest.chat_length == tokens:
            return question, answer
        kept += tokens - data.manifest.chat_length
    raise AssertionError(f"no beginning of the report gives an example of {tokens} tokens")


def short_examples():
    """Returns the questions and answers with which the second week has enough examples for a validation split."""
    count = HELD_OUT_FROM - 1 - sum(map(len, CORRECTIONS.values()))
    winners = enumerate(islice(cycle(_PLAYERS), count), 2010)
    return [(f"Who won the Heron Cup in {year}?", f"{name} won it in {year}.") for year, name in winners]
