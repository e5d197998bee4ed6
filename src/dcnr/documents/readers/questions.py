"""Reads a spreadsheet of questions with their expected answers."""

from __future__ import annotations

import re
import zlib
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from zipfile import BadZipFile

from dcnr.compute.datasets.chat.fields import chosen_names
from dcnr.documents.language.folding import fold_in_place
from dcnr.documents.language.words import any_of, load
from dcnr.documents.readers import csv_reader, ods, xlsx
from dcnr.documents.readers.reader import FORMATS, read_bytes
from dcnr.documents.readers.sheets import Sheet
from dcnr.errors import InvalidData

_READERS = {"csv": csv_reader.sheets_of, "text": csv_reader.sheets_of, "xlsx": xlsx.sheets_of, "ods": ods.sheets_of}
_USUAL = load("evaluation")["columns"]
_HEADER = r"{}(?: ?\(.*\))?[\W\d_]*"
_NO_ANSWER = re.compile(r"(?i)\W*(n/a)?\W*")


def read_questions(path: Path, columns: Mapping[str, str], warn: Callable[[str], None]) -> list[tuple[str, list[str]]]:
    """Returns each question with its alternative answers. ``columns``: as given with ``--column``. Raises :class:`InvalidData`."""
    chosen, kind = chosen_names(columns), FORMATS.get(path.suffix.lower(), "")
    headers = [
        re.escape(fold_in_place(chosen[part])) if part in chosen else _HEADER.format(any_of(_USUAL[name]))
        for part, name in (("prompt", "question"), ("completion", "answer"))
    ]
    try:
        if kind not in _READERS:
            raise InvalidData("expected a spreadsheet with questions, saved as CSV, TSV, XLSX or ODS")
        sheets, doubts = _READERS[kind](read_bytes(path))
        questions = [question for sheet in sheets for question in _questions(sheet, *headers)]
    except InvalidData as error:
        raise InvalidData(f"{path}: {error}") from error
    except (BadZipFile, zlib.error, SyntaxError, LookupError, ValueError) as error:
        raise InvalidData(f"{path}: it is damaged, or not what its extension says ({error})") from error
    if not questions:
        raise InvalidData(
            f"{path}: found no questions, expected them below a row that names the columns question and answer. "
            "Give other names with --column question=NAME,answer=NAME"
        )
    for doubt in sorted(filter(None, doubts)):
        warn(f"{path}: {doubt}")
    return questions


def _questions(sheet: Sheet, question_header: str, answer_header: str) -> Iterator[tuple[str, list[str]]]:
    rows: dict[int, dict[int, str]] = {number: {} for number, _ in sorted(sheet.cells)}
    for (top, column), cell in sorted(sheet.cells.items()):
        for number in filter(rows.__contains__, range(top, top + cell.rows)):
            rows[number][column] = " ".join(cell.text.split())
    header: dict[int, str] = {}
    for number, row in rows.items():
        if not header:
            names = {at: fold_in_place(text) for at, text in row.items()}
            asking = [at for at in names if re.fullmatch(question_header, names[at])]
            question = min(asking, key=lambda at: len(names[at]), default=-1)  # "Question", not "Question #".
            answers = [at for at in names if at != question and re.fullmatch(answer_header, names[at])]
            header = row if asking and answers else {}
        elif re.search(r"\w", row.get(question, "")) and row != header:
            if not sheet.name and max(row) > max(header):  # Only a text file has a sheet without a name.
                raise InvalidData(f"row {number + 1} has more cells than the header: quote texts that have a separator")
            expected = (one.strip() for at in answers for one in row.get(at, "").split("|"))
            yield row[question], [one for one in expected if not _NO_ANSWER.fullmatch(one)]
