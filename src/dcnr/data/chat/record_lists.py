"""Lets a list of records stand where files are expected."""

from __future__ import annotations

import json
import os
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from dcnr.data.chat.json_values import as_json
from dcnr.errors import InvalidData, UsageError


@contextmanager
def as_paths(source: str | Path | Sequence[Any]) -> Iterator[list[str | Path]]:
    """Yields the user's paths. A list of records is written to a temporary JSON Lines file, so that it is read like one."""
    given = [source] if isinstance(source, str | Path) else list(source)
    if not given:
        raise UsageError("data: found an empty list, expected files or records")
    if all(isinstance(one, str | os.PathLike) for one in given):
        yield given
        return
    with tempfile.TemporaryDirectory(prefix="dcnr-data-", ignore_cleanup_errors=True) as folder:
        path = Path(folder) / "records.jsonl"
        with path.open("w", encoding="utf-8", newline="\n") as file:
            for number, record in enumerate(given):
                try:
                    file.write(f"{json.dumps(record, default=as_json)}\n")
                except (TypeError, ValueError) as error:
                    raise InvalidData(f"data[{number}]: {error}; expected a dict of texts and lists") from error
        yield [path]
