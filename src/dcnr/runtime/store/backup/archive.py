"""The file of a backup: a tar archive in the GNU format, which can be used as a store while it is written and after it is verified.

::

    dcnr-backup/FORMAT         the first member: the format of the store
    dcnr-backup/<key>          the objects of the store
    dcnr-backup/deleted        zeros in place of an object that the store has deleted during the backup, any number of times
    dcnr-backup/backup.json    a :class:`Description`
    dcnr-backup/SHA256SUMS     the last member: the hashes of the others, for ``sha256sum --check``
"""

from __future__ import annotations

import hashlib
import json
import os
import tarfile
import time
from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import asdict, dataclass
from typing import BinaryIO, NamedTuple

from dcnr.base.json_documents import parsing
from dcnr.base.limits import LIMITS, STORE_FORMAT
from dcnr.base.platform.durable import PIECE_BYTES
from dcnr.community.people.log import SNAPSHOTS
from dcnr.errors import AlreadyExists, CorruptObject, NotFound, ProtocolError, StoreError
from dcnr.ids import Sha256, sha256_of
from dcnr.model.graph import json_bytes
from dcnr.protocol.session.standby import QUEUE
from dcnr.runtime.store.names import checked
from dcnr.runtime.store.replication import layout

PREFIXES = (*layout.LASTING, SNAPSHOTS, QUEUE)
"""Key prefixes of the objects in a backup."""
Progress = Callable[[str, int, int], None]
"""Gets an activity, the bytes that are done, and all bytes or 0."""

_FOLDER = "dcnr-backup/"
_FORMAT, _DELETED, _DESCRIPTION, _SUMS = "FORMAT", "deleted", "backup.json", "SHA256SUMS"
_BLOCK_BYTES = tarfile.BLOCKSIZE
_END = bytes(2 * _BLOCK_BYTES)
_NAME_BYTES_MOST = 2 * _BLOCK_BYTES
_SMALL_BYTES_MOST = 256 << 20
"""Largest object of a kind that is read into memory whole. The largest real ones, tokenizers and snapshots, have a tenth of it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Description:
    """The facts about a backup that are not in its objects."""

    stores: tuple[str, ...]
    """Ids of the store and its predecessors, as in :class:`~dcnr.protocol.session.lineage.Lineage`."""
    complete_unix_s: int
    """Time up to which the backup has everything; 0 = it was made from a copy that was never complete."""
    omitted: tuple[str, ...] = ()
    """Keys of the weights that were left out, because they can be downloaded. Each contains its object's hash."""
    encoder: str = ""
    encoder_revision: str = ""
    """The name and the commit on the Hub of an encoder that was left out. A commit without a name is one of the small encoder."""


class _Member(NamedTuple):
    start: int
    """Offset of the member's bytes in the file."""
    size: int
    sha256: bytes


