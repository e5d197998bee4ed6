"""Sniffs from the beginning of a text file whether it is really JSON, a web page or a table."""

from __future__ import annotations

import re

from dcnr.compute.datasets.tables.dialect import is_number

LINES_SEEN = 50
_ARRAY = re.compile(r"\s*\[\s*\{")
_LINES = re.compile(r"\s*\{.*\}[^\S\n]*\n\s*\{.*\}")
_OBJECT = re.compile(r'\s*\{\s*"[^"\n]*"\s*:\s*\[\s*\{')
_TABLE = re.compile(r'\s*\{\s*"[^"\n]*"\s*:\s*\{\s*"0"\s*:')
"""Matches the default JSON of pandas: the values of each column by row number."""
_PAGE = re.compile(r"\s*(<\?xml[^>]*>\s*)?(<!--.*?-->\s*)*+<(!doctype\s+html|html)\b", re.IGNORECASE | re.DOTALL)
_SEPARATORS = {"\t": "tabs", ";": "semicolons", ",": "commas", "|": "vertical bars", None: "spaces"}


def structure(text: str) -> tuple[str, str]:
    """Returns the structured format that a text resembles (JSON, HTML, a table) and advice on adding it; ``("", "")`` for plain text."""
    if _ARRAY.match(text):
        return "an array of records", "give the file the extension .jsonl"
    if _LINES.match(text):
        return "one record on each line", "give the file the extension .jsonl"
    if _OBJECT.match(text):
        return "records in JSON", "save each on a line of its own, in a file with the extension .jsonl"
    if _TABLE.match(text):
        return "a table in JSON", "save it as a table, with the extension .csv"
    if _PAGE.match(text):
        return "a web page", "save its text without the markup"
    separator = _separator(text)
    if separator == "spaces":
        return "a table separated by spaces", "separate its columns by commas, and give the file the extension .csv"
    if separator:
        return f"a table separated by {separator}", "give the file the extension .csv"
    return "", ""


def _separator(text: str) -> str:
    """Returns the name of the column separator if a text looks like a table (equal field counts, a numeric column); otherwise ''."""
    # The last line may be incomplete.
    lines = [line for line in text.splitlines()[: LINES_SEEN + 1] if line.strip()]
    if len(lines) < 4:
        return ""
    for separator, name in _SEPARATORS.items():
        rows = [[cell.strip(' "') for cell in line.split(separator)] for line in lines[:-1]]
        if len(rows[0]) < 2 or len({len(row) for row in rows}) > 1:
            continue
        numbers = [all(is_number(cell.replace(",", ".")) for cell in column) for column in zip(*rows[1:], strict=True)]
        # Words are also separated by spaces, so all columns must have numbers.
        if all(numbers) or (any(numbers) and separator is not None):
            return name
    return ""
