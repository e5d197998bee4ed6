"""The origin of a remote table: parquet files on other servers that are read in place, with a hash for each block.

The dataset's manifest lists the same hashed shards as one of local files, but they are made from these files on demand instead of being
stored. Block hashes keep changed bytes from being parsed, and shard hashes keep changed rows from being trained on.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Any

from dcnr.base.json_documents import field_values
from dcnr.ids import Sha256, is_sha256

BLOCK_BYTES = 1 << 20
"""Size of the hashed blocks of a newly added remote table: little to read for some rows, and few hashes for a manifest."""
BLOCK_BYTES_MOST = 16 << 20
URI_CHARACTERS = 2000
SERVERS_MOST = 16
"""Most web servers of a dataset that PNodes read directly; a volunteer would not list more."""
_SCHEMES = ("http://", "https://", "s3://")
_PORTS = {"http": 80, "https": 443}


@dataclass(frozen=True, slots=True, kw_only=True)
class OriginFile:
    """A parquet file with ``rows`` rows. ``blocks`` are the sha256 of its blocks, of which the last one may be shorter."""

    uri: str
    size: int
    rows: int
    blocks: tuple[Sha256, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Origin:
    """The remote files of a table. The validation split is either the files in ``validation``, or the rows of ``train`` that a bitmap marks
    (the first row in the lowest bit), whose sha256 is ``held_out``. Both may be empty."""

    block_bytes: int
    train: tuple[OriginFile, ...]
    validation: tuple[OriginFile, ...] = ()
    held_out: str = ""

    @property
    def held_out_bytes(self) -> int:
        """Size of the bitmap of held-out rows."""
        return -(-rows_of(self.train) // 8)

    @property
    def servers(self) -> tuple[str, ...]:
        """``HOST:PORT`` of every web server with files. Empty if no PNode would read all files itself, because some are in
        buckets or there are too many servers."""
        servers: dict[str, None] = {}
        for file in (*self.train, *self.validation):
            scheme, _, rest = file.uri.partition("://")
            host = rest.partition("/")[0].lower()
            if scheme not in _PORTS:
                return ()
            servers[host if host.rpartition(":")[2].isdecimal() else f"{host}:{_PORTS[scheme]}"] = None
        return tuple(servers) if len(servers) <= SERVERS_MOST else ()

    def files(self, split: str) -> tuple[OriginFile, ...]:
        """Returns the files that contain the rows of a split, and perhaps those of the other split too."""
        return self.validation if split == "validation" and not self.held_out else self.train

    def to_json(self) -> dict[str, Any]:
        document: dict[str, Any] = {"block_bytes": self.block_bytes, "train": [field_values(f) for f in self.train]}
        if self.validation:
            document["validation"] = [field_values(f) for f in self.validation]
        if self.held_out:
            document["held_out"] = self.held_out
        return document

    @staticmethod
    def from_json(document: dict[str, Any]) -> Origin:
        """Parses an origin. Raises ``TypeError`` or ``KeyError`` for a wrong structure; :func:`origin_problem` checks the values."""
        return Origin(
            block_bytes=document["block_bytes"],
            train=tuple(_file(f) for f in document["train"]),
            validation=tuple(_file(f) for f in document.get("validation", ())),
            held_out=document.get("held_out", ""),
        )


def can_read(hosts: Collection[str], servers: Collection[str]) -> bool:
    """Whether a PNode whose volunteer allows ``hosts``, as ``HOST`` or ``HOST:PORT``, can read from all ``servers`` of a dataset.
    Only for placement: :class:`dcnr.compute.datasets.remote.addresses.Permission` decides."""
    names = ((server, server.rpartition(":")[0]) for server in servers)
    return bool(servers) and all(
        server in hosts or host in hosts or host.strip("[]") in hosts for server, host in names
    )


def rows_of(files: Sequence[OriginFile]) -> int:
    return sum(file.rows for file in files)


def _file(document: dict[str, Any]) -> OriginFile:
    return OriginFile(
        uri=document["uri"], size=document["size"], rows=document["rows"], blocks=tuple(document["blocks"])
    )


def origin_problem(origin: Origin, train: int, validation: int) -> str | None:
    """Returns why the origin is invalid for a dataset with these numbers of rows, or ``None``."""
    if type(origin.block_bytes) is not int or not 1 <= origin.block_bytes <= BLOCK_BYTES_MOST:
        return f"blocks must have 1 to {BLOCK_BYTES_MOST} bytes, found {origin.block_bytes!r}"
    for file in (*origin.train, *origin.validation):
        if not isinstance(file.uri, str) or not file.uri.startswith(_SCHEMES) or len(file.uri) > URI_CHARACTERS:
            return f"found the URI {str(file.uri)[:100]!r}, expected http://, https:// or s3://"
        if not file.uri.isprintable() or "?" in file.uri or "@" in file.uri.split("/")[2]:
            return "a URI must have no query, name or password, because everyone can read the manifest"
        if type(file.size) is not int or type(file.rows) is not int or min(file.size, file.rows) < 1:
            return f"{file.uri}: found {file.size!r} bytes and {file.rows!r} rows"
        if len(file.blocks) != -(-file.size // origin.block_bytes) or not all(map(is_sha256, file.blocks)):
            return (
                f"{file.uri}: found {len(file.blocks)} hashes of blocks of {origin.block_bytes} for {file.size} bytes"
            )
    if origin.held_out:
        if not is_sha256(origin.held_out) or origin.validation:
            return "held-out rows need a sha256 and no files of their own"
        expected: tuple[int, int] = (train + validation, 0)
    else:
        expected = (train, validation)
    actual = (rows_of(origin.train), rows_of(origin.validation))
    return None if actual == expected else f"its files have {actual[0]} and {actual[1]} rows, expected {expected}"
