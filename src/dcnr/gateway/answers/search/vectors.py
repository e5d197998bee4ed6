"""The int8 vectors of quotes: a cache on disk that outlives the index, and a matrix in memory for nearest-neighbor search."""

from __future__ import annotations

import hashlib
from collections.abc import Container, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from sqlite3 import Connection

import numpy as np
from numpy.typing import NDArray

from dcnr.documents.content.excerpts import Excerpt
from dcnr.documents.content.passages import Passage
from dcnr.documents.content.quotes import labeled_text, quotes_of
from dcnr.errors import CorruptObject
from dcnr.gateway.answers.search.database import delete_database, transaction
from dcnr.gateway.answers.search.encoder import Vectors

FORMAT = 2
"""Version of the cache's table, and of the texts that are encoded for a passage."""
_SCHEMA = """PRAGMA journal_mode = WAL;
CREATE TABLE IF NOT EXISTS vectors (passage TEXT UNIQUE, dim INTEGER, masked BLOB)"""
_UNUSED_PASSAGES = 10_000
"""Number of removed passages whose vectors are kept, in case that their text returns."""
_INT8_MAX = 127

Quantized = NDArray[np.int8]


def texts_of(passage: Passage) -> list[str]:
    """Returns the texts that are encoded for a passage: each of its quotes, below the title and headings."""
    return [labeled_text(Excerpt(passage, spans)) for spans in quotes_of(passage.text)] or [passage.heading]


def quantize(vectors: Vectors) -> Quantized:
    """Scales each row to the range of int8. The scale is not kept, because only directions are compared."""
    quantized: Quantized = np.rint(vectors * (_INT8_MAX / np.abs(vectors).max(axis=1, keepdims=True))).astype(np.int8)
    return quantized


def normalize(vectors: Vectors | Quantized) -> Vectors:
    floats = vectors.astype(np.float32)
    floats /= np.linalg.norm(floats, axis=-1, keepdims=True)
    return floats


def dot(rows: Vectors | Quantized, vector: Vectors) -> Vectors:
    """Matrix-vector product without a float32 copy of the rows, and without the threads of BLAS, which would compete with the model's."""
    products: Vectors = np.einsum("ij,j->i", rows, vector)
    return products


def distance(vector: Vectors, other: Vectors) -> float:
    """The squared Euclidean distance. Between :meth:`~.scope.Scope.scaled` vectors, it is about 1 for unrelated texts."""
    return float(np.square(vector - other).sum())


class VectorCache:
    """The vectors of :func:`texts_of` by one encoder. Methods block, and raise as :func:`~.database.transaction` does.

    Vectors reveal much of their text, so they are masked with a keystream that is derived from it. Without the passage, they are noise.
    """

    def __init__(self, folder: Path, encoder: str) -> None:
        self.file = folder / f"vectors-{FORMAT}-{encoder[:16]}.sqlite"

    def prepare(self, used: Container[str]) -> set[str]:
        """Creates the cache if it is missing, and deletes other caches and the oldest unused vectors. Returns the ids of the ``used``
        passages that it has."""
        delete_caches(self.file.parent, keep=self.file)
        with self._connect() as db:
            db.executescript(_SCHEMA)
            rows = db.execute("SELECT rowid, passage FROM vectors").fetchall()
            unused = sorted((row,) for row, id in rows if id not in used)
            db.executemany("DELETE FROM vectors WHERE rowid = ?", unused[:-_UNUSED_PASSAGES])
        return {id for _, id in rows if id in used}

    def get(self, passages: Iterable[Passage]) -> dict[Passage, Quantized]:
        found = {}
        with self._connect() as db:
            for passage in passages:
                if row := db.execute("SELECT dim, masked FROM vectors WHERE passage = ?", (passage.id,)).fetchone():
                    dim, masked = row
                    found[passage] = _mask(passage, masked).reshape(-1, dim)
        return found

    def put(self, vectors: Mapping[Passage, Quantized]) -> None:
        rows = []
        for passage, encoded in vectors.items():
            rows.append((passage.id, encoded.shape[1], _mask(passage, encoded.tobytes()).tobytes()))
        with self._connect() as db:
            db.executemany("INSERT OR IGNORE INTO vectors VALUES (?, ?, ?)", rows)

    @contextmanager
    def _connect(self) -> Iterator[Connection]:
        """Opens the file for one transaction, and deletes it if it is damaged."""
        try:
            with transaction(self.file) as db:
                yield db
        except CorruptObject:
            delete_database(self.file)
            raise


def delete_caches(folder: Path, keep: Path | None = None) -> None:
    for file in folder.glob("vectors-*.sqlite"):
        if file != keep:
            delete_database(file)


def _mask(passage: Passage, data: bytes) -> Quantized:
    """Masks or unmasks a passage's vectors."""
    keystream = hashlib.shake_128(passage.hashed_bytes).digest(len(data))
    return np.frombuffer(data, np.int8) ^ np.frombuffer(keystream, np.int8)


@dataclass(frozen=True, slots=True)
class Matrix:
    """One vector for each quote. It is immutable, so searches in other threads need no lock."""

    ids: tuple[str, ...] = ()
    """Id of each row's passage."""
    rows: Quantized = field(default_factory=lambda: np.zeros((0, 0), np.int8))
    norms: Vectors = field(default_factory=lambda: np.zeros(0, np.float32))

    def extended(self, vectors: Mapping[Passage, Quantized]) -> Matrix:
        if not vectors:
            return self
        rows = np.concatenate(list(vectors.values()))
        norms = np.concatenate([self.norms, np.linalg.norm(rows.astype(np.float32), axis=1)])
        added = (id for passage, encoded in vectors.items() for id in [passage.id] * len(encoded))
        return Matrix((*self.ids, *added), np.concatenate([self.rows, rows]) if self.ids else rows, norms)

    def only(self, ids: Container[str]) -> Matrix:
        kept = [at for at, id in enumerate(self.ids) if id in ids]
        return Matrix(tuple(self.ids[at] for at in kept), self.rows[kept], self.norms[kept])

    def nearest(self, vector: Vectors) -> Iterable[str]:
        """Returns the id of each quote's passage, by descending cosine of the quote to ``vector``."""
        return map(self.ids.__getitem__, np.argsort(-dot(self.rows, vector) / self.norms, kind="stable"))
