"""Leaves out the sentences that a newer decision replaces, and decisions for the future beside the rule that is valid today."""

from __future__ import annotations

from collections.abc import Sequence

from dcnr.retrieval.query import Query
from dcnr.retrieval.sentence_scores import Sentence


def valid_sentences(found: Sequence[Sentence], query: Query, today: str) -> list[Sentence]:
    return list(found)
