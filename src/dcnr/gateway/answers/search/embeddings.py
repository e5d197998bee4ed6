"""Keeps the vectors of an index's passages up to date in the background, and encodes queries."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable, Mapping, Sequence
from contextlib import aclosing

from dcnr.documents.calls import Calls
from dcnr.documents.content.passages import Passage
from dcnr.errors import DCNRError, Unavailable
from dcnr.gateway.answers.search.database import Threads
from dcnr.gateway.answers.search.encoder import Encoder, Vectors
from dcnr.gateway.answers.search.index import Index
from dcnr.gateway.answers.search.meaning import Meaning
from dcnr.gateway.answers.search.scope import EXAMPLES, Scope
from dcnr.gateway.answers.search.stored_encoder import fetch_encoder
from dcnr.gateway.answers.search.vectors import Matrix, Quantized, VectorCache, quantize, texts_of

logger = logging.getLogger(__name__)

_QUERY_TIMEOUT_S = 10.0
"""Time for encoding a query, with a restart of the encoder's process. After it, search is by keywords until the next update."""
_BACKLOG_CHARACTERS = 5000
"""Length of the queries that may wait for the encoder: a few seconds of work. Further searches are by keywords meanwhile."""
_LOADED_PASSAGES, _ENCODED_PASSAGES = 2000, 8
"""Batch sizes for reading vectors from the cache, and for computing them."""


class Embeddings:
    """The vectors of the passages in ``index``, by the community's encoder with the id ``encoder``."""

    def __init__(self, calls: Calls, index: Index, encoder: str, threads: Threads, *, background: bool = True) -> None:
        self._background = background
        self.encoder = encoder
        self._calls, self._index, self._threads = calls, index, threads
        self._cache = VectorCache(index.folder, encoder)
        self._matrix = Matrix()
        self._queries: Encoder | None = None
        """The encoder for queries. Passages have another process, whose low priority would delay a search."""
        self._backlog_characters = 0
        self._task: asyncio.Task[None] | None = None
        self._documents: frozenset[str] | None = None
        """The documents of the last :meth:`update`; ``None`` = the next one must look at all passages again."""
        self._outdated = self._closed = False
        self._scope: Scope | None = None
        """``None`` = the encoder for queries has not started, or has failed."""
        self.done = self.total = 0
        """Numbers of the passages that have vectors, and of all different ones in the index."""
        self.problem = ""
        """Why the last update or query has failed."""

    @property
    def ready(self) -> bool:
        """Whether queries can be encoded."""
        return self._scope is not None

    @property
    def busy(self) -> bool:
        return self._task is not None and not self._task.done()

    def update(self, documents: frozenset[str]) -> None:
        """Starts to encode what is missing, if the index's ``documents`` have changed or something has failed."""
        is_complete = self.busy or (self.done == self.total and self._cache.file.exists() and not self.problem)
        if self._closed or (documents == self._documents and is_complete):
            return
        self._documents, self._outdated = documents, True
        if not self.busy:
            self._task = asyncio.create_task(self._run())

    def invalidate(self) -> None:
        """Makes the next update look at all passages, because the index or the cache is being rebuilt."""
        self._documents = None

    async def meaning(self, texts: Sequence[str]) -> Meaning | None:
        """Returns the vectors for a query with these texts; ``None`` if it must be searched by keywords."""
        scope = self._scope
        vectors = await self._unit_vectors(texts) if self.done else None
        if scope is None or vectors is None:
            return None
        return Meaning(dict(zip(texts, vectors, strict=True)), scope, self._matrix, self._lookup)

    async def encode(self, texts: Sequence[str]) -> Vectors | None:
        """Returns the :meth:`~.scope.Scope.scaled` vectors of short texts; ``None`` if they cannot be encoded now."""
        scope, vectors = self._scope, await self._unit_vectors(texts)
        return None if scope is None or vectors is None else scope.scaled(vectors)

    async def _unit_vectors(self, texts: Sequence[str]) -> Vectors | None:
        """Returns the unit vectors of short texts; ``None`` if the encoder is not ready, is overloaded or fails."""
        if self._queries is None or not self.ready or self._backlog_characters >= _BACKLOG_CHARACTERS:
            return None
        characters = sum(map(len, texts))
        self._backlog_characters += characters
        try:
            async with asyncio.timeout(_QUERY_TIMEOUT_S):
                return await self._queries.encode(texts)
        except (Unavailable, TimeoutError) as error:
            self._scope = None
            self.invalidate()
            self._report(str(error) or f"the encoder has not answered in {_QUERY_TIMEOUT_S:g} s")
            return None
        finally:
            self._backlog_characters -= characters

    async def wait(self) -> None:
        if self._task:
            await asyncio.wait([self._task])

    async def aclose(self) -> None:
        self._closed = True
        if self._task:
            self._task.cancel()
        await self.wait()
        self._scope = None
        if self._queries:
            await self._queries.aclose()

    def _lookup(self, passages: Iterable[Passage]) -> dict[Passage, Quantized]:
        """Reads the cache for a search, which goes on by keywords if that fails."""
        try:
            return self._cache.get(passages)
        except DCNRError as error:
            self._report(str(error))
            self.invalidate()
            return {}

    async def _run(self) -> None:
        try:
            while self._outdated:
                self._outdated = False
                missing = await self._load_cached()
                if missing or not self.ready:
                    file = await fetch_encoder(self._calls, self.encoder, self._index.folder)
                    self._queries = self._queries or Encoder(file)
                    if not self.ready:
                        self._scope = Scope(await self._queries.encode(EXAMPLES))
                    self.problem = ""
                    async with aclosing(Encoder(file, background=self._background)) as encoder:
                        await self._encode(encoder, missing)
            if self.ready:
                self.problem = ""
        except DCNRError as error:
            self._report(str(error))

    async def _load_cached(self) -> list[str]:
        """Makes the matrix hold the cached vectors of the index's passages. Returns the ids of the other passages."""
        run = self._threads.run
        ids = await run(self._index.passage_ids)
        cached = await run(self._cache.prepare, set(ids))
        self._matrix = await run(self._matrix.only, cached)
        unloaded = sorted(cached.difference(self._matrix.ids))
        self.done, self.total = len(cached) - len(unloaded), len(ids)
        for start in range(0, len(unloaded), _LOADED_PASSAGES):
            passages = await run(self._index.passages, unloaded[start : start + _LOADED_PASSAGES])
            await self._add(await run(self._cache.get, passages))
        return [id for id in ids if id not in cached]

    async def _encode(self, encoder: Encoder, ids: Sequence[str]) -> None:
        """Encodes passages, until the documents change."""
        run = self._threads.run
        for start in range(0, len(ids), _ENCODED_PASSAGES):
            if self._outdated:
                return
            passages = await run(self._index.passages, ids[start : start + _ENCODED_PASSAGES])
            vectors = await run(self._cache.get, passages)  # Another process may share the folder.
            for passage in passages:
                if passage not in vectors:
                    vectors[passage] = quantize(await encoder.encode(texts_of(passage)))
            await run(self._cache.put, vectors)
            await self._add(vectors)

    async def _add(self, vectors: Mapping[Passage, Quantized]) -> None:
        self._matrix = await self._threads.run(self._matrix.extended, vectors)
        self.done += len(vectors)

    def _report(self, problem: str) -> None:
        if problem != self.problem and not self._closed:
            logger.warning("search by meaning has failed: %s", problem)
        self.problem = problem
