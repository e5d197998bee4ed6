"""``dcnr bench data``: reading a csv of a million rows, against pyarrow's own reader. :mod:`dcnr.devtools.bench.data_text` measures text.

Run as a script, it is the measured process: it reads the file once and prints the seconds and the peak memory above the loaded libraries.
"""

from __future__ import annotations

import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from statistics import median
from typing import Any

import numpy as np

from dcnr.devtools.bench import data_text
from dcnr.devtools.bench.measuring import figure, peak_bytes

ROWS = 1_000_000
READERS = ("dcnr", "pyarrow", "python")
"""The csv readers that are compared. ``python`` is DCNR's fallback where pyarrow is not installed."""


def measure(rounds: int) -> Iterator[dict[str, Any]]:
    """Yield figures as they become known, as JSON data."""
    yield from tables(rounds)
    yield from data_text.text(rounds)
    yield from data_text.served(rounds)


def tables(rounds: int, rows: int = ROWS) -> Iterator[dict[str, Any]]:
    """Measure time and memory for reading a csv with four float columns and one integer column into arrays."""
    samples: dict[str, list[dict[str, float]]] = {reader: [] for reader in READERS}
    with tempfile.TemporaryDirectory(prefix="dcnr-bench-") as folder:
        path = Path(folder) / "table.csv"
        write_table(path, rows)
        size = path.stat().st_size
        for _ in range(rounds):
            for reader in READERS:
                command = [sys.executable, "-P", "-m", __name__, reader, str(path)]
                done = subprocess.run(command, capture_output=True, text=True, check=True)
                samples[reader].append(json.loads(done.stdout))
    against = f"pyarrow.csv.read_csv and to_numpy, {rows:,} rows of 5 columns, {size:,} bytes"
    for unit, name in (("seconds", "time"), ("bytes", "memory")):
        middle = {reader: median(sample[unit] for sample in found) for reader, found in samples.items()}
        for reader, label in (("dcnr", f"csv_{name}"), ("python", f"csv_{name}_without_pyarrow")):
            raw = {one: [sample[unit] for sample in samples[one]] for one in (reader, "pyarrow")}
            yield figure("data", label, middle[reader] / middle["pyarrow"], "ratio", against, raw)


def write_table(path: Path, rows: int) -> None:
    random = np.random.default_rng(0)
    with path.open("w") as file:
        file.write("x.0,x.1,x.2,x.3,y\n")
        for start in range(0, rows, 100_000):
            count = min(100_000, rows - start)
            reals, classes = random.normal(size=(count, 4)), random.integers(0, 10, count)
            np.savetxt(file, np.column_stack([reals, classes]), fmt="%.4f,%.4f,%.4f,%.4f,%d")


def read(reader: str, path: Path) -> dict[str, float]:
    """Read the file as ``reader`` does. Returns the seconds and the bytes that it took."""
    from pyarrow import csv

    from dcnr.data.tables import arrow_csv, csv_file, files

    assert arrow_csv  # Loading the libraries is not measured.
    if reader == "python":
        csv_file.ARROW_BYTES = sys.maxsize
    before = peak_bytes()
    start = time.perf_counter()
    if reader == "pyarrow":
        kept: Any = [column.to_numpy() for column in csv.read_csv(path).columns]
    else:
        kept = files.read_table([path])
    seconds = time.perf_counter() - start
    assert kept
    return {"seconds": seconds, "bytes": peak_bytes() - before}


if __name__ == "__main__":
    sys.stdout.write(json.dumps(read(sys.argv[1], Path(sys.argv[2]))) + "\n")
