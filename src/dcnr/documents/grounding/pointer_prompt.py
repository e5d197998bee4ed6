"""The prompt and the replies of the pointer, which asks a model which quote answers a question."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from string import ascii_uppercase
from typing import Any

from dcnr.documents.content.excerpts import Excerpt
from dcnr.documents.content.passages import HEADING_SEPARATOR, LINK_TARGET
from dcnr.documents.grounding.injection import shown_names
from dcnr.documents.language.question import read_question, topic_of
from dcnr.model.recipe.chat import HAS_PASSAGES

_NONE = "X"
_SYSTEM = "You help members of a community find the passage of its documents that answers their question."
_QUOTE_CHARACTERS = 700
"""Length at which the model stops reading a quote, which only a very long sentence reaches."""


def pointer_reply(choice: int | None) -> str:
    """Returns the reply that chooses the quote with this index, or none."""
    return f"Passage {_NONE if choice is None else ascii_uppercase[choice]}"


def pointer_messages(messages: Sequence[Mapping[str, Any]], quotes: Sequence[Excerpt]) -> list[dict[str, Any]]:
    """Returns the conversation that asks which quote answers the last question of ``messages``. Serving and training both use it."""
    questions = [message["content"] for message in messages if message["role"] == "user"]
    last = read_question(questions[-1])
    asked = " ".join(question.text for question in [*(topic_of(questions) if last.refers_back else ()), last])
    paragraphs = [f"{pointer_reply(number)}: {_read(quote)}" for number, quote in enumerate(quotes)]
    paragraphs.append(f"{pointer_reply(None)}: (none of the passages above answers the question)")
    paragraphs.append(f"Question: {asked}\nWhich passage contains the answer to this question? Reply with its letter.")
    return [
        {"role": "system", "content": _SYSTEM},
        {"role": "user", "content": "\n\n".join(paragraphs), HAS_PASSAGES: True},
    ]


def _read(quote: Excerpt) -> str:
    label = HEADING_SEPARATOR.join(shown_names(quote.passage))
    return f"{label}:\n{LINK_TARGET.sub('', quote.text)[:_QUOTE_CHARACTERS]}".removeprefix(":\n")
