"""Finds an installed llama.cpp: its library, and the headers that describe it."""

from __future__ import annotations

import os
import shutil
import sys
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from dcnr.base.platform import machine
from dcnr.errors import ComputeError

FOLDER_VARIABLE: Final = "DCNR_LLAMA_CPP"
"""Environment variable with the folder of an installation, or of a source tree that has been built."""
_HEADERS: Final = ("llama.h", "ggml.h", "ggml-backend.h", "ggml-alloc.h")
_HEADER_FOLDERS: Final = ("include", "ggml/include", "Library/include", ".")
_LIBRARY_FOLDERS: Final = (
    "lib",
    "lib64",
    "lib/*-linux-gnu",
    "lib/*-linux-gnu/llama",
    "bin",
    "Library/bin",
    "build/bin",
    ".",
)
_LIBRARY_NAME: Final = {"darwin": "lib{}.dylib", "win32": "{}.dll"}.get(sys.platform, "lib{}.so")
_SYSTEM_PREFIXES: Final = ("/opt/homebrew", "/home/linuxbrew/.linuxbrew", "/usr/local", "/usr")
_PROGRAMS: Final = ("llama-server", "llama-cli")


@dataclass(frozen=True, slots=True, kw_only=True)
class Installation:
    """The files of one llama.cpp."""

    prefix: Path
    headers: tuple[Path, ...]
    libraries: tuple[Path, ...]
    """The library ``llama``, and those of ggml that it loads, as far as they were found."""

    @property
    def backends(self) -> Path:
        """The folder with ggml's loadable backends, unless the library was built to know another one."""
        programs = self.prefix / "bin"
        return programs if any(programs.glob("*ggml-cpu*")) else self.libraries[0].parent


def own_prefix(environment: Mapping[str, str]) -> Path:
    """The folder in which a volunteer may install llama.cpp for DCNR alone. Services find it without a variable."""
    return machine.state_folder(environment) / "llama.cpp"


def find_installation(environment: Mapping[str, str]) -> Installation:
    """Returns the llama.cpp in :data:`FOLDER_VARIABLE`, or else the first in the usual places. Raises :class:`ComputeError`."""
    if named := environment.get(FOLDER_VARIABLE):
        found = _installation_in(Path(named).expanduser().absolute())
        if isinstance(found, str):
            raise ComputeError(f"the folder in {FOLDER_VARIABLE} has no {found}")
        return found
    for prefix in _prefixes(environment):
        if isinstance(found := _installation_in(prefix), Installation):
            return found
    raise ComputeError("llama.cpp's library is not installed, or lacks its headers")


def _prefixes(environment: Mapping[str, str]) -> Iterator[Path]:
    yield own_prefix(environment)
    for program in _PROGRAMS:
        if path := shutil.which(program, path=environment.get("PATH", os.defpath)):
            yield Path(path).absolute().parent.parent
    yield from map(Path, filter(None, (environment.get("CONDA_PREFIX"), sys.base_prefix, *_SYSTEM_PREFIXES)))


def _installation_in(prefix: Path) -> Installation | str:
    """Returns the installation below ``prefix``, or the name of a file that it lacks."""
    headers = []
    for name in _HEADERS:
        if (header := _first(prefix, _HEADER_FOLDERS, name)) is None:
            return name
        headers.append(header)
    llama, *ggml = (
        _first(prefix, _LIBRARY_FOLDERS, _LIBRARY_NAME.format(name)) for name in ("llama", "ggml", "ggml-base")
    )
    if llama is None:
        return _LIBRARY_NAME.format("llama")
    return Installation(prefix=prefix, headers=tuple(headers), libraries=(llama, *filter(None, ggml)))


def _first(prefix: Path, folders: Sequence[str], name: str) -> Path | None:
    return next((path for folder in folders for path in sorted(prefix.glob(f"{folder}/{name}"))), None)
