"""Files that cannot be read as text: a user learns of all of them at once, and may leave them out."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path

from dcnr.data.text.documents import Corpus, Unreadable
from dcnr.errors import InvalidData

SHOWN = 10
"""So many files are named."""

Passed = Callable[[int], None]
"""Called now and then with the bytes that have been read."""


def readable(corpus: Corpus, passed: Passed) -> tuple[Corpus, str]:
    """The corpus without the files that cannot be read, and a text that names these; '' if there are none.

    Raises :class:`InvalidData` if no file remains.
    """
    found = _search(corpus, corpus.files, passed)
    if not found:
        return corpus, ""
    if len(found) == len(corpus.files):
        raise _refusal(found, len(found))
    left_out = {error.path for error in found}
    files = [path for path in corpus.files if path not in left_out]
    names = ", ".join(error.path.name for error in found[:SHOWN])
    return replace(corpus, files=files), f"{names}{_more(len(found))} (cannot be read as text)"


def all_unreadable(first: Unreadable, corpus: Corpus, others: Sequence[Path], passed: Passed) -> InvalidData:
    """The error for a corpus whose reading has ended with ``first``. It also names the files after that one, and those of
    ``others``, that cannot be read."""
    files = [*corpus.files, *others]
    following = files[files.index(first.path) + 1 :]
    return _refusal([first, *_search(corpus, following, passed)], len(files))


def _search(corpus: Corpus, files: Sequence[Path], passed: Passed) -> list[Unreadable]:
    """Where invalid text is replaced, only the files of which little would remain, and those that are no text."""
    found = replace(corpus, invalid_utf8="refuse").unreadable(files, passed)
    return [error for error in found if corpus.invalid_utf8 == "refuse" or not error.option]


def _refusal(found: Sequence[Unreadable], files: int) -> InvalidData:
    """``files``: the number of all files, also those that can be read."""
    skip = "--skip-unreadable leaves out what cannot be read" if len(found) < files else ""
    if len(found) == 1:
        return InvalidData(". ".join(filter(None, (str(found[0]), skip))))
    reasons = "\n".join(f"  {error.reason}" for error in found[:SHOWN])
    said = f"{len(found):,} of {files:,} files cannot be read as text:\n{reasons}{_more(len(found))}"
    remedies = dict.fromkeys(error.remedy for error in found)
    # An option that suits some of the files would make garbage of the others.
    options = {error.option for error in found}
    return InvalidData("\n".join(filter(None, (said, *remedies, *(options if len(options) == 1 else ()), skip))))


def _more(count: int) -> str:
    return f" and {count - SHOWN:,} other files" if count > SHOWN else ""
