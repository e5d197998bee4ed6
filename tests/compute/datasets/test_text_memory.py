"""The memory in which text of any size is prepared, measured in a process of its own."""

from __future__ import annotations

import gzip
import itertools
import json
import subprocess
import sys
from pathlib import Path

import pyarrow
import pytest
from pyarrow import parquet

from dcnr.compute.datasets.text import python_corpus
from dcnr.compute.datasets.text.tokenizer import TRAINING_DISTINCT_CHARACTERS, _training_pieces

pytestmark = pytest.mark.trial


MEASURE = """
import sys
from dcnr.compute.datasets.text import prepare_text
from dcnr.devtools.bench.processes import peak_bytes

before = peak_bytes()
prepare_text(sys.argv[1], tokenizer=sys.argv[2])
print(peak_bytes() - before)
"""


def grown_bytes(path: Path, tokenizer: str) -> int:
    command = [sys.executable, "-c", MEASURE, str(path), tokenizer]
    return int(subprocess.run(command, capture_output=True, text=True, check=True).stdout)


@pytest.mark.parametrize("compressed", [False, True])
def test_it_does_not_grow_with_the_text(tmp_path: Path, compressed: bool) -> None:
    """18 MB for 20 MB of text, and for 10 MB."""
    text = b"".join(path.read_bytes() for path in python_corpus())[:5_000_000]
    path = tmp_path / "a.txt"
    with gzip.open(path, "wb", compresslevel=1) if compressed else path.open("wb") as file:
        for _ in range(4):
            file.write(text)
    assert grown_bytes(path, "bytes") < 30_000_000


def test_long_records_are_not_in_memory_several_times(tmp_path: Path) -> None:
    """Records can be complete books. These files take 50 MB and 86 MB."""
    book = "слово " * 170_000
    line = json.dumps({"text": book * 10}, ensure_ascii=False)
    (tmp_path / "a.jsonl").write_text(f"{line}\n", encoding="utf-8")
    assert grown_bytes(tmp_path / "a.jsonl", "bytes") < 65_000_000
    table = pyarrow.table({"text": [f"{number} {book}" for number in range(50)]})
    parquet.write_table(table, tmp_path / "a.parquet", write_batch_size=1)
    assert grown_bytes(tmp_path / "a.parquet", "bytes") < 110_000_000


def test_training_ends_its_reading_after_many_different_words() -> None:
    """Each of them takes memory, and text may have any number."""
    words = (f"{number:020}\n" * 3 for number in itertools.count())
    read = sum(map(len, _training_pieces(words)))
    assert read == pytest.approx(3 * 21 * TRAINING_DISTINCT_CHARACTERS / 20, rel=0.01)
