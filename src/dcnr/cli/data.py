"""``dcnr data``: add, list, show, publish and delete datasets."""

from __future__ import annotations

from dataclasses import asdict
from typing import TYPE_CHECKING, Annotated, Any

import typer

from dcnr.base.platform.progress_bar import progress_bar
from dcnr.cli import data_export
from dcnr.cli.connection import open_client
from dcnr.cli.flags import headings
from dcnr.cli.hub import with_hub
from dcnr.cli.options import ClassesOption, DataFromOption, JsonOption, NetworkOption, SkipOption, YesOption
from dcnr.cli.parsing import parse_columns
from dcnr.cli.show.output import (
    number,
    print_fields,
    print_json,
    print_result,
    print_table,
    print_understood,
    size,
    warn,
)
from dcnr.errors import UsageError
from dcnr.runtime.home.addresses import parse_names

if TYPE_CHECKING:
    from dcnr.client.blocking import Client
    from dcnr.ids import DatasetId

_READERS = {
    "public": "all machines (public)",
    "members": "members' and trusted machines",
    "trusted": "trusted machines",
}
SHOWN_COLUMNS = 20
"""Maximum number of dataset columns that ``dcnr data show`` lists."""

DatasetArgument = Annotated[
    str, typer.Argument(help="A handle, the beginning of one, or a name (then the newest of that name).")
]
app = typer.Typer(
    help="Add, list, show, export, publish and delete datasets. Files are read and tokenized on this machine, then uploaded.",
    no_args_is_help=True,
)


