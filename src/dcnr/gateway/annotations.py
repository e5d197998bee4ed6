"""Describes an answer's citations and sources in the formats that other front ends read."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from dcnr.gateway.generation import Gateway, GenerationRequest

URL_CITATION = "url_citation"
_CODE_OR_CITATION = re.compile(r"```.*?(?:```|\Z)|`[^`\n]*`|\[(?P<numbers>\d\d?(?:, ?\d\d?)*)\](?!\()", re.DOTALL)
"""Matches Markdown code too, so that brackets inside it are skipped. Brackets before a parenthesis are a link."""


def url_citations(gateway: Gateway, generation: GenerationRequest, text: str) -> list[dict[str, Any]]:
    """The members of an annotation for each source that a citation in ``text`` names. Indexes count code points."""
    if not (generation.outcome and generation.outcome.has_citations):
        return []
    citations = []
    for match in _CODE_OR_CITATION.finditer(text):
        sources = generation.about_prompt["sources"]
        for number in map(int, re.findall(r"\d+", match["numbers"] or "")):
            if 1 <= number <= len(sources):
                source = sources[number - 1]
                link = {"title": _link_title(source), "url": gateway.passage_url(source["id"])}
                citations.append({"start_index": match.start(), "end_index": match.end(), **link})
    return citations


def open_webui_event(gateway: Gateway, generation: GenerationRequest) -> dict[str, Any]:
    """The member of a stream's first event that gives Open WebUI all sources; empty if there are none.

    Open WebUI takes "[2]" for the second source that it has received, so the annotations of the cited ones would be misnumbered. Once it
    has sources, it also ignores the member ``sources``, for which it expects another shape.
    """
    sources = generation.about_prompt.get("sources")
    if not sources:
        return {}
    # Without "external", it shows the URL in place of the name.
    metadata = [
        {"source": gateway.passage_url(source["id"]), "name": _link_title(source), "external": True}
        for source in sources
    ]
    excerpts = [source["excerpt"] for source in sources]
    return {"event": {"type": "source", "data": {"source": {}, "document": excerpts, "metadata": metadata}}}


def _link_title(source: Mapping[str, Any]) -> str:
    """The title of a source's document, or else its file name, with the passage's heading."""
    title: str = source["title"] or source["name"]
    return title if source["heading"] in ("", title) else f"{title} · {source['heading']}"
