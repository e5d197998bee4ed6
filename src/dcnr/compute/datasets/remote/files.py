"""Downloads or locates a user's data sources as local files, so that all readers only need to handle files."""

from __future__ import annotations

import glob
import os
import shutil
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path, PurePath, PurePosixPath
from typing import TYPE_CHECKING, Any
from urllib.parse import quote, unquote, urlsplit

from dcnr.base.installation import extra_command
from dcnr.base.limits import Limits
from dcnr.base.platform.durable import portable_name
from dcnr.base.sizes import mb
from dcnr.compute.datasets.remote.addresses import Permission
from dcnr.compute.datasets.remote.remote_file import UNKNOWN, RemoteFile
from dcnr.compute.datasets.remote.saved import belonging, below, check_selected, saved_files
from dcnr.compute.datasets.remote.splits import Splits, splits
from dcnr.compute.datasets.remote.web import Web, WebPage, shown
from dcnr.errors import InvalidData, NotInThisVersion, Refused, Unavailable, UsageError
from dcnr.model.io.file_kinds import is_data, is_of_program

if TYPE_CHECKING:
    from dcnr.compute.datasets.remote.buckets import Buckets

_NAME_CHARACTERS = 200
_FILE_NAME_BYTES = 120
_DESCRIPTION_BYTES = 16 << 20
"""Size limit for a metadata file of a saved dataset."""
Progress = Callable[[str, int, int], None]


@dataclass(frozen=True, slots=True, kw_only=True)
class Files:
    """Local paths and globs of a dataset's splits. ``validation`` is empty unless the source has such a split."""

    train: Sequence[str | Path]
    validation: Sequence[str | Path]
    unused: Sequence[str]
    """Names of a dataset's ``test`` files that are not used. They are the validation data only if there is no validation split."""
    uris: Mapping[str, str]
    """URI of each downloaded file by local path, to refer to it instead of storing it. Only with range requests and no (secret) query."""
    name: str
    """Default name of the dataset, if the first source is a URI or a folder of ``datasets``; otherwise empty."""


