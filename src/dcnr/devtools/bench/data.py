"""``dcnr bench data``: reading a csv of a million rows, against pyarrow's own reader.

:mod:`~.data_text` measures text.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np

from dcnr.devtools.bench import data_text
from dcnr.devtools.bench.harness import Figure, Testbed, alternate, ratio
from dcnr.devtools.bench.processes import call, peak_bytes

ROWS = 1_000_000
READERS = ("dcnr", "pyarrow")


def measure(rounds: int) -> Iterator[Figure]:
    """Yield figures as they become known, as JSON data."""
    yield from tables(rounds)
    yield from data_text.text(rounds)
    yield from data_text.served(rounds)


def tables(rounds: int, rows: int = ROWS) -> Iterator[Figure]:
    """Measure time and memory for reading a csv with four float columns and one integer column into arrays."""
    with Testbed() as bed:
        path = bed.folder / "table.csv"
        write_table(path, rows)
        size = path.stat().st_size
        samples = alternate(rounds, READERS, lambda reader, _: call(read, reader, path))
    against = f"pyarrow.csv.read_csv and to_numpy, {rows:,} rows of 5 columns, {size:,} bytes"
    for unit, name in (("seconds", "time"), ("bytes", "memory")):
        raw = {reader: [sample[unit] for sample in samples[reader]] for reader in READERS}
        yield ratio(f"csv_{name}", raw, against)


def write_table(path: Path, rows: int) -> None:
    random = np.random.default_rng(0)
    with path.open("w", encoding="utf-8", newline="\n") as file:
        file.write("x.0,x.1,x.2,x.3,y\n")
        for start in range(0, rows, 100_000):
            count = min(100_000, rows - start)
            reals, classes = random.normal(size=(count, 4)), random.integers(0, 10, count)
            np.savetxt(file, np.column_stack([reals, classes]), fmt="%.4f,%.4f,%.4f,%.4f,%d")


def read(reader: str, path: str) -> Iterator[dict[str, float]]:
    """In a child process: read the file as ``reader`` does. Yields the seconds and the peak memory above the loaded libraries."""
    from pyarrow import csv

    from dcnr.compute.datasets.tables import files

    before = peak_bytes()
    start = time.perf_counter()
    if reader == "pyarrow":
        kept: Any = [column.to_numpy() for column in csv.read_csv(path).columns]
    else:
        kept = files.read_table([Path(path)])
    seconds = time.perf_counter() - start
    assert kept
    yield {"seconds": seconds, "bytes": peak_bytes() - before}
