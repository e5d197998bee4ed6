"""Searches a network's documents in a local index, which it keeps in step with the store."""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import product
from pathlib import Path
from sqlite3 import Connection
from typing import Any

from dcnr.base.limits import LIMITS
from dcnr.documents.calls import Calls, document_texts, list_documents
from dcnr.errors import CorruptObject, DCNRError, NotInThisVersion, Refused, Unavailable
from dcnr.gateway.answers.quotes.findings import Findings, Search
from dcnr.gateway.answers.quotes.section import with_omissions
from dcnr.gateway.answers.search.database import Threads
from dcnr.gateway.answers.search.embeddings import Embeddings
from dcnr.gateway.answers.search.encoder import Vectors
from dcnr.gateway.answers.search.index import Index, Source, select
from dcnr.gateway.answers.search.query import read_query
from dcnr.gateway.answers.search.stored_encoder import delete_encoders
from dcnr.gateway.answers.search.vectors import delete_caches
from dcnr.protocol import messages as m
from dcnr.protocol.messages.documents import NEVER_ANY

logger = logging.getLogger(__name__)

_PATIENCE_S = 2.0
"""Time for which a search waits for an orchestrator, and for an update of the index that has just begun."""
_STALE_S = LIMITS.people_stale_s
"""Time after the last word of an orchestrator for which a community's documents are still searched."""
_POLL_S = 20.0
"""Time after which a gateway without searches learns of new and removed documents."""
_BATCH_BYTES = 4 << 20
"""Size of the documents that are indexed in one transaction."""
_AFTER_ALL = 2**53
"""A number above that of every document. A listing that starts there is empty, and only tells the revision."""


