"""Finds the documents of which an upload seems to be a new version: those with its name, and those of which it has most of the text."""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import suppress

from dcnr.documents.calls import Calls, document_texts, list_documents
from dcnr.documents.content.overlap import word_pairs
from dcnr.documents.content.passages import DocumentText
from dcnr.errors import Unavailable
from dcnr.gateway.answers.library import Library
from dcnr.protocol import messages as m

_PROBES = 6
"""Passages of the upload that are searched for, so that the time hardly depends on the number of documents."""
_COMPARED = 4
"""Documents that search has found most often, whose whole texts are compared."""
_OFFERED = 5


async def revised_by(upload: DocumentText, calls: Calls, library: Library) -> list[m.DocumentInfo]:
    """Returns the documents that an upload could replace, the likeliest first. There are none if the community has this very file."""
    listed = await list_documents(calls)
    if any(info.source_sha256 == upload.source_sha256 for info in listed.documents):
        return []
    shares = await _shares(upload, calls, library)
    named = {info.id for info in listed.documents if _stem(upload.name) in (_stem(info.name), _stem(info.added_as))}
    found = [info for info in listed.documents if info.id in named or shares.get(info.id, 0.0) > 1 / 2]
    return sorted(found, key=lambda info: (shares.get(info.id, 0.0), info.number), reverse=True)[:_OFFERED]


def _stem(name: str) -> str:
    """Returns a file's name without folders, extension and letter case."""
    return name.rpartition("/")[2].rsplit(".", 1)[0].casefold()


async def _shares(upload: DocumentText, calls: Calls, library: Library) -> dict[str, float]:
    """Returns by id which share of the most similar documents' texts an upload has."""
    found = Counter[str]()
    with suppress(Unavailable):  # Without search, names are still compared.
        for passage in upload.passages[:: max(len(upload.passages) // _PROBES, 1)][:_PROBES]:
            found.update(source.document for source in await library.search(passage.text))
    uploaded, shares = await asyncio.to_thread(word_pairs, upload.passages), {}
    async for id, text in document_texts(calls, [id for id, _ in found.most_common(_COMPARED)]):
        if text:
            document = await asyncio.to_thread(DocumentText.from_bytes, text)
            pairs = await asyncio.to_thread(word_pairs, document.passages)
            shares[id] = len(pairs & uploaded) / max(len(pairs), 1)
    return shares
