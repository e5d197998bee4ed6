"""Finds all files that cannot be read as text, so that the user sees them in one error or can skip them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path

from dcnr.compute.datasets.text.documents import Corpus, Unreadable
from dcnr.errors import InvalidData

SHOWN = 10
"""Maximum number of files named in a message."""

OnProgress = Callable[[int], None]
"""Progress callback, called periodically with the bytes read so far."""


def readable(corpus: Corpus, on_progress: OnProgress) -> tuple[Corpus, str]:
    """Returns the corpus without its unreadable files, and their names ('' = none). Raises :class:`InvalidData` if no file remains."""
    errors = _search(corpus, corpus.files, on_progress)
    if not errors:
        return corpus, ""
    if len(errors) == len(corpus.files):
        raise _refusal(errors, len(errors))
    left_out = {error.path for error in errors}
    files = [path for path in corpus.files if path not in left_out]
    names = ", ".join(error.path.name for error in errors[:SHOWN])
    return replace(corpus, files=files), f"{names}{_more(len(errors))} (cannot be read as text)"


def all_unreadable(first: Unreadable, corpus: Corpus, others: Sequence[Path], on_progress: OnProgress) -> InvalidData:
    """Builds one error for ``first``, which ended the pass, and for all later files of the corpus and ``others`` that are unreadable."""
    files = [*corpus.files, *others]
    following = files[files.index(first.path) + 1 :]
    return _refusal([first, *_search(corpus, following, on_progress)], len(files))


def _search(corpus: Corpus, files: Sequence[Path], on_progress: OnProgress) -> list[Unreadable]:
    """Returns the errors of unreadable files. With ``invalid_utf8="replace"``, only of non-text files and of mostly invalid ones."""
    errors = replace(corpus).unreadable(files, on_progress)
    return [error for error in errors if corpus.invalid_utf8 == "refuse" or not error.option]


def _refusal(errors: Sequence[Unreadable], files: int) -> InvalidData:
    """Merges the errors of unreadable files into one. ``files``: the number of all files, readable ones included."""
    skip = "--skip-unreadable leaves out what cannot be read" if len(errors) < files else ""
    if len(errors) == 1:
        return InvalidData(". ".join(filter(None, (str(errors[0]), skip))))
    reasons = "\n".join(f"  {error.reason}" for error in errors[:SHOWN])
    summary = f"{len(errors):,} of {files:,} files cannot be read as text:\n{reasons}{_more(len(errors))}"
    remedies = dict.fromkeys(error.remedy for error in errors)
    # An option that suits some of the files would make garbage of the others.
    options = {error.option for error in errors}
    return InvalidData("\n".join(filter(None, (summary, *remedies, *(options if len(options) == 1 else ()), skip))))


def _more(count: int) -> str:
    return f" and {count - SHOWN:,} other files" if count > SHOWN else ""
