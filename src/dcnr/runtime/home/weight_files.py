"""The files of a PNode's weight cache: the objects of releases and of served checkpoints, shared by all sessions and kept across restarts.

``<sha256>.safetensors`` is a complete object, whose hash is checked before every use. ``<sha256>.part`` collects the pieces of one.
``<hash>.packed`` has a model's weights as serving processes map them, after a line with the names of the files that it was made from.
It outlives them: those that it replaces make room for any other work.
``<hash>.gguf`` beside it has the same for a GPU, lives no longer, and makes room for any other work.
:mod:`dcnr.pnode.weight_cache` decides what is downloaded and what is in use.
"""

from __future__ import annotations

import errno
import hashlib
import os
import shutil
import sys
import time
from collections.abc import Collection, Mapping
from contextlib import nullcontext, suppress
from itertools import chain
from pathlib import Path

from dcnr.base.limits import LIMITS
from dcnr.base.platform import files
from dcnr.base.platform.durable import TEMPORARY, Content, open_file, pieces, remove, replace_same, replacing
from dcnr.base.sizes import mb
from dcnr.errors import DISK_LIMIT, CorruptObject, Refused
from dcnr.ids import Sha256, is_sha256
from dcnr.model.packed_base import PackedBase
from dcnr.model.weight_formats import GGUF_COPY, OBJECT, PACKED
from dcnr.protocol.session.pieces import Piece
from dcnr.runtime.home.home_cleanup import cached_files
from dcnr.runtime.home.home_space import HomeSpace, on_disk

_WHOLE, _PARTIAL = OBJECT, ".part"
_DERIVED = PACKED, GGUF_COPY
_UNREADABLE = ""
"""A name that no file has, which stands for the sources of packed weights whose first line is damaged."""
_HEADER_BYTES = 16 << 20
"""Bound on the first line of packed weights, which has 77 bytes for each VNode."""