class Sources:
    """Opens a user's data sources: files on web servers and in S3 buckets, and folders in the layout of the ``datasets`` library."""

    def __init__(self, permission: Permission, buckets: Callable[[], Buckets], limits: Limits) -> None:
        """``buckets`` creates the S3 reader lazily, because its library takes 20 MB."""
        self.permission = permission
        self._web = Web(permission, limits)
        self._buckets = buckets
        self._limits = limits

    def open(self, uri: str) -> list[RemoteFile]:
        """Returns the files that a URI names. Raises :class:`NotInThisVersion` for an unknown scheme, and as :class:`RemoteFile`."""
        match urlsplit(uri).scheme.lower():
            case "http" | "https":
                return self._open_web(uri)
            case "s3":
                return self._buckets().open(uri)
            case scheme:
                raise NotInThisVersion(
                    f"data at {shown(uri)}: {scheme}:// is not supported in this version; give http://, https://, s3://, a "
                    "file, a folder or a glob"
                )

    def _open_web(self, uri: str) -> list[RemoteFile]:
        """Opens one web file, or the files of a saved dataset: servers do not list folders, but the dataset's metadata names them."""
        try:
            return [self._web.open(uri)]
        except (Refused, WebPage):
            parts = urlsplit(uri)

            def opened(name: str) -> RemoteFile:
                path = f"{parts.path.rstrip('/')}/{quote(name)}"
                return self._web.open(parts._replace(path=path).geturl())

            def read(name: str) -> bytes | None:
                try:
                    return _content(opened(name))
                except (Refused, WebPage):
                    return None

            files = {} if is_data(PurePosixPath(parts.path)) else saved_files(shown(uri), read)
            if not files:
                raise
            return [replace(opened(file), name=name) for name, file in files.items()]

    def read(self, uri: str, size: int, start: int, length: int) -> bytes:
        """Read a byte range of a file that a peer has named. Buckets must be on the allowlist. Raises the errors of :class:`RemoteFile`."""
        if uri.startswith("s3://"):
            self.permission.check_bucket(uri)
            return self._buckets().read(uri, start, length)
        return self._web.read(uri, size, start, length)

    @contextmanager
    def as_files(self, given: Sequence[str | Path], progress: Progress) -> Iterator[Files]:
        """Yields the sources as local files. Downloads last until the block ends; errors in the block name the URI, not the copy.

        ``progress`` gets (activity, bytes done, total or 0) and may raise to cancel. Before downloading, raises :class:`InvalidData` if the
        files exceed the size limit, and :class:`Unavailable` if they do not fit on the disk.
        """
        train: list[str | Path] = []
        validation: list[str | Path] = []
        unused: list[str] = []
        default = ""
        with tempfile.TemporaryDirectory(prefix="dcnr-data-", ignore_cleanup_errors=True) as scratch:
            names: dict[str, str] = {}
            """Original name of each local copy, for error messages."""
            uris: dict[str, str] = {}
            selected = _selected(given)
            if selected is not None:
                train = [_readable(path, Path(scratch), names) for path in selected.train]
                validation = [_readable(path, Path(scratch), names) for path in selected.validation]
                unused = [*selected.unused]
            for number, item in enumerate(given if selected is None else ()):
                folder = Path(scratch) / str(number)
                layout, local = self._found(item, folder, names, uris, progress)
                if layout is None:
                    train.extend(_readable(path, folder, names) for path in local.values())
                else:
                    train.extend(_readable(local[name], folder, names) for name in layout.train)
                    validation.extend(_readable(local[name], folder, names) for name in layout.validation)
                    unused.extend(layout.unused)
                if number == 0 and (layout is not None or _is_uri(item)):
                    default = _default_name(item, layout is not None)
            try:
                yield Files(train=train, validation=validation, unused=unused, uris=uris, name=default)
            except (InvalidData, UsageError) as error:
                text = str(error)
                for copy, name in names.items():
                    text = text.replace(copy, name)
                if text == str(error):
                    raise
                raise type(error)(text) from error

    def _found(
        self, item: str | Path, folder: Path, names: dict[str, str], uris: dict[str, str], progress: Progress
    ) -> tuple[Splits | None, Mapping[str, str | Path]]:
        """Returns a source's splits and its local files by name, downloading URIs. A path or glob without splits is returned as it is."""
        if not _is_uri(item):
            path = Path(os.path.expanduser(item))
            everything = {p.relative_to(path).as_posix(): p for p in path.rglob("*")} if path.is_dir() else {}
            inside = {n: p for n, p in everything.items() if p.is_file() and not is_of_program(PurePosixPath(n))}
            files = belonging(str(path), inside, below(path))
            layout = splits(str(path), list(files))
            return layout, {str(item): item} if layout is None else {name: inside[files[name]] for name in files}
        uri = str(item)
        opened = {source.name: source for source in self.open(uri)}
        there = {name: one for name, one in opened.items() if not is_of_program(PurePosixPath(name))} or opened
        files = belonging(shown(uri), there, lambda name: _content(there[name]) if name in there else None)
        layout = splits(shown(uri), list(files))
        chosen = files if layout is None else (*layout.train, *layout.validation)
        sources = [replace(there[files[name]], name=name) for name in chosen]
        self._check_size(shown(uri), sources)
        total = 0 if any(source.size == UNKNOWN for source in sources) else sum(source.size for source in sources)
        done = 0
        copies: dict[str, str | Path] = {}
        for number, source in enumerate(sources):
            copy = folder / str(number) / _plain(source.name)
            copy.parent.mkdir(parents=True, exist_ok=True)
            names[str(copy)] = source.uri
            if source.ranges and "?" not in uri:
                uris[str(copy)] = source.uri
            for size in self._copied(source, copy):
                done += size
                progress("downloading", done, total)
            copies[source.name] = copy
        return layout, copies

    def _check_size(self, uri: str, sources: Iterable[RemoteFile]) -> None:
        size = sum(max(0, source.size) for source in sources)
        if size > self._limits.source_bytes:
            raise InvalidData(f"{uri}: {mb(size)}, more than {mb(self._limits.source_bytes)}: add it in parts")
        free = shutil.disk_usage(tempfile.gettempdir()).free
        if size > free:
            raise Unavailable(
                f"{uri}: {mb(size)}, but {tempfile.gettempdir()} has only {mb(free)} free: set TMPDIR to a folder with more"
            )

    def _copied(self, source: RemoteFile, copy: Path) -> Iterator[int]:
        """Download a remote file to ``copy``, and yield the size of each chunk written, for progress."""
        if source.size == 0:
            raise InvalidData(f"{source.uri}: empty")
        arrived = 0
        with copy.open("wb") as file:
            for chunk in source.chunks():
                arrived += len(chunk)
                if source.size == UNKNOWN and arrived > self._limits.source_bytes:
                    raise InvalidData(f"{source.uri}: more than {mb(self._limits.source_bytes)}")
                try:
                    file.write(chunk)
                except OSError as error:
                    raise Unavailable(f"{source.uri}: cannot be copied to {copy.parent}: {error.strerror}") from error
                yield len(chunk)


