"""Reads new rows for a network from a file: only the columns that it needs, so that nothing in the others matters."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path

from dcnr.data.tables import numpy_files
from dcnr.data.tables.combined import combined, sources
from dcnr.data.tables.files import column_names, read_table
from dcnr.data.tables.series import DROP_REMEDY, MISSING_REMEDY, Arrays, TableOptions, spelled_keys, spelled_part
from dcnr.dataservice.file_kinds import PARQUET, SEPARATED
from dcnr.errors import InvalidData, UsageError

ARRAYS = ".npz"
KINDS = (ARRAYS, *SEPARATED, *PARQUET)
ChooseColumns = Callable[[Sequence[str]], tuple[Mapping[str, Sequence[str]], Collection[str]]]


def names_in(path: Path, labelled: Collection[str] = ()) -> tuple[str, ...]:
    """The names of the arrays or columns. ``labelled``: columns of classes, which are no elements of another one.

    Raises :class:`UsageError` if there is no such file, and :class:`InvalidData` if it has neither arrays nor a table.
    """
    if not path.is_file():
        raise UsageError(f"input file not found: {path}")
    if path.suffix.lower() not in KINDS:
        raise InvalidData(
            f"{path}: expected a {ARRAYS} file with an array for every input, or a table in {', '.join(KINDS[1:])}"
        )
    return column_names(path, labelled)


def read_rows(path: Path, labels: Mapping[str, tuple[str, ...]], choose: ChooseColumns) -> Arrays:
    """An array for each input. ``labels``: those that the network has learned, by column of a table, in the order of their
    numbers. ``choose`` gets the names in the file, and says of which columns each input is made
    (:mod:`dcnr.data.tables.combined`), and which columns no range includes.

    Raises :class:`InvalidData` for a missing column or value, and for text whose number the network has not learned.
    """
    names = names_in(path, labels)
    columns, alone = choose(names)
    columns = {name: [spelled_part(part, names) for part in parts] for name, parts in columns.items()}
    alone, labels = [spelled_part(name, names) for name in alone], spelled_keys(labels, names)
    try:
        made = sources(columns, names, alone=alone)
    except InvalidData as error:
        raise InvalidData(f"{path}: {error}") from error
    used = tuple(dict.fromkeys(source for found in made.values() for source in found))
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
    for name, found in made.items():
        # Within a range, columns of text are left out.
        if words := [source for source in (found[0], found[-1]) if source in table.left_out]:
            raise InvalidData(
                f"{path}: column {words[0]!r} for input {name!r} has no numbers. It is empty, or it has text without known "
                "numbers: the model has learned none, or its dataset was deleted"
            )
    numbers = {name: [source for source in found if source in table.arrays] for name, found in made.items()}
    return combined([table.arrays], numbers)[0]
