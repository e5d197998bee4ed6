"""The public data sets of ``dcnr bench documents``."""

from __future__ import annotations

import json
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from dcnr.data.documents.passages import Block, cut
from dcnr.people.documents import DocumentText, Passage


def numbered_document(number: int, passages: Iterable[Passage]) -> DocumentText:
    return DocumentText(name=str(number), title="", source_sha256="", passages=tuple(passages))


def xquad(file: Path) -> tuple[list[DocumentText], list[tuple[str, Any]]]:
    """Returns a document for each paragraph, and the questions with the names of their documents."""
    paragraphs = [one for article in json.loads(file.read_bytes())["data"] for one in article["paragraphs"]]
    documents = [numbered_document(number, cut([Block(one["context"])], "")) for number, one in enumerate(paragraphs)]
    return documents, [(str(number), asked) for number, one in enumerate(paragraphs) for asked in one["qas"]]
