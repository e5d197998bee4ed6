"""Expands a user's paths, folders and globs into files, and derives the default name of their dataset."""

from __future__ import annotations

import glob
import os
import sysconfig
from collections.abc import Sequence
from pathlib import Path, PurePath

from dcnr.errors import InvalidData, NotInThisVersion, UnknownName
from dcnr.model.io.file_kinds import COMPRESSED, is_of_program

PYTHON_CORPUS_BYTES_MIN = 5_000_000


def python_corpus() -> list[Path]:
    """Lists sample text for demos and benchmarks: the sources of Python's standard library, without tests and data, in a fixed order.

    Raises :class:`InvalidData` if they have less than 5 MB, because some systems install the library compiled or in parts.
    """
    root = Path(sysconfig.get_path("stdlib"))
    left_out = {
        "test",
        "tests",
        "idle_test",
        "encodings",
        "pydoc_data",
        "site-packages",
        "dist-packages",
        "__pycache__",
    }
    files = [
        path
        for path in root.rglob("*.py")
        if not left_out & set(path.relative_to(root).parts[:-1]) and path.is_file() and path.stat().st_size > 0
    ]
    size = sum(path.stat().st_size for path in files)
    if size < PYTHON_CORPUS_BYTES_MIN:
        raise InvalidData(
            f"Python's standard library at {root} has {size} bytes of source, fewer than {PYTHON_CORPUS_BYTES_MIN}: "
            "give your own text with --data"
        )
    return sorted(files, key=lambda path: path.relative_to(root).as_posix())


def data_files(given: Sequence[str | Path]) -> list[Path]:
    """The files that paths, folders and globs match, each once. Raises :class:`InvalidData` if one matches none."""
    files: list[Path] = []
    for item in given:
        text = str(item)
        if "://" in text:
            raise NotInThisVersion(f"data at {text}: not supported in this version; give a file, a folder or a glob")
        # Unlike pathlib, this does not fail for an unknown user, so the file is reported as missing.
        path = Path(os.path.expanduser(text))
        if path.is_file():
            if path.stat().st_size == 0:
                raise InvalidData(f"{path}: empty")
            files.append(path)
            continue
        if path.is_dir():
            inside = [p for p in path.rglob("*") if not is_of_program(p.relative_to(path))]
        elif path.exists():
            raise InvalidData(f"{path}: neither a file nor a folder")
        else:
            matches = [Path(match) for match in glob.glob(str(path), recursive=True)]
            if not matches:
                raise UnknownName(f"{path}: file, folder or match not found")
            inside = [match for match in matches if not is_of_program(PurePath(match.name))] or matches
        # Ignore empty files in a folder, which are common (``__init__.py``). An empty file that was given itself is an error.
        chosen = sorted((p for p in inside if p.is_file() and p.stat().st_size > 0), key=lambda p: p.parts)
        if not chosen:
            raise InvalidData(f"{path}: the folder has no files, or only empty ones")
        files.extend(chosen)
    if not files:
        raise InvalidData("no data files were named")
    return list(dict.fromkeys(files))


def default_name(first: str | Path) -> str:
    """Returns the default name of a dataset: the stem of its first path."""
    path = Path(first)
    if path.suffix.lower() in COMPRESSED:
        path = path.with_suffix("")
    name = path.stem.strip("*?[] ") or path.absolute().parent.name or "text"
    # The file's name may contain invalid UTF-8.
    return "".join(character if character.isprintable() else "\ufffd" for character in name[:200])