def _content(source: RemoteFile) -> bytes:
    """Download a metadata file of a saved dataset. Raises :class:`InvalidData` if it is too large for one."""
    data = b""
    for chunk in source.chunks():
        data += chunk
        if len(data) > _DESCRIPTION_BYTES:
            raise InvalidData(f"{source.uri}: more than {_DESCRIPTION_BYTES} bytes, expected a list of files")
    return data


def _selected(given: Sequence[str | Path]) -> Splits | None:
    """Infers the splits of local files that are given one by one or by globs; ``None`` if their names do not indicate splits."""
    files: list[str] = []
    for item in given:
        path = os.path.expanduser(item)
        if _is_uri(item) or os.path.isdir(path):
            return None
        if os.path.isfile(path):
            files.append(path)
        else:
            matches = filter(os.path.isfile, sorted(glob.glob(path, recursive=True)))
            files += (m for m in matches if os.path.getsize(m) and not is_of_program(PurePath(os.path.basename(m))))
    if len(files) < 2:
        return None
    check_selected(files)
    if len({Path(file).absolute().drive.lower() for file in files}) > 1:  # On Windows, they have no common folder.
        if splits("", [os.path.basename(file) for file in files], selected=True) is not None:
            raise UsageError("the files of the splits are on several drives: put them on one")
        return None
    # The folders above the files may have any name.
    above = os.path.commonpath([os.path.dirname(os.path.abspath(file)) for file in files])
    named = {PurePath(os.path.relpath(os.path.abspath(file), above)).as_posix(): file for file in files}
    layout = splits(above, list(named), selected=True)
    if layout is None:
        return None
    train, validation, unused = (
        tuple(named[name] for name in part) for part in (layout.train, layout.validation, layout.unused)
    )
    return Splits(train=train, validation=validation, unused=unused)


def _plain(name: str) -> str:
    """Turns a server's name for a file into a safe local file name with the same extension."""
    last = "".join(c if c.isprintable() else "_" for c in name.rpartition("/")[2])
    return portable_name(last.encode()[-_FILE_NAME_BYTES:].decode(errors="ignore")) or "data"


def _is_uri(item: str | Path) -> bool:
    return isinstance(item, str) and "://" in item


def _default_name(item: str | Path, folder: bool) -> str:
    name = PurePosixPath(shown(str(item)).rstrip("/")).name if _is_uri(item) else PurePath(item).name
    plain = unquote(name if folder else PurePosixPath(name).stem)
    return "".join(c if c.isprintable() else "_" for c in plain)[:_NAME_CHARACTERS]


def _readable(path: str | Path, folder: Path, names: dict[str, str]) -> str | Path:
    """Converts an arrow file to a parquet copy, which all readers support. Other paths are returned unchanged."""
    given = Path(path)
    if given.suffix.lower() != ".arrow" or not given.is_file():
        return path
    copy = folder / "parquet" / f"{len(names)}.parquet"
    names[str(copy)] = names.get(str(path), str(path))
    _write_parquet(given, copy, names[str(copy)])
    return copy


def _write_parquet(path: Path, copy: Path, name: str) -> None:
    """Convert an arrow file to parquet, batch by batch. Raises :class:`InvalidData`."""
    try:
        import pyarrow
        from pyarrow import ipc, parquet
    except ImportError as error:
        raise UsageError(f"{name}: arrow needs pyarrow: {extra_command('parquet')}") from error
    copy.parent.mkdir(parents=True, exist_ok=True)
    try:
        with pyarrow.memory_map(str(path)) as file:
            # ``datasets`` writes Arrow's stream format; other programs write its file format, which starts with this magic number.
            is_file = file.read(6) == b"ARROW1"
            file.seek(0)
            reader: Any = ipc.open_file(file) if is_file else ipc.open_stream(file)
            batches = (reader.get_batch(n) for n in range(reader.num_record_batches)) if is_file else reader
            with parquet.ParquetWriter(copy, reader.schema) as writer:
                for batch in batches:
                    writer.write_batch(batch)
    except (pyarrow.ArrowException, OSError) as error:
        raise InvalidData(f"{name}: cannot be read: {error}") from error
