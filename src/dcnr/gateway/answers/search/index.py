"""The FTS5 index of the passages, in one SQLite file."""

from __future__ import annotations

import sqlite3
import unicodedata
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, suppress
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any

from dcnr.documents.content.excerpts import Excerpt, Span
from dcnr.documents.content.passages import DocumentText, Passage
from dcnr.documents.grounding.injection import shown_label
from dcnr.documents.language.sentences import sentences
from dcnr.documents.language.terms import Analyzed, analyze
from dcnr.errors import CorruptObject, InvalidData
from dcnr.gateway.answers.search import lexicon
from dcnr.gateway.answers.search.database import delete_database, transaction

FORMAT = f"5 {unicodedata.unidata_version}"
"""Version of the tables and of the terms. FTS5 can only delete a row if it is given the terms that were inserted."""
_SCHEMA = """PRAGMA journal_mode = WAL; BEGIN IMMEDIATE;
CREATE TABLE IF NOT EXISTS about (format, network);
CREATE TABLE IF NOT EXISTS documents (id TEXT PRIMARY KEY);
CREATE TABLE IF NOT EXISTS passages (row INTEGER PRIMARY KEY, id TEXT, document TEXT, name, title, heading, page, text);
CREATE INDEX IF NOT EXISTS by_id ON passages (id);
CREATE INDEX IF NOT EXISTS by_document ON passages (document);
CREATE TABLE IF NOT EXISTS former (row INTEGER PRIMARY KEY, id TEXT, document TEXT, name, title, heading, page, text);
CREATE INDEX IF NOT EXISTS former_by_id ON former (id);
CREATE VIRTUAL TABLE IF NOT EXISTS postings USING fts5 (terms, content='', tokenize=ascii);
CREATE VIRTUAL TABLE IF NOT EXISTS vocabulary USING fts5vocab (postings, row);"""
_RARE_MERGES = "INSERT INTO postings (postings, rank) VALUES ('automerge', 16), ('crisismerge', 32)"
"""Makes FTS5 merge segments less often. With its defaults, the time of indexing grows faster than the number of passages."""


@dataclass(frozen=True, slots=True)
class Source:
    """A passage with the id, the name and the date of its document."""

    document: str
    name: str
    passage: Passage
    date: str = ""
    """The index leaves the date empty, because a producer can change it."""
    spans: tuple[Span, ...] = ()
    """The sentences of the excerpt for a question."""
    omitted: tuple[Span, ...] = ()
    """The sentences that address the assistant, with what they ask for."""

    @property
    def excerpt(self) -> Excerpt:
        return Excerpt(self.passage, self.spans, self.date, self.omitted)

    def quoting(self, spans: Iterable[Span] = ()) -> Source:
        """Returns the source with the excerpt that an example names, or else with all sentences, but never with an omitted one."""
        text = self.passage.text
        chosen = [(start, end) for start, end in spans if start < end <= len(text)] or sentences(text)
        allowed = (span for span in chosen if not any(start < span[1] and span[0] < end for start, end in self.omitted))
        return replace(self, spans=tuple(allowed))

    def to_json(self) -> dict[str, Any]:
        about = {"id": self.passage.id, "document": self.document, "name": self.name, "date": self.date}
        spans = {"spans": list(map(list, self.spans)), "omitted": list(map(list, self.omitted))}
        labels = {"title": shown_label(self.passage.title), "heading": shown_label(self.passage.heading)}
        return about | asdict(self.passage) | labels | {"excerpt": self.excerpt.text} | spans


def numbered(sources: Sequence[Source]) -> list[dict[str, Any]]:
    """The JSON of sources, with the numbers by which an answer cites them."""
    return [source.to_json() | {"number": number} for number, source in enumerate(sources, 1)]


def analyze_source(source: Source) -> Analyzed:
    """Returns the terms of a source's label and of its excerpt, or without one of its whole passage."""
    passage, name = source.passage, source.name.rpartition(".")[0]
    text = source.excerpt.text if source.spans else passage.text
    return analyze(f"{name}\n{passage.title}\n{passage.heading}\n{text}")


def select(
    db: sqlite3.Connection, column: str, value: str | int, table: str = "passages"
) -> Iterator[tuple[int, Source]]:
    """Yields the row numbers and the passages that have this ``row``, ``id`` or ``document``. The table ``former`` has the passages of
    earlier readers, which are only cited."""
    query = f"SELECT row, document, name, title, heading, page, text FROM {table} WHERE {column} = ?"
    for row, document, name, title, heading, page, text in db.execute(query, (value,)).fetchall():
        yield row, Source(document, name, Passage(title=title, heading=heading, page=page, text=text))


