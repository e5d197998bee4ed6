"""Normalizes a conversation before a chat template reads it. Serving and fine-tuning both do so, so that their prompts are equal."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import takewhile
from typing import Any


def joined_system_messages(messages: Sequence[Mapping[str, Any]]) -> list[dict[str, Any]]:
    """Returns the messages with the leading system and developer messages as one system message, with blank lines between their texts.

    Most templates have room for one: they refuse a second, or drop one silently. Each ``content`` must be a string.
    """
    leading = list(takewhile(lambda message: message["role"] in ("system", "developer"), messages))
    content = "\n\n".join(message["content"] for message in leading if message["content"])
    joined = [{**first, "role": "system", "content": content} for first in leading[:1]]
    return [*joined, *map(dict, messages[len(leading) :])]
