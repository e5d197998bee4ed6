"""Pages through the replies about documents, for clients and for a gateway's index alike."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from dataclasses import replace
from typing import Any, Protocol

from dcnr.protocol import messages as m

READ_DOCUMENTS = 256
"""Most documents in one :class:`~dcnr.protocol.messages.documents.ReadDocuments`."""


class Calls(Protocol):
    async def expect[Reply: m.Message](self, message: m.Message, kind: type[Reply]) -> Reply: ...


async def list_documents(calls: Calls, revision: str = "") -> m.DocumentList:
    """Lists all approved documents, or none if ``revision`` is the newest. If they change meanwhile, the result has no revision."""
    first = page = await calls.expect(m.ListDocuments(revision=revision), m.DocumentList)
    documents = list(first.documents)
    while page.more:
        page = await calls.expect(m.ListDocuments(after=documents[-1].number), m.DocumentList)
        documents += page.documents
    return replace(page, revision=page.revision if page.revision == first.revision else "", documents=tuple(documents))


async def list_history(
    ask: Callable[[m.ListHistory], Awaitable[dict[str, Any]]], document: str = ""
) -> list[dict[str, Any]]:
    """Returns the versions of all pages of :class:`~dcnr.protocol.messages.documents.ListHistory`."""
    page = await ask(m.ListHistory(document=document))
    versions: list[dict[str, Any]] = page["versions"]
    while page.get("more"):
        page = await ask(m.ListHistory(after=versions[-1]["number"]))
        versions += page["versions"]
    return versions


async def document_texts(calls: Calls, ids: Sequence[str]) -> AsyncGenerator[tuple[str, bytes]]:
    """Yields each document's id and serialized text, which is empty if it has been removed or lost."""
    done = 0
    while some := tuple(ids[done : done + READ_DOCUMENTS]):
        texts = (await calls.expect(m.ReadDocuments(ids=some), m.DocumentTexts)).texts
        done += len(texts)
        for pair in zip(some, texts, strict=False):
            yield pair