class WeightFiles:
    """The weight cache in ``folder``. Implements :class:`~dcnr.runtime.driver.ports.WeightFiles`. Calls block, and raise ``OSError``."""

    def __init__(self, folder: Path, space: HomeSpace) -> None:
        self._folder, self._space = folder, space
        space.unused_weights, space.gpu_copies = self._unused, self._gpu_copies
        space.replaced_weights = self._replaced_files
        self._in_use: set[Sha256] = set()
        """The objects that the newest :meth:`reserve` has named, and those that were used since. Only replaced ones are
        evicted."""
        self._packed: Collection[PackedBase] = ()
        """The packed files that the newest :meth:`reserve` has named."""
        self.limit_bytes = LIMITS.weight_cache_bytes
        """Size beyond which objects that are not in use are evicted, the least recently used first."""
        self.nearby: tuple[Path, ...] = ()
        """Folders with the weights of releases in stores on this machine. They are hard-linked instead of copied, if possible."""

    def path(self, sha256: Sha256, suffix: str = _WHOLE) -> Path:
        if not is_sha256(sha256):
            raise OSError(errno.EINVAL, f"{sha256!r:.80} is not a sha256")
        return self._folder / f"{sha256}{suffix}"

    def verified(self, sha256: Sha256) -> str | None:
        self._use(sha256)
        return str(self.path(sha256)) if _is_intact(self.path(sha256), sha256) or sha256 in self.replaced() else None

    def replaced(self) -> frozenset[Sha256]:
        missing = self._missing_packed()
        objects = frozenset[Sha256]().union(*(base.replaces for base in self._packed))
        return objects.difference(*(base.replaces for base in missing))

    def _missing_packed(self) -> list[PackedBase]:
        return [base for base in self._packed if not (self._folder / base.name).exists()]

    def peak_bytes(self, objects: Mapping[Sha256, int], base: PackedBase) -> int:
        """Returns the most that the ``objects`` of a model (hash to size) will take with their packed form, which is
        written beside them."""
        replaced = base.replaces if (self._folder / base.name).exists() else frozenset()
        linked = {sha256 for sha256 in objects for folder in self.nearby if (folder / self.path(sha256).name).exists()}
        return base.size_bytes + sum(objects[sha256] for sha256 in objects.keys() - replaced - linked)

    def keep(self, sha256: Sha256, data: Content) -> str:
        self._folder.mkdir(parents=True, exist_ok=True)
        self._use(sha256)
        remove(self.path(sha256, _PARTIAL))
        with self._space.claim(len(data)), replacing(self.path(sha256), same=True) as file:
            file.writelines(pieces(data))
        return str(self.path(sha256))

    def _use(self, sha256: Sha256) -> None:
        with self._space.lock:
            self._in_use.add(sha256)

    # --- pieces ---------------------------------------------------------------------------------------------

    def write(self, piece: Piece, data: bytes) -> None:
        with open(files.open_descriptor(self.path(piece.sha256, _PARTIAL), os.O_WRONLY | os.O_CREAT), "wb") as file:
            growth = piece.offset + len(data) - os.fstat(file.fileno()).st_size  # The holes before it count as written.
            with self._space.claim(growth) if growth > 0 else nullcontext():
                file.seek(piece.offset)
                file.write(data)
                file.flush()

    def read(self, piece: Piece) -> bytes | None:
        for suffix in (_WHOLE, _PARTIAL, _WHOLE):  # The partial file may become the whole one in between.
            with suppress(FileNotFoundError), open_file(self.path(piece.sha256, suffix)) as file:
                file.seek(piece.offset)
                if len(data := file.read(piece.size_bytes)) == piece.size_bytes:
                    return data
        return None

    def install(self, sha256: Sha256) -> None:
        if not _is_intact(self.path(sha256, _PARTIAL), sha256):
            raise CorruptObject(f"the pieces of {sha256[:12]} were damaged or deleted on this disk")
        files.retrying(replace_same, self.path(sha256, _PARTIAL), self.path(sha256))

    # --- space ----------------------------------------------------------------------------------------------

    def spare_bytes(self) -> int:
        return self._space.high_water_bytes - self._space.used_bytes

    def make_room(self, size_bytes: int) -> bool:
        with self._space.lock:
            sizes, unused = {file: stat.st_size for file, stat in self._files()}, self._unused()
            excess_bytes = sum(sizes.values()) + size_bytes - self.limit_bytes
            # Two models must not evict each other's GGUF files in turn.
            room_bytes = self._space.scan()[0] - sum(on_disk(sizes.get(file, 0)) for file in self._gpu_copies())
            if excess_bytes > sum(sizes.get(file, 0) for file in unused) or room_bytes < size_bytes:
                return False
            for file in unused:
                if excess_bytes > 0:
                    with suppress(OSError):  # Windows keeps a file that is mapped.
                        file.unlink()
                        excess_bytes -= sizes.get(file, 0)
            return excess_bytes <= 0 and self._space.make_room(size_bytes)

    def reserve(
        self, wanted: Mapping[Sha256, int], keep: Collection[Sha256], packed: Collection[PackedBase] = ()
    ) -> tuple[tuple[Sha256, ...], str, str]:
        problem = reason_code = ""
        try:
            self._folder.mkdir(parents=True, exist_ok=True)
            with self._space.lock:
                self._in_use, self._packed = {*keep, *wanted}, packed
                self._make_room(wanted, self._in_use)
        except Refused as error:
            problem, reason_code = str(error), error.reason_code
        except OSError as error:
            problem = f"its home folder cannot be written: {error.strerror}"
        return tuple(Sha256(file.stem) for file, _ in self._files() if file.suffix == _WHOLE), problem, reason_code

    def _make_room(self, wanted: Mapping[Sha256, int], keep: Collection[Sha256]) -> None:
        for sha256 in wanted:
            for folder in self.nearby:
                with suppress(OSError):  # It is here already, it is no release, or the store is on another file system.
                    os.link(folder / self.path(sha256).name, self.path(sha256))
        self.drop_packed()
        for sha256 in keep:
            with suppress(OSError):
                os.utime(self.path(sha256))  # Mark it as recently used.
        absent = wanted.keys() - self.replaced()
        missing = {sha256: wanted[sha256] for sha256 in absent if not self.path(sha256).exists()}
        needed = total = sum(missing.values())
        growth = sum(map(on_disk, missing.values()))
        for file, stat in self._files():
            if file.suffix != _PARTIAL:
                total += stat.st_size
            elif file.stem in missing:
                allocated = getattr(stat, "st_blocks", stat.st_size // 512) * 512  # Windows fills holes.
                needed -= min(allocated, missing[Sha256(file.stem)])
                growth -= stat.st_size
            elif file.stem not in keep or self.path(Sha256(file.stem)).exists():
                remove(file)
        copies = self._gpu_copies()
        for file in (*self._unused(), *self._replaced_files(), *copies):
            if total <= self.limit_bytes and (not needed or self._free_bytes() >= needed + LIMITS.cache_spare_bytes):
                break
            with suppress(FileNotFoundError, PermissionError):  # Windows keeps a file that is mapped.
                size_bytes = file.stat().st_size
                if file in copies and self._free_bytes() + size_bytes < needed + LIMITS.home_free_least_bytes:
                    break  # The model is refused anyway.
                file.unlink()
                total -= size_bytes
        if needed and (free := self._free_bytes()) < needed + LIMITS.home_free_least_bytes:
            raise Refused(
                f"the disk of its home folder is too full for the model: its weights need {mb(needed)}, and {mb(free)} are free"
            )
        if not self._space.make_room(growth) and missing:
            limit = mb(self._space.effective_limit_bytes)
            raise Refused(
                f"{DISK_LIMIT} of {limit} has no room for the model, whose weights need {mb(growth)} more",
                reason_code="disk_limit",
            )
        unpacked_bytes = sum(on_disk(base.size_bytes) for base in self._missing_packed())
        if wanted and unpacked_bytes and growth + unpacked_bytes <= self._space.scan()[0]:
            self._space.make_room(growth + unpacked_bytes)  # The process that packs them evicts nothing.
        for sha256 in missing:  # A standby on this machine waits for these downloads instead of repeating them.
            os.close(files.open_descriptor(self.path(sha256, _PARTIAL), os.O_WRONLY | os.O_CREAT))

    def _unused(self) -> list[Path]:
        """Lists the complete objects and packed weights that are not in use, the least recently used first. Of a model
        with packed weights, the large objects come first and the packed weights last, so that the rest may still be
        enough."""
        names = {f"{sha256}{_WHOLE}" for sha256 in self._in_use}
        stats = {file: stat for file, stat in self._files() if file.suffix != _PARTIAL}
        sources = {file: _made_from(file) if file.suffix in _DERIVED else {file.name} for file in stats}
        ranks = {file.name: (stat.st_mtime_ns, 0) for file, stat in stats.items()}
        sizes = {file.name: stat.st_size for file, stat in stats.items()}
        for packed in (file for file in stats if file.suffix == PACKED):
            present = sources[packed] & sizes.keys()
            used_ns = max(ranks[name][0] for name in (packed.name, *present))
            ranks |= {name: (used_ns, -sizes[name]) for name in present} | {packed.name: (used_ns, 1)}
        return sorted((file for file in stats if not sources[file] <= names), key=lambda file: ranks[file.name])

    def _replaced_files(self) -> list[Path]:
        """Lists the objects that packed weights replace, except hard links to a store's files, whose deletion frees
        nothing."""
        replaced = self.replaced()
        return [
            file
            for file, stat in self._files()
            if file.suffix == _WHOLE and file.stem in replaced and stat.st_nlink == 1
        ]

    def _gpu_copies(self) -> list[Path]:
        """Lists the GGUF files of the weights in use, except on Windows, which does not delete them while they are mapped."""
        if sys.platform == "win32":
            return []
        unused = self._unused()
        return [file for file, _ in self._files() if file.suffix == GGUF_COPY and file not in unused]

    def drop_packed(self, unneeded: Collection[Sha256] = ()) -> None:
        """Deletes packed weights and their GGUF copies if they were made from an ``unneeded`` object, if they cannot be
        read, or if their serving process ended while it wrote them."""
        for file in chain.from_iterable(self._folder.glob(TEMPORARY.format(f"*{suffix}")) for suffix in _DERIVED):
            with suppress(OSError):
                if time.time() - file.stat().st_mtime > LIMITS.engine_step_s:
                    file.unlink()
        names = {_UNREADABLE, *(f"{sha256}{_WHOLE}" for sha256 in unneeded)}
        for file in [
            file for file in cached_files(self._folder) if file.suffix in _DERIVED and _made_from(file) & names
        ]:
            with suppress(OSError):
                file.unlink()

    def _free_bytes(self) -> int:
        return shutil.disk_usage(self._folder).free

    def _files(self) -> list[tuple[Path, os.stat_result]]:
        """Lists the files of the cache, the least recently used first."""
        cached = []
        for file in cached_files(self._folder):
            with suppress(OSError):  # It has just been deleted.
                cached += [(file, file.stat())] if file.suffix in (_WHOLE, _PARTIAL, *_DERIVED) else []
        return sorted(cached, key=lambda each: each[1].st_mtime_ns)


def packed_from(folder: Path) -> tuple[Sha256, ...]:
    """Returns the objects from which the packed weights in a weight cache were made."""
    names = {name for file in folder.glob(f"*{PACKED}") for name in _made_from(file)} - {_UNREADABLE}
    return tuple(sorted(Sha256(name.removesuffix(_WHOLE)) for name in names))


def _made_from(packed: Path) -> set[str]:
    """The names of the files that packed weights were made from, or :data:`_UNREADABLE`."""
    with suppress(OSError), packed.with_suffix(PACKED).open(encoding="latin-1") as file:
        names = set(file.readline(_HEADER_BYTES).split())
        if names and all(is_sha256(name.removesuffix(_WHOLE)) for name in names):
            return names
    return {_UNREADABLE}


def _is_intact(path: Path, sha256: Sha256) -> bool:
    """Whether a file exists and has this hash. A damaged one is deleted."""
    try:
        with open_file(path) as file:
            if hashlib.file_digest(file, "sha256").hexdigest() == sha256:
                return True
    except FileNotFoundError:
        return False
    remove(path)
    return False
