"""``dcnr forward``: a forward pass that reads arrays or a table from a file and writes arrays or a table to a file."""

from __future__ import annotations

import codecs
import csv
import zipfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Annotated, Any

import typer

from dcnr.base.platform.durable import replacing
from dcnr.cli.connection import open_client
from dcnr.cli.options import JsonOption, NetworkOption
from dcnr.cli.parsing import parse_columns, read_model
from dcnr.cli.show.output import print_json, say
from dcnr.cli.show.predictions import predictions
from dcnr.errors import UsageError

SHOWN_ROWS = 10
"""Number of rows whose predicted labels are printed; ``--json`` prints all."""


def forward(
    target: Annotated[
        str,
        typer.Argument(
            metavar="MODEL", help="A model (file, name, id or the beginning of an id), a session or a release."
        ),
    ],
    input: Annotated[
        Path,
        typer.Option(
            metavar="FILE",
            help="npz file with an array [examples, ...] for every input of the model, by its name, or a csv, tsv or parquet table.",
        ),
    ],
    output: Annotated[
        Path,
        typer.Option(
            metavar="FILE",
            help="npz file for the declared outputs, by their names, or a csv with them and the predicted labels.",
        ),
    ],
    column: Annotated[
        list[str] | None,
        typer.Option(
            "--column",
            metavar="NAME=ARRAY,...",
            help="The column or array for an input, or several, as in `dcnr train --column`. Default: the names in the training data.",
        ),
    ] = None,
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Run a forward pass on inputs from a file.

    The weights are those of the newest checkpoint, or the initial ones if there is none. A table may have the same columns as the training
    data, and more.
    """
    from dcnr.compute.datasets.tables.rows import names_in

    if output.suffix not in (".npz", ".csv"):
        raise UsageError(f"--output must be a .npz or .csv file, found {output}")
    if not output.parent.is_dir():
        raise UsageError(f"--output: folder not found: {output.parent}")
    names_in(input)  # Report mistakes in the file before a missing network.
    columns = parse_columns(column or ())
    model = read_model(target)
    with open_client(network) as net:
        outputs = net.forward(model, input, columns)
        predicted = predictions(net, outputs)
    if output.suffix == ".csv":
        write_csv(output, outputs, predicted)
    else:
        write_npz(output, outputs)
    shapes = {name: list(array.shape) for name, array in outputs.items()}
    if json:
        result = {"session": outputs.session, "step": outputs.step, "output": str(output), "shapes": shapes}
        print_json(result | ({"predicted": predicted} if predicted else {}))
        return
    used = f"session {outputs.session[:8]}, step {outputs.step}" if outputs.step else "the initial weights"
    say(f"{', '.join(f'{name} {shape}' for name, shape in shapes.items())} from {used}, written to {output}")
    for learned, labels in predicted.items():
        more = f", ... ({len(labels):,} rows)" if len(labels) > SHOWN_ROWS else ""
        say(f"predicted {learned}: {', '.join(labels[:SHOWN_ROWS])}{more}")


def write_npz(path: Path, arrays: Mapping[str, Any]) -> None:
    """Writes arrays to an npz file. ``numpy.savez`` is not used, because an output could have the name of one of its options."""
    import numpy as np

    with replacing(path, private=False) as file, zipfile.ZipFile(file, "w") as archive:
        for name, array in arrays.items():
            with archive.open(f"{name}.npy", "w", force_zip64=True) as member:
                np.lib.format.write_array(member, np.asarray(array), allow_pickle=False)


def write_csv(path: Path, arrays: Mapping[str, Any], predicted: Mapping[str, Sequence[str]]) -> None:
    """Writes a CSV row per input example: the predicted labels, then the elements of every output, in columns such as ``logits.0``."""
    import numpy as np

    flat = {name: np.asarray(array).reshape(len(array), -1) for name, array in arrays.items()}
    numbers = {
        f"{name}.{n}" if rows.shape[1] > 1 else name: rows[:, n]
        for name, rows in flat.items()
        for n in range(rows.shape[1])
    }
    with replacing(path, private=False) as file:
        writer = csv.writer(codecs.getwriter("utf-8")(file))
        writer.writerow([*(f"predicted {name}" for name in predicted), *numbers])
        writer.writerows(zip(*predicted.values(), *(map(str, column) for column in numbers.values()), strict=True))