def opening(db: sqlite3.Connection, document: str) -> Source | None:
    """Returns the first passage of a document, if that is indexed."""
    (row,) = db.execute("SELECT min(row) FROM passages WHERE document = ?", (document,)).fetchone()
    return next((source for _, source in select(db, "row", row)), None)


def _insert(db: sqlite3.Connection, table: str, source: Source) -> int | None:
    passage = source.passage
    values = passage.id, source.document, source.name, passage.title, passage.heading, passage.page, passage.text
    return db.execute(f"INSERT INTO {table} VALUES (NULL, ?, ?, ?, ?, ?, ?, ?)", values).lastrowid


@dataclass(frozen=True, slots=True)
class Index:
    """The index of one ``network`` in ``folder``. Methods block, and raise :class:`CorruptObject` if it must be rebuilt."""

    folder: Path
    network: str

    @property
    def file(self) -> Path:
        return self.folder / "index.sqlite"

    def connect(self) -> AbstractContextManager[sqlite3.Connection]:
        return transaction(self.file)

    def documents(self) -> frozenset[str]:
        """Creates the index if it is missing, and returns the ids of its documents."""
        with self.connect() as db:
            db.executescript(_SCHEMA + lexicon.SCHEMA)
            if not db.execute("SELECT * FROM about").fetchone():
                db.execute("INSERT INTO about VALUES (?, ?)", (FORMAT, self.network))
                db.execute(_RARE_MERGES)
            if db.execute("SELECT * FROM about").fetchone() != (FORMAT, self.network):
                raise CorruptObject(f"the search index in {self.folder} is of another version or network")
            return frozenset(id for (id,) in db.execute("SELECT id FROM documents"))

    def passage_ids(self) -> list[str]:
        """Returns the ids of the passages, the most recently indexed first."""
        with self.connect() as db:
            return [id for (id,) in db.execute("SELECT id FROM passages GROUP BY id ORDER BY max(row) DESC")]

    def passages(self, ids: Iterable[str]) -> list[Passage]:
        with self.connect() as db:
            return list({id: source.passage for id in ids for _, source in select(db, "id", id)}.values())

    def add(self, texts: Iterable[tuple[str, bytes]]) -> None:
        """Adds serialized documents by their ids, and skips those that are lost or malformed."""
        words = Counter[str]()
        with self.connect() as db:
            for id, text in texts:
                with suppress(InvalidData, sqlite3.IntegrityError):  # Another process may have added it.
                    document = DocumentText.from_bytes(text)
                    db.execute("INSERT INTO documents VALUES (?)", (id,))
                    for passage in document.former:
                        _insert(db, "former", Source(id, document.name, passage))
                    for passage in document.passages:
                        source = Source(id, document.name, passage)
                        analyzed = analyze_source(source)
                        values = _insert(db, "passages", source), " ".join(analyzed.terms.elements())
                        db.execute("INSERT INTO postings (rowid, terms) VALUES (?, ?)", values)
                        words.update(analyzed.words)
            lexicon.count_words(db, words)

    def remove(self, ids: Iterable[str]) -> None:
        """Removes documents, and rewrites the file: FTS5 keeps deleted terms until a merge, and SQLite leaves copies of rows that it moves."""
        words = Counter[str]()
        with self.connect() as db:
            for id in ids:
                db.execute("DELETE FROM documents WHERE id = ?", (id,))
                for row, source in select(db, "document", id):
                    analyzed = analyze_source(source)
                    values = row, " ".join(analyzed.terms.elements())
                    db.execute("INSERT INTO postings (postings, rowid, terms) VALUES ('delete', ?, ?)", values)
                    words.subtract(analyzed.words)
                db.execute("DELETE FROM passages WHERE document = ?", (id,))
            db.execute("DELETE FROM former WHERE document NOT IN documents")
            lexicon.count_words(db, words)
            db.execute("INSERT INTO postings (postings) VALUES ('optimize')")
            db.execute("UPDATE about SET format = ''")  # After a crash before the end, the file is deleted.
            db.executescript(f"VACUUM; UPDATE about SET format = '{FORMAT}'; PRAGMA wal_checkpoint(TRUNCATE)")

    def delete(self) -> None:
        delete_database(self.file)