class Archive:
    """The :class:`~dcnr.runtime.driver.ports.Store` in an open backup file, for one task. Its methods block, and raise ``OSError`` too.

    Call :meth:`begin` for an empty file, and :meth:`verify` for a finished one. ``url`` names the file in messages.
    """

    def __init__(self, file: BinaryIO, url: str, progress: Progress | None = None) -> None:
        self.url = url
        self.omitted: set[str] = set()
        """Keys that count as present, so that nothing copies or misses them."""
        self._file = file
        self._progress = progress or (lambda activity, done, total: None)
        self._members: dict[str, _Member] = {}
        self._end = 0
        self._unix_s = int(time.time())

    # --- writing --------------------------------------------------------------------------------------------

    async def begin(self) -> None:
        await self.create(_FORMAT, b"%d\n" % STORE_FORMAT)

    async def finish(self, description: Description) -> None:
        await self.create(_DESCRIPTION, json_bytes(asdict(description)))
        await self.create(_SUMS, b"".join(self._sums()))
        self._file.seek(self._end)
        self._file.write(_END)
        self._file.truncate()

    async def create(self, key: str, data: bytes) -> None:
        async def chunks() -> AsyncIterator[bytes]:
            yield data

        await self.create_from(key, chunks(), sha256_of(data))

    async def create_from(self, key: str, chunks: AsyncIterator[bytes], sha256: Sha256) -> None:
        """Appends a member. After a failure, the next one overwrites what was written."""
        if key in self._members:
            raise AlreadyExists(f"{key} exists in {self.url}")
        start, size, digest = self._end + _header_bytes(checked(key)), 0, hashlib.sha256()
        self._file.seek(start)
        async for chunk in chunks:
            digest.update(chunk)
            size += self._file.write(chunk)
            self._progress("writing", start + size, 0)
        if digest.hexdigest() != sha256:
            raise CorruptObject(f"{key} is refused: the hash of the {size} received bytes is wrong")
        self._file.write(bytes(_padded(size) - size))
        self._file.seek(self._end)
        self._file.write(self._header(key, size))
        self._members[key], self._end = _Member(start, size, digest.digest()), start + _padded(size)

    async def delete(self, key: str) -> None:
        """Overwrites a member with zeros, so that the file has no withdrawn text."""
        self.omitted.discard(key)
        if (member := self._members.pop(key, None)) is not None:
            first, end = member.start - _header_bytes(key), member.start + _padded(member.size)
            self._file.seek(first)
            self._file.write(self._header(_DELETED, end - first - _BLOCK_BYTES))
            for offset in range(first + _BLOCK_BYTES, end, PIECE_BYTES):
                self._file.write(bytes(min(PIECE_BYTES, end - offset)))

    async def put_hint(self, key: str, data: bytes) -> None:
        await self.delete(key)
        await self.create(key, data)

    def _header(self, key: str, size: int) -> bytes:
        header = tarfile.TarInfo(_FOLDER + key)
        header.size, header.mode, header.mtime = size, 0o600, self._unix_s
        return header.tobuf(tarfile.GNU_FORMAT)

    def _sums(self) -> Iterator[bytes]:
        return (f"{member.sha256.hex()}  {key}\n".encode() for key, member in self._members.items())

    # --- verifying ------------------------------------------------------------------------------------------

    async def verify(self) -> Description:
        """Reads the whole file. Raises :class:`CorruptObject` with its name, unless it is a complete and undamaged backup."""
        self._members, self._end = {}, 0
        file_bytes = self._file.seek(0, os.SEEK_END)
        self._check_format(file_bytes)
        try:
            self._read_members(file_bytes)
            with parsing(_DESCRIPTION):
                saved = json.loads(await self.get(_DESCRIPTION))
                description = Description(
                    stores=(str(saved["stores"][0]), *map(str, saved["stores"][1:])),
                    complete_unix_s=int(saved["complete_unix_s"]),
                    omitted=tuple(map(checked, saved["omitted"])),
                    encoder=str(saved.get("encoder", "")),
                    encoder_revision=str(saved["encoder_revision"]),
                )
        except EOFError:
            raise CorruptObject(f"{self.url} is cut off after {file_bytes:,} bytes: copy it again") from None
        except (tarfile.HeaderError, ValueError, StoreError, ProtocolError) as error:
            raise CorruptObject(f"{self.url} is damaged ({error}): copy it again, or take another backup") from error
        self.omitted = set(description.omitted)
        return description

    def _check_format(self, file_bytes: int) -> None:
        if not begins_as_backup(self._file):
            raise CorruptObject(f"{self.url} is not a backup: expected a file that `dcnr backup` has written")
        self._file.seek(_BLOCK_BYTES)
        version = self._file.read(_BLOCK_BYTES).rstrip(b"\0")
        if version.strip().isdigit() and int(version) > STORE_FORMAT and file_bytes > 2 * _BLOCK_BYTES:
            raise CorruptObject(
                f"{self.url} is a backup of format {int(version)}, and this version reads up to format {STORE_FORMAT}: upgrade DCNR"
            )

    def _read_members(self, file_bytes: int) -> None:
        """Indexes and hashes the members. ``tarfile.open`` would take a cut for the end, and trust the size of an extended header."""
        while True:
            key, size = self._read_header()
            start = self._file.tell()
            self._end = start + _padded(size)
            if self._end + len(_END) > file_bytes:
                raise EOFError
            if key == _SUMS:
                break
            if key != _DELETED:
                self._members[key] = _Member(start, size, self._hash(key, start, size, file_bytes))
        for line in self._sums():
            if self._file.read(len(line)) != line:
                raise ValueError(f"{line.split()[1].decode()} does not have its hash")
        if self._file.tell() != start + size:
            raise ValueError("objects are missing")

    def _read_header(self) -> tuple[str, int]:
        """Returns the key and the size of the next member, and leaves the file at its bytes."""
        self._file.seek(self._end)
        header = tarfile.TarInfo.frombuf(self._read(_BLOCK_BYTES), "ascii", "strict")
        name = header.name
        if header.type == tarfile.GNUTYPE_LONGNAME and 0 < header.size <= _NAME_BYTES_MOST:
            name = self._read(_padded(header.size)).rstrip(b"\0").decode("ascii")
            header = tarfile.TarInfo.frombuf(self._read(_BLOCK_BYTES), "ascii", "strict")
        key = name.removeprefix(_FOLDER)
        is_known = key in (_FORMAT, _DELETED, _DESCRIPTION, _SUMS) or key.startswith(PREFIXES)
        if header.type != tarfile.REGTYPE or key == name or not is_known or checked(key) in self._members:
            raise ValueError(f"no backup has the member {name!r}")
        is_large = key.endswith(layout.LARGE) or key.startswith(layout.EVIDENCE) or key in (_DELETED, _SUMS)
        if not 0 <= header.size <= (LIMITS.object_bytes + _NAME_BYTES_MOST if is_large else _SMALL_BYTES_MOST):
            raise ValueError(f"{key} cannot have {header.size:,} bytes")
        return key, header.size

    def _hash(self, key: str, start: int, size: int, file_bytes: int) -> bytes:
        digest = hashlib.sha256()
        for offset in range(0, size, PIECE_BYTES):
            digest.update(self._read(min(PIECE_BYTES, size - offset)))
            self._progress("verifying", start + offset, file_bytes)
        if layout.hash_in(key) not in (None, digest.hexdigest()):
            raise ValueError(f"{key} does not have its hash")
        return digest.digest()

    def _read(self, size: int) -> bytes:
        if len(data := self._file.read(size)) < size:
            raise EOFError
        return data

    # --- reading --------------------------------------------------------------------------------------------

    def _member(self, key: str) -> _Member:
        if key not in self._members:
            raise NotFound(f"{key} is not in {self.url}")
        return self._members[key]

    async def size(self, key: str) -> int:
        return 0 if key in self.omitted else self._member(key).size

    async def get(self, key: str, start: int = 0, length: int | None = None) -> bytes:
        member = self._member(key)
        left = max(member.size - start, 0)
        self._file.seek(member.start + start)
        return self._file.read(left if length is None else min(length, left))

    async def sha256(self, key: str) -> Sha256:
        """Returns the hash that an object had when it was written or verified."""
        return Sha256(self._member(key).sha256.hex())

    async def signed_get(self, key: str, valid_s: float) -> None:
        """Returns ``None``: a file has no presigned URLs."""

    async def list(self, prefix: str) -> list[str]:
        # This method must be the last one, because its name hides the type ``list``.
        keys = (key for keys in (self._members, self.omitted) for key in keys)
        return sorted(key for key in keys if key.startswith(prefix) and key.startswith(PREFIXES))


def begins_as_backup(file: BinaryIO) -> bool:
    """Whether an open file has the first bytes of a backup, finished or not."""
    first_name = f"{_FOLDER}{_FORMAT}\0".encode()
    file.seek(0)
    return file.read(len(first_name)) == first_name


def _padded(size: int) -> int:
    return size + -size % _BLOCK_BYTES


def _header_bytes(key: str) -> int:
    """Size of a member's header. A long name precedes it as a member of its own."""
    name_bytes = len(_FOLDER) + len(key)
    return _BLOCK_BYTES if name_bytes <= tarfile.LENGTH_NAME else 2 * _BLOCK_BYTES + _padded(name_bytes + 1)
