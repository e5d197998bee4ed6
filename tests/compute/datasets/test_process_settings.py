"""Reading data changes no setting that belongs to the user's program."""

from __future__ import annotations

import csv
import subprocess
import sys
from pathlib import Path

import pytest

from dcnr.compute.datasets.chat.records import read_conversations
from dcnr.compute.datasets.tables import dialect
from dcnr.compute.datasets.tables.files import read_table

pytestmark = pytest.mark.portable


def test_the_limit_of_the_csv_module_stays_while_a_long_cell_is_read() -> None:
    """The setting is read in the middle of a row, as another thread could, and in a new process, to see imports, too."""
    program = """
import csv
before = csv.field_size_limit()
from dcnr.compute.datasets.tables.dialect import rows_of

def lines():
    yield '"' + "a" * 2 * before
    assert csv.field_size_limit() == before
    csv.field_size_limit(10)
    yield 'b"'

assert len(next(rows_of(lines(), ","))[0]) == 2 * before + 1
assert csv.field_size_limit() == 10
"""
    subprocess.run([sys.executable, "-c", program], check=True)


@pytest.mark.trial
def test_a_cell_may_have_16_mib_in_examples_and_tables(tmp_path: Path) -> None:
    limit, cell = csv.field_size_limit(), "a" * (dialect.LINE_CHARACTERS_MOST - 10)
    (path := tmp_path / "a.csv").write_text("question,answer\n" + "1,b\n" * dialect.LINES + f"2,{cell}\n")
    *_, conversation = read_conversations([path], {})
    assert conversation.messages[1]["content"] == cell
    assert read_table([path]).arrays["question"][-1] == 2
    assert csv.field_size_limit() == limit


@pytest.mark.trial
def test_preparing_datasets_leaves_the_settings_of_the_process(tmp_path: Path) -> None:
    (tmp_path / "a.csv").write_bytes("Größe;y\n1,5;2\n".encode("cp1252"))
    (tmp_path / "a.txt").write_bytes("Die Größe der Boote. ".encode("cp1252") * 99)
    program = """
import csv, gc, locale, logging, os, pathlib, random, socket, sys, numpy

def settings():
    return [
        (csv.field_size_limit(), csv.list_dialects(), dict(os.environ), locale.setlocale(locale.LC_ALL)),
        (logging.root.level, list(logging.root.handlers), gc.isenabled(), gc.get_threshold(), random.getstate()),
        (sys.getrecursionlimit(), sys.get_int_max_str_digits(), socket.getdefaulttimeout()),
        (numpy.geterr(), numpy.get_printoptions()),
    ]

before = settings()
from dcnr.client.ports import ReadOptions
from dcnr.client.wiring import TOOLKIT
for path in pathlib.Path(sys.argv[1]).iterdir():
    TOOLKIT.prepare(path, ReadOptions(tokenizer="bytes"), lambda *_: None)
assert settings() == before
"""
    subprocess.run([sys.executable, "-c", program, tmp_path], check=True)
