"""``python -m dcnr.cli.service.tail FILE LINES [--follow]`` prints the end of a watchdog's log. Windows has no ``tail``."""

from __future__ import annotations

import sys
import threading
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from dcnr.base.platform.durable import read_file

_POLL_S = 0.5


def tail(file: Path, lines: int) -> Iterator[bytes]:
    """Yields the last ``lines`` of a file, and then each time what has been appended since, also across a rotation."""
    shown = _read(file)
    yield b"".join(shown.splitlines(keepends=True)[-lines:] if lines else ())
    while True:
        content = _read(file)
        rotated = b"" if content.startswith(shown) else _read(Path(f"{file}.1"))
        yield (rotated + content).removeprefix(shown)
        shown = content


def _read(file: Path) -> bytes:
    with suppress(FileNotFoundError):
        return read_file(file)
    return b""


if __name__ == "__main__":
    with suppress(KeyboardInterrupt, BrokenPipeError), open(sys.stdout.fileno(), "wb", closefd=False) as output:
        for piece in tail(Path(sys.argv[1]), int(sys.argv[2])):
            output.write(piece)
            output.flush()
            if "--follow" not in sys.argv:
                break
            threading.Event().wait(timeout=_POLL_S)
