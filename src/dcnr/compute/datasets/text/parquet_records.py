"""Reads the records of a parquet file as a stream, so that memory does not depend on its size."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from dcnr.base.installation import extra_command
from dcnr.errors import InvalidData, UsageError

BATCH_RECORDS = 256
BATCH_BYTES = 8 << 20
"""Bytes read from a parquet file at a time, if its records are of similar lengths."""


@contextmanager
def opened(path: Path) -> Iterator[Any]:
    """Yields a ``ParquetFile``. Raises :class:`InvalidData` if it turns out to be damaged, and :class:`UsageError` without pyarrow."""
    try:
        from pyarrow import ArrowException, parquet
    except ImportError as error:
        raise UsageError(f"{path}: parquet needs pyarrow: {extra_command('parquet')}") from error
    try:
        # Without a buffer, a whole row group would be in memory.
        with parquet.ParquetFile(path, buffer_size=1 << 20, pre_buffer=False) as table:
            yield table
    except (ArrowException, OSError, UnicodeDecodeError) as error:
        raise InvalidData(f"{path}: cannot be read: {error}") from error


def batches(table: Any, columns: Sequence[str]) -> Iterator[Any]:
    """Yields the given columns of an open parquet file, as one ``RecordBatch`` after the other."""
    for group in range(table.num_row_groups):
        stored = table.metadata.row_group(group)
        # Records can be complete books.
        count = max(1, min(BATCH_RECORDS, BATCH_BYTES * stored.num_rows // max(1, stored.total_byte_size)))
        yield from table.iter_batches(batch_size=count, row_groups=[group], columns=columns)