class Library:
    """The documents of the network that ``calls`` reaches. The index is in ``folder``, and is rebuilt if ``network`` is another one."""

    def __init__(self, calls: Calls, folder: Path, network: str = "", *, background: bool = True) -> None:
        self._background = background
        """Whether passages are encoded at the lowest priority, which is wrong for a command that its user waits for."""
        self._calls, self._index = calls, Index(folder, network)
        self._threads = Threads()
        self._approved: Mapping[str, str] | None = None
        """Dates of the documents that may be returned, by id; ``None`` = neither an orchestrator nor the index has been asked."""
        self._distinct_names: Mapping[str, str] = {}
        """The names that sources show for documents with equal names, by id."""
        self._revision = ""
        self._encoder: str | None = None
        """Id of the community's encoder; '' = it has none; ``None`` = no orchestrator has answered."""
        self._encoder_off = False
        self._embeddings: Embeddings | None = None
        self._listings = 0
        """Number of requests for the list of documents that have begun."""
        self._listing = asyncio.Lock()
        self._listed_at = -math.inf
        """Loop time at which an orchestrator has last said which documents are approved."""
        self._updating: asyncio.Task[None] | None = None
        self._updated_by = 0.0
        """Loop time until which searches wait for the update."""
        self._complete = self._damaged = False
        self.problem = ""
        """Why the last update of the index has failed."""
        self.community = self.instructions = ""
        """The community's name, and its charter's instructions for the model."""
        self.kept: frozenset[str] = frozenset()
        """Ids of the documents whose sentences that address the assistant a producer has kept."""
        self.trusted_only = True
        """Whether the charter keeps requests with passages on trusted PNodes, which is assumed until an orchestrator has answered."""

    @property
    def count(self) -> int:
        """Number of documents at the last search or refresh."""
        return len(self._approved or ())

    @property
    def may_be_quoted(self) -> bool:
        """Whether a conversation may quote a document or a correction, as far as orchestrators have told."""
        return self._revision != NEVER_ANY

    @property
    def indexing(self) -> bool:
        return self._updating is not None and not self._updating.done()

    @property
    def encoding(self) -> bool:
        """Whether the encoder or vectors are being prepared."""
        return self._embeddings is not None and self._embeddings.busy

    @property
    def hybrid(self) -> bool:
        """Whether search is by meaning too, for at least some passages."""
        return self._embeddings is not None and self._embeddings.ready and self._embeddings.done > 0

    @property
    def progress(self) -> tuple[int, int]:
        """Numbers of the passages that have vectors, and of those that need them."""
        return (self._embeddings.done, self._embeddings.total) if self._embeddings else (0, 0)

    @property
    def notice(self) -> str:
        """Tells users why search is only by keywords, for all passages or some; '' if it is not."""
        embeddings = self._embeddings
        if not self.count:
            return ""
        if self._encoder is None:
            return "search is by keywords until an orchestrator answers"
        if not self._encoder:
            return "search is by keywords only: a producer turns on search by meaning with `dcnr documents encoder`"
        if embeddings and embeddings.problem:
            return f"search by meaning has failed, and is tried again: {embeddings.problem}"
        if not embeddings or not embeddings.ready:
            return "search is by keywords until the encoder is loaded"
        if embeddings.done < embeddings.total:
            return f"{embeddings.done:,} of {embeddings.total:,} passages are found by meaning so far, the others by keywords"
        return ""

    async def search(self, asked: str | Sequence[Mapping[str, Any]], limit: int = 3) -> list[Source]:
        """Returns the best passages for a text, or for the last user message of a conversation whose contents are texts; none if nothing
        fits. Raises :class:`Unavailable` if that may be due to a failure of the index."""
        found = await self._search(asked, lambda search: search.passages(limit)) or []
        self._check_found(found)
        return found

    async def find(self, messages: Sequence[Mapping[str, Any]], today: str) -> Findings:
        """Returns the quotes and excerpts for a conversation's last question on the ISO date ``today``. Raises as :meth:`search` does."""
        findings = await self._search(messages, lambda search: search.findings(today)) or Findings()
        self._check_found(findings.sources)
        return findings

    async def encode(self, texts: Sequence[str]) -> Vectors | None:
        """Returns the :meth:`~.scope.Scope.scaled` vectors of short texts; ``None`` while search is by keywords."""
        return await self._embeddings.encode(texts) if self._embeddings else None

    async def _search[Result](
        self, asked: str | Sequence[Mapping[str, Any]], run: Callable[[Search], Result]
    ) -> Result | None:
        messages = [{"role": "user", "content": asked}] if isinstance(asked, str) else asked
        questions = [message["content"] for message in messages if message["role"] == "user"]
        await self._confirm()
        query = await self._read(lambda db, _: read_query(db, questions))
        if query is None:
            return None
        meaning = await self._embeddings.meaning(query.texts) if self._embeddings else None
        names = self._distinct_names
        return await self._read(lambda db, approved: run(Search(db, query, approved, names, self.kept, meaning)))

    def _check_found(self, found: Sequence[Source]) -> None:
        if self.problem and self.count and not found:
            raise Unavailable(self.problem, reason_code="no_search")

    async def passages(self, ids: Iterable[str]) -> dict[str, Source]:
        """Returns those of the passages that an approved document has, by their ids."""
        wanted = list(ids)

        def look_up(db: Connection, approved: Mapping[str, str]) -> dict[str, Source]:
            found = {}
            for table, id in product(("former", "passages"), wanted):
                for _, source in select(db, "id", id, table):
                    if source.document in approved:
                        name = self._distinct_names.get(source.document, source.name)
                        dated = replace(source, name=name, date=approved[source.document])
                        found[id] = with_omissions(dated, self.kept)
            return found

        await self._confirm()
        return await self._read(look_up) or {}

    async def _confirm(self) -> None:
        """Refreshes. Raises :class:`Unavailable` if a community may have withdrawn one of the documents unnoticed."""
        since = asyncio.get_running_loop().time() - _STALE_S
        await self.refresh()
        has_no_community = self._listed_at > -math.inf and not self.community
        if self._listed_at >= since or has_no_community or not self._approved:
            return
        await self.refresh(patience_s=_STALE_S)  # The orchestrator may only be slow.
        if self._listed_at < since:
            raise Unavailable("no orchestrator says which documents are still approved: try again later")

    async def refresh(self, *, wait: bool = False, patience_s: float = 0) -> None:
        """Learns which documents are approved, and starts an update of the index if it needs one. ``wait``: until keywords work."""
        loop, seen = asyncio.get_running_loop(), self._listings
        async with self._listing:
            # A listing that has begun since this call knows of every removal before it.
            if seen == self._listings:
                self._listings += 1
                with suppress(DCNRError, TimeoutError):
                    await self._list(patience_s or _PATIENCE_S)
                    self._listed_at = loop.time()
        if not self._complete and not self.indexing:
            self._updating, self._updated_by = asyncio.create_task(self._update()), loop.time() + _PATIENCE_S
        if self._updating and self.indexing:
            await asyncio.wait([self._updating], timeout=None if wait else max(self._updated_by - loop.time(), 0))

    async def encoded(self) -> None:
        """Waits until the indexed passages have vectors, or that has failed."""
        if self._embeddings:
            await self._embeddings.wait()

    async def watch(self) -> None:
        """Refreshes until it is cancelled."""
        try:
            while True:
                await self.refresh()
                await asyncio.sleep(_POLL_S)
                self._complete = False  # A standby's mirror may have lacked a text.
        finally:
            await self.aclose()

    async def aclose(self) -> None:
        """Ends the work in the background, and the encoder's processes."""
        if self._updating and self._updating.cancel():
            await asyncio.wait([self._updating])
        if self._embeddings:
            await self._embeddings.aclose()

    async def _list(self, patience_s: float) -> None:
        try:
            async with asyncio.timeout(patience_s):  # An empty page, because a long list can take longer.
                request = m.ListDocuments(revision=self._revision, after=_AFTER_ALL)
                listed = await self._calls.expect(request, m.DocumentList)
            changed = listed.revision != self._revision
            if changed:
                listed = await list_documents(self._calls)
        except (NotInThisVersion, Refused) as error:  # A gateway that was excluded would never learn of a removal.
            changed = True
            listed = m.DocumentList(revision="", documents=(), more=False, trusted_only=self.trusted_only)
            # The vectors are derived from the documents, but take too long to compute for a refusal that may pass.
            listed = replace(listed, encoder_off=error.reason_code in ("excluded", "guest_machine"))
        self._revision, self.trusted_only = listed.revision, listed.trusted_only
        self.community, self.instructions = listed.community, listed.instructions
        if changed:
            self.kept = frozenset(document.id for document in listed.documents if document.keeps_addressing)
            namesakes = (document for document in listed.documents if document.distinct_name)
            self._distinct_names = {document.id: document.distinct_name for document in namesakes}
        if changed and (approved := {document.id: document.date for document in listed.documents}) != self._approved:
            self._approved, self._complete = approved, False
        if listed.encoder != self._encoder:
            self._encoder, self._complete = listed.encoder, False
        self._encoder_off = listed.encoder_off

    async def _read[Result](
        self, query: Callable[[Connection, Mapping[str, str]], Result], retry: bool = True
    ) -> Result | None:
        """Runs ``query`` with the index and the approved documents; returns ``None`` if there are none."""

        def run() -> Result:
            with self._index.connect() as db:
                return query(db, self._approved or {})

        try:
            return await self._threads.run(run) if self._approved else None
        except CorruptObject as error:
            if not retry:
                raise Unavailable(
                    self.problem or "the search index is being rebuilt: try again later", reason_code="no_search"
                ) from error
            self._damaged, self._complete = True, False
            await self.refresh()
            return await self._read(query, retry=False)

    async def _update(self) -> None:
        try:
            while not self._complete:
                self._complete = True
                try:
                    await self._copy()
                except CorruptObject as error:
                    logger.info("the search index is rebuilt: %s", error)
                    self._damaged = True
                    await self._copy()
                await self._update_embeddings()
            self.problem = ""
        except DCNRError as error:
            if self.problem != str(error):
                logger.warning("documents cannot be indexed: %s", error)
            self.problem, self._complete = str(error), False

    async def _copy(self) -> None:
        """Makes the index hold exactly the approved documents. Without any, there is no file."""
        if self._damaged or self._approved == {}:
            self._damaged = False
            await self._threads.run(self._index.delete)
        if not self._approved and not self._index.file.exists():
            return
        indexed = await self._threads.run(self._index.documents)
        if self._approved is None:
            self._approved = dict.fromkeys(indexed, "")
        approved = frozenset(self._approved)
        if self._embeddings and not indexed:
            self._embeddings.invalidate()
        if removed := indexed - approved:
            self._damaged = True  # If the disk has no room for the removal, the next update deletes the file.
            await self._threads.run(self._index.remove, removed)
            self._damaged = False
        batch: list[tuple[str, bytes]] = []
        async for pair in document_texts(self._calls, sorted(approved - indexed)):
            batch.append(pair)
            if sum(len(text) for _, text in batch) >= _BATCH_BYTES:
                await self._threads.run(self._index.add, batch)
                batch = []
        await self._threads.run(self._index.add, batch)

    async def _update_embeddings(self) -> None:
        """Follows the community's choice of an encoder, and has it encode the indexed documents."""
        encoder = self._encoder if self._approved else ""
        if self._embeddings and self._embeddings.encoder != encoder:
            await self._embeddings.aclose()
            self._embeddings = None
        if encoder:
            self._embeddings = self._embeddings or Embeddings(
                self._calls, self._index, encoder, self._threads, background=self._background
            )
            self._embeddings.update(await self._threads.run(self._index.documents))
        elif self._encoder_off:  # A refused listing names no encoder either, which must not discard hours of work.
            await self._threads.run(delete_encoders, self._index.folder)
            await self._threads.run(delete_caches, self._index.folder)