@app.command("add")
@headings(
    {
        "Dataset": "name split like data_from public",
        "Text": "tokenizer text_field invalid_utf8 lossy skip_unreadable dask",
        "Chats": "context",
        "Tables and arrays": "only without column classes dtype missing copy",
    }
)
def add(
    paths: Annotated[
        list[str],
        typer.Argument(
            metavar="PATH|URI...",
            help="Files, folders, globs (quote a glob), http(s):// or s3://: text, jsonl, npz, npy, csv, tsv, parquet, arrow.",
        ),
    ],
    name: Annotated[str, typer.Option(help="Name of the dataset. Default: the name of the path.")] = "",
    tokenizer: Annotated[
        str, typer.Option(help="For text: bpe:N (trained on the text), bytes, or a tokenizer file.")
    ] = "bpe:4096",
    split: Annotated[
        float | None,
        typer.Option(
            min=0.0,
            max=0.9,
            help="Share of the data that is held out for validation. Default: 0.05, of chats at most 500 examples.",
        ),
    ] = None,
    invalid_utf8: Annotated[
        str, typer.Option("--invalid-utf8", help="Damaged UTF-8 in text: refuse, or replace (by U+FFFD).")
    ] = "refuse",
    dtype: Annotated[
        str,
        typer.Option(
            metavar="COLUMN=DTYPE,...",
            help="Convert columns to float32, float64 or int64, as in x=float32. Default: integers in a csv are int64.",
        ),
    ] = "",
    classes: ClassesOption = "",
    missing: Annotated[
        str,
        typer.Option(
            help="Missing values in tables (NaN, empty cells): refuse, drop (their rows), or zero (in their place)."
        ),
    ] = "refuse",
    only: Annotated[str, typer.Option(metavar="COLUMN,...", help="Read only these columns.")] = "",
    without: Annotated[str, typer.Option(metavar="COLUMN,...", help="Leave out these columns.")] = "",
    column: Annotated[
        list[str] | None,
        typer.Option(
            "--column",
            metavar="NAME=COLUMN,...",
            help="Combine columns into one: x=a..d means a, d and all between them, x=a,b these two. For chats, name a "
            "part: prompt=Frage, completion=Antwort. Repeatable.",
        ),
    ] = None,
    text_field: Annotated[
        str, typer.Option(metavar="NAME", help="The field of jsonl and parquet files with the text. Default: text.")
    ] = "",
    lossy: Annotated[
        bool, typer.Option("--lossy", help="Accept a tokenizer file that does not reproduce the text exactly.")
    ] = False,
    skip_unreadable: SkipOption = False,
    dask: Annotated[
        str, typer.Option(metavar="ADDRESS", help="Encode text on the workers of the Dask scheduler at this address.")
    ] = "",
    copy: Annotated[
        bool,
        typer.Option("--copy", help="Copy remote tables into the store; by default they are read from their server."),
    ] = False,
    like: Annotated[
        str,
        typer.Option(
            metavar="SESSION|RELEASE",
            help="Use the tokenizer, the chat template and the class indices of this session or release, to train it further. "
            "OWNER/NAME can be on the Hugging Face Hub.",
        ),
    ] = "",
    context: Annotated[
        int | None,
        typer.Option(min=1, help="Leave out examples with more tokens. Default: the length that the model declares."),
    ] = None,
    data_from: DataFromOption = "",
    public: Annotated[
        bool, typer.Option("--public", help="Let every admitted machine read the dataset, also those of guests.")
    ] = False,
    yes: YesOption = False,
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Upload and register a dataset, and print its handle. A summary of the files' content is printed on standard error."""
    from dcnr.client.fitting import is_files
    from dcnr.client.ports import ReadOptions
    from dcnr.client.wiring import check_reading
    from dcnr.model.recipe.dataset import Manifest

    for path in paths:
        if not is_files(path):
            raise UsageError(f"file or folder not found: {path}")
    choices: dict[str, Any] = {
        "name": name,
        "tokenizer": tokenizer,
        "split": split,
        "invalid_utf8": invalid_utf8,
        "dtypes": _dtypes(dtype),
        "classes": parse_names(classes),
        "missing": missing,
        "only": parse_names(only),
        "without": parse_names(without),
        "columns": parse_columns(column or ()),
        "text_field": text_field,
        "lossy": lossy,
        "skip_unreadable": skip_unreadable,
        "dask": dask,
        "copy": copy,
        "context": context or 0,
    }
    check_reading(paths, ReadOptions(**choices))
    with open_client(network, data_from) as net:
        like = like and with_hub(net, like, yes)
        with progress_bar() as progress:
            dataset = net.add_data(
                paths, **choices, like=like, public=public, on_progress=progress, on_understood=print_understood
            )
        replaced = Manifest.from_bytes(net.dataset(dataset)[1]).replaced
    if replaced:
        warn(f"replaced {replaced} invalid UTF-8 sequences by U+FFFD")
    print_result(json, {"dataset": dataset, "replaced": replaced}, dataset)


def _dtypes(text: str) -> dict[str, str]:
    """Parses ``--dtype COLUMN=DTYPE,...``. Raises :class:`UsageError`."""
    dtypes: dict[str, str] = {}
    for part in filter(None, text.split(",")):
        # The name of a column may contain an equals sign; a dtype does not.
        column, _, dtype = part.strip().rpartition("=")
        if not column:
            raise UsageError(f"--dtype {text}: found {part!r}, expected COLUMN=DTYPE, as in x=float32")
        if dtypes.setdefault(column, dtype) != dtype:
            raise UsageError(f"--dtype: found two types for {column!r}, {dtypes[column]} and {dtype}")
    return dtypes


def _facts(dataset: str, data: bytes) -> dict[str, Any]:
    """Returns the fields of a dataset to print. Counts are tokens (text) or rows (tables); columns are those that a model reads."""
    from dcnr.model.recipe.dataset import Manifest

    manifest = Manifest.from_bytes(data)
    columns: list[dict[str, Any]]
    if manifest.kind == "text":
        columns = [{"name": name, "dtype": "int64", "shape": ["context"]} for name in ("tokens", "targets")]
    else:
        columns = [{"name": c.name, "dtype": c.dtype, "shape": list(c.shape)} for c in manifest.stored]
    facts: dict[str, Any] = {
        "dataset": dataset,
        "name": manifest.name,
        "kind": manifest.kind,
        "train": manifest.train.count,
        "validation": manifest.validation.count,
        "columns": columns,
        "stored_bytes": sum(manifest.shard_sizes().values()),
        "shards": len(manifest.shard_sizes()),
    }
    if manifest.classes:
        facts["classes"] = {entry.column: list(entry.labels) for entry in manifest.classes}
    if manifest.tokenizer is not None:
        facts |= {
            "tokenizer": manifest.tokenizer.kind,
            "vocab": manifest.tokenizer.vocab,
            "tokenizer_sha256": manifest.tokenizer.sha256,
        }
    if manifest.chat is not None:
        facts["chat"] = asdict(manifest.chat)
    if manifest.kind == "text":
        facts |= {
            "source_bytes": manifest.source_bytes,
            "replaced": manifest.replaced,
            "text_sha256": manifest.text_sha256,
        }
    if manifest.origin is not None:
        facts["from"] = [file.uri for file in (*manifest.origin.train, *manifest.origin.validation)]
    return facts


def _with_audiences(net: Client, datasets: list[tuple[DatasetId, bytes]]) -> list[dict[str, Any]]:
    """Returns the fields of datasets, and in a community who may read each."""
    audiences = net.audiences([dataset for dataset, _ in datasets])
    return [
        _facts(dataset, manifest) | (asdict(audiences[dataset]) if audiences else {}) for dataset, manifest in datasets
    ]


def _readers(facts: dict[str, Any]) -> str:
    return "nobody: a text was withdrawn" if facts["withdrawn"] else _READERS[facts["audience"]]


def _amount(facts: dict[str, Any], split: str) -> str:
    return f"{number(facts[split])} {'tokens' if facts['kind'] == 'text' else 'rows'}"


@app.command("list")
def list_datasets(network: NetworkOption = None, json: JsonOption = False) -> None:
    """List the datasets, newest last."""
    with open_client(network) as net:
        facts = _with_audiences(net, net.datasets())
    has_audiences = any("audience" in f for f in facts)
    if json:
        print_json(*facts)
        return
    print_table(
        ("dataset", "name", "kind", "train", "validation", "size", *(["read by"] if has_audiences else [])),
        (
            (
                f["dataset"][:12],
                f["name"],
                f["kind"],
                _amount(f, "train"),
                _amount(f, "validation"),
                size(f["stored_bytes"]),
                *([_readers(f)] if has_audiences else []),
            )
            for f in facts
        ),
    )


@app.command("show")
def show(
    name: Annotated[str, typer.Argument(help="A handle, the beginning of one, or a name.")],
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Show the columns, splits and tokenizer of a dataset."""
    from dcnr.model.recipe.chat import counts
    from dcnr.model.recipe.dataset import Manifest

    with open_client(network) as net:
        dataset, manifest = net.dataset(name)
        [facts] = _with_audiences(net, [(dataset, manifest)])
    if json:
        print_json(facts)
        return
    fields = {
        "dataset": facts["dataset"],
        "name": facts["name"],
        "kind": facts["kind"],
        "train": _amount(facts, "train"),
        "validation": _amount(facts, "validation"),
        "stored": f"{size(facts['stored_bytes'])} in {facts['shards']:,} shards",
    }
    if "audience" in facts:
        fields["read by"] = _readers(facts)
    if "from" in facts:
        others = len(facts["from"]) - 1
        fields["rows are at"] = facts["from"][0] + (f" and {others:,} other files" if others else "")
    if "tokenizer" in facts:
        fields["tokenizer"] = f"{facts['tokenizer']}, {facts['vocab']:,} tokens, sha256 {facts['tokenizer_sha256']}"
    if "text_sha256" in facts:
        replaced = f", {facts['replaced']:,} invalid sequences replaced" if facts["replaced"] else ""
        fields["text"] = f"{size(facts['source_bytes'])}{replaced}, sha256 {facts['text_sha256']}"
    if "chat" in facts:
        fields |= {"chat template": f"sha256 {facts['chat']['template']}", **counts(Manifest.from_bytes(manifest))}
    print_fields(fields)
    rows = [(c["name"], c["dtype"], ", ".join(map(str, c["shape"])) or "one number") for c in facts["columns"]]
    hidden = len(rows) - SHOWN_COLUMNS
    if hidden > 1:
        rows[SHOWN_COLUMNS // 2 : -SHOWN_COLUMNS // 2] = [(f"{hidden:,} more", "", "--json shows all")]
    print_table(("column", "dtype", "shape of a row"), rows)
    for column, labels in facts.get("classes", {}).items():
        print_table((f"class of {column}", "label"), enumerate(labels))


app.command("export")(data_export.export)


@app.command("publish")
def publish(name: DatasetArgument, network: NetworkOption = None, json: JsonOption = False) -> None:
    """Let every admitted machine read a dataset, as --public does.

    Guests' machines join its running sessions. Only deleting the dataset takes that back.
    """
    with open_client(network) as net:
        dataset = net.publish_data(name)
    print_result(json, {"public": dataset}, f"{dataset} is public")


@app.command("delete")
def delete(name: DatasetArgument, network: NetworkOption = None, json: JsonOption = False) -> None:
    """Delete a dataset and its files in the store. Refused while an unfinished session uses it."""
    with open_client(network) as net:
        dataset = net.delete_data(name)
    print_result(json, {"deleted": dataset}, f"deleted {dataset}")
