"""``dcnr bench documents FOLDER --only meaning`` and ``--only encoding``: the recall of hybrid search, and the cost of its vectors."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import aclosing, asynccontextmanager
from itertools import cycle
from pathlib import Path
from statistics import mean, median

from dcnr.client.wiring import connect_async
from dcnr.compute.formats import read_pretrained
from dcnr.devtools.bench.documents_sets import Labelled, held_out_sets, xquad
from dcnr.devtools.bench.harness import Figure, Testbed, figure, short_figure
from dcnr.devtools.bench.serve_load import complete, connected, serving
from dcnr.devtools.bench.serve_models import model_folder
from dcnr.documents.content.passages import DocumentText
from dcnr.errors import Unavailable
from dcnr.gateway.answers.library import Library
from dcnr.runtime.local.supervisor import LocalNetwork

ENCODED_PAGES = 50, 500
_PAGE_WORDS = 500
_CHAT_TOKENS = 32
_START_POLL_S = 0.1


@asynccontextmanager
async def _library(documents: Sequence[DocumentText], encoder: Path | None) -> AsyncIterator[Library]:
    """Yields the library of a new network with these documents, as soon as keywords work."""
    with Testbed() as bed:
        network = bed.network(0)
        async with (
            connect_async(network.address) as client,
            aclosing(Library(client, bed.folder / "search")) as library,
        ):
            for document in documents:
                await client.add_document(document)
            await client.set_encoder(encoder)
            await library.refresh(wait=True)
            yield library
            if encoder and not library.hybrid:
                raise Unavailable(library.notice)


async def _recalls(
    documents: Sequence[DocumentText], asked: dict[str, list[Labelled]], encoder: Path | None
) -> dict[str, float]:
    async with _library(documents, encoder) as library:
        await library.encoded()

        async def found(one: Labelled) -> bool:
            return any(source.name in one.documents for source in await library.search(one.question))

        return {name: mean([await found(one) for one in questions]) for name, questions in asked.items()}


def recall(folder: Path, encoder: Path) -> Iterator[Figure]:
    """Yields how often the right passage is among the first three, with the encoder and without."""
    for documents, asked in held_out_sets(folder):
        hybrid, keywords = (asyncio.run(_recalls(documents, asked, one)) for one in (encoder, None))
        for name, questions in asked.items():
            more = {"keywords": round(keywords[name], 4), "questions": len(questions)}
            yield figure(f"{name}: among the first three", hybrid[name], "share", "keywords alone", more)


def _pages(folder: Path, count: int) -> list[DocumentText]:
    """Returns XQuAD's English paragraphs, repeated under other titles so that no passage is in the cache."""
    documents: list[DocumentText] = []
    paragraphs, words = cycle(xquad(folder / "xquad.en.json")[0]), 0
    while words < count * _PAGE_WORDS:
        name, passages = str(len(documents)), next(paragraphs).passages
        documents.append(DocumentText(name=name, title=name, source_sha256="", passages=passages))
        words += sum(len(one.text.split()) for one in passages)
    return documents


async def _encoding_s(documents: Sequence[DocumentText], encoder: Path) -> float:
    async with _library(documents, encoder) as library:
        begun = time.monotonic()
        await library.encoded()
        return time.monotonic() - begun


def _chat_s(local: LocalNetwork) -> float:
    messages, begun = [{"role": "user", "content": "Tell a long story."}], time.monotonic()
    with connected(local) as connection:
        complete(connection, "/v1/chat/completions", messages=messages, max_tokens=_CHAT_TOKENS, temperature=0)
    return time.monotonic() - begun


async def _chat_during_encoding_s(local: LocalNetwork, documents: Sequence[DocumentText], encoder: Path) -> float:
    async with _library(documents, encoder) as library:
        while library.encoding and not library.hybrid:  # noqa: ASYNC110
            await asyncio.sleep(_START_POLL_S)
        return await asyncio.to_thread(_chat_s, local)


def encoding(folder: Path, encoder: Path, model: str, rounds: int) -> Iterator[Figure]:
    """Yields the time until all pages have vectors, and with a ``model`` how much that slows a chat."""
    for count in ENCODED_PAGES:
        yield short_figure(
            f"encoding {count} pages", asyncio.run(_encoding_s(_pages(folder, count), encoder)), "s", None
        )
    if model:
        documents, idle, busy = _pages(folder, ENCODED_PAGES[0]), [], []
        with serving(read_pretrained(model_folder(model)), 1, 2, gateway=True) as local:
            _chat_s(local)  # Loads the model.
            for _ in range(rounds):
                idle.append(_chat_s(local))
                busy.append(asyncio.run(_chat_during_encoding_s(local, documents, encoder)))
        samples = {"encoding_s": busy, "idle_s": idle}
        yield figure("a chat during encoding", median(busy) / median(idle), "ratio", "an idle machine", samples)
