"""Reads a model's inputs for a forward pass from a file: only the columns that it needs, so errors in the others do not matter."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path

from dcnr.compute.datasets.tables import numpy_files
from dcnr.compute.datasets.tables.combined import combined, sources
from dcnr.compute.datasets.tables.files import column_names, read_table
from dcnr.compute.datasets.tables.series import (
    DROP_REMEDY,
    MISSING_REMEDY,
    Arrays,
    TableOptions,
    spelled_keys,
    spelled_part,
)
from dcnr.errors import InvalidData, UsageError
from dcnr.model.io.file_kinds import PARQUET, SEPARATED

ARRAYS = ".npz"
KINDS = (ARRAYS, *SEPARATED, *PARQUET)
ChooseColumns = Callable[[Sequence[str]], tuple[Mapping[str, Sequence[str]], Collection[str]]]


def names_in(path: Path, labelled: Collection[str] = ()) -> tuple[str, ...]:
    """Returns the column names of an input file. Raises :class:`UsageError` if it is missing, :class:`InvalidData` if it is no table."""
    if not path.is_file():
        raise UsageError(f"input file not found: {path}")
    if path.suffix.lower() not in KINDS:
        raise InvalidData(
            f"{path}: expected a {ARRAYS} file with an array for every input, or a table in {', '.join(KINDS[1:])}"
        )
    return column_names(path, labelled)


def read_rows(path: Path, labels: Mapping[str, tuple[str, ...]], choose: ChooseColumns) -> Arrays:
    """Returns an array for each model input. Raises :class:`InvalidData` for a missing column or value, or an unknown label.

    ``labels``: the class labels that the model has learned, by column, in index order. ``choose`` maps the file's column names to the
    source columns of each input (:mod:`dcnr.compute.datasets.tables.combined`), and to the columns that ranges skip.
    """
    names = names_in(path, labels)
    columns, alone = choose(names)
    columns = {name: [spelled_part(part, names) for part in parts] for name, parts in columns.items()}
    alone, labels = [spelled_part(name, names) for name in alone], spelled_keys(labels, names)
    try:
        made = sources(columns, names, alone=alone)
    except InvalidData as error:
        raise InvalidData(f"{path}: {error}") from error
    used = tuple(dict.fromkeys(source for inputs in made.values() for source in inputs))
    if path.suffix.lower() == ARRAYS:
        return combined([numpy_files.read_arrays(path, used)], made)[0]
    known = {name: labels[name] for name in used if name in labels}
    try:
        table = read_table([path], TableOptions(only=used, classes=tuple(known), labels=known))
    except InvalidData as error:
        # The options of `dcnr data add` do not help here.
        remedy = "fill it in, or remove the row"
        raise InvalidData(str(error).replace(MISSING_REMEDY, remedy).replace(DROP_REMEDY, remedy)) from error
    if new := table.notes.get("new labels"):
        raise InvalidData(f"{path}: found labels that the model has not learned: {new}")
    for name, inputs in made.items():
        # Within a range, columns of text are left out.
        if words := [source for source in (inputs[0], inputs[-1]) if source in table.left_out]:
            raise InvalidData(
                f"{path}: column {words[0]!r} for input {name!r} has no numbers. It is empty, or it has text without known "
                "numbers: the model has learned none, or its dataset was deleted"
            )
    numbers = {name: [source for source in inputs if source in table.arrays] for name, inputs in made.items()}
    return combined([table.arrays], numbers)[0]
