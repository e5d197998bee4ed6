"""The FTS5 index of the passages, in one SQLite file. Each operation has its own connection, so threads and processes can share it."""

from __future__ import annotations

import sqlite3
import unicodedata
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from dcnr.errors import CorruptObject, InvalidData, Unavailable
from dcnr.people.documents import DocumentText, Passage
from dcnr.platform import files
from dcnr.retrieval.terms import terms

FORMAT = f"4 {unicodedata.unidata_version}"
"""Version of the tables and of the terms. FTS5 can only delete a row if it is given the terms that were inserted."""
_SCHEMA = """PRAGMA journal_mode = WAL; BEGIN IMMEDIATE;
CREATE TABLE IF NOT EXISTS about (format, network);
CREATE TABLE IF NOT EXISTS documents (id TEXT PRIMARY KEY);
CREATE TABLE IF NOT EXISTS passages (row INTEGER PRIMARY KEY, id TEXT, document TEXT, name, title, heading, page, text);
CREATE INDEX IF NOT EXISTS by_id ON passages (id);
CREATE INDEX IF NOT EXISTS by_document ON passages (document);
CREATE VIRTUAL TABLE IF NOT EXISTS postings USING fts5 (terms, content='', tokenize=ascii);
CREATE VIRTUAL TABLE IF NOT EXISTS vocabulary USING fts5vocab (postings, row);"""
_RARE_MERGES = "INSERT INTO postings (postings, rank) VALUES ('automerge', 16), ('crisismerge', 32)"
"""Makes FTS5 merge segments less often. With its defaults, the time of indexing grows faster than the number of passages."""
_NOT_DAMAGE = "SQLITE_FULL", "SQLITE_IOERR", "SQLITE_CANTOPEN", "SQLITE_READONLY", "SQLITE_BUSY"
"""Prefixes of the SQLite errors after which the file is still intact."""


@dataclass(frozen=True, slots=True)
class Source:
    """A passage with the id and the name of its document."""

    document: str
    name: str
    passage: Passage

    def to_json(self) -> dict[str, Any]:
        return {"id": self.passage.id, "document": self.document, "name": self.name} | asdict(self.passage)


def terms_of(source: Source) -> list[str]:
    passage, name = source.passage, source.name.rpartition(".")[0]
    return terms(f"{name}\n{passage.title}\n{passage.heading}\n{passage.text}")


def select(db: sqlite3.Connection, column: str, value: str | int) -> Iterator[tuple[int, Source]]:
    """Yields the row numbers and the passages that have this ``row``, ``id`` or ``document``."""
    query = f"SELECT row, document, name, title, heading, page, text FROM passages WHERE {column} = ?"
    for row, document, name, title, heading, page, text in db.execute(query, (value,)).fetchall():
        yield row, Source(document, name, Passage(title=title, heading=heading, page=page, text=text))


@dataclass(frozen=True, slots=True)
class Index:
    """The index of one ``network`` in ``folder``. Methods block, and raise :class:`CorruptObject` if it must be rebuilt."""

    folder: Path
    network: str

    @contextmanager
    def connect(self) -> Iterator[sqlite3.Connection]:
        """Opens the file for one transaction. Raises :class:`Unavailable` if the disk fails or is full."""
        try:
            files.make_private_folder(self.folder)
            with closing(sqlite3.connect(self.folder / "index.sqlite", timeout=60)) as db, db:
                db.executescript("PRAGMA synchronous = NORMAL; PRAGMA secure_delete = OFF; PRAGMA cache_size = -32000")
                yield db
        except (OSError, sqlite3.Error) as error:
            message = f"the search index in {self.folder} cannot be used: {error}"
            if isinstance(error, OSError) or getattr(error, "sqlite_errorname", "").startswith(_NOT_DAMAGE):
                raise Unavailable(message) from error
            raise CorruptObject(message) from error

    def documents(self) -> frozenset[str]:
        """Creates the index if it is missing, and returns the ids of its documents."""
        with self.connect() as db:
            db.executescript(_SCHEMA)
            if not db.execute("SELECT * FROM about").fetchone():
                db.execute("INSERT INTO about VALUES (?, ?)", (FORMAT, self.network))
                db.execute(_RARE_MERGES)
            if db.execute("SELECT * FROM about").fetchone() != (FORMAT, self.network):
                raise CorruptObject(f"the search index in {self.folder} is of another version or network")
            return frozenset(id for (id,) in db.execute("SELECT id FROM documents"))

    def add(self, texts: Iterable[tuple[str, bytes]]) -> None:
        """Adds serialized documents by their ids, and skips those that are lost or malformed."""
        with self.connect() as db:
            for id, text in texts:
                with suppress(InvalidData, sqlite3.IntegrityError):  # Another process may have added it.
                    document = DocumentText.from_bytes(text)
                    db.execute("INSERT INTO documents VALUES (?)", (id,))
                    for one in document.passages:
                        values = one.id, id, document.name, one.title, one.heading, one.page, one.text
                        row = db.execute("INSERT INTO passages VALUES (NULL, ?, ?, ?, ?, ?, ?, ?)", values).lastrowid
                        indexed = " ".join(terms_of(Source(id, document.name, one)))
                        db.execute("INSERT INTO postings (rowid, terms) VALUES (?, ?)", (row, indexed))

    def remove(self, ids: Iterable[str]) -> None:
        """Removes documents, and rewrites the file: FTS5 keeps deleted terms until a merge, and SQLite leaves copies of rows that it moves."""
        with self.connect() as db:
            for id in ids:
                db.execute("DELETE FROM documents WHERE id = ?", (id,))
                rows = ((row, " ".join(terms_of(source))) for row, source in select(db, "document", id))
                db.executemany("INSERT INTO postings (postings, rowid, terms) VALUES ('delete', ?, ?)", rows)
                db.execute("DELETE FROM passages WHERE document = ?", (id,))
            db.execute("INSERT INTO postings (postings) VALUES ('optimize')")
            db.execute("UPDATE about SET format = ''")  # After a crash before the end, the file is deleted.
            db.executescript(f"VACUUM; UPDATE about SET format = '{FORMAT}'; PRAGMA wal_checkpoint(TRUNCATE)")

    def delete(self) -> None:
        for file in self.folder.glob("index.sqlite*"):
            with suppress(OSError):  # Windows keeps an open file, which the next attempt deletes.
                file.unlink()
