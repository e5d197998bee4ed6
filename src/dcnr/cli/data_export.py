"""``dcnr data export``: the community's approved examples in the dataset formats of TRL, and as a spreadsheet."""

from __future__ import annotations

import csv
import json as json_module
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import IO, TYPE_CHECKING, Annotated, Any

import typer

from dcnr.base import platform
from dcnr.base.platform.terminal import escape_controls
from dcnr.cli.connection import open_client
from dcnr.cli.export import whole_folder
from dcnr.cli.options import JsonOption, NetworkOption
from dcnr.cli.show.output import print_json, print_table, warn
from dcnr.errors import InvalidData, UsageError

if TYPE_CHECKING:
    from dcnr.community.people.examples import RatedExample

_SHEET = "examples.csv"


def export(
    name: Annotated[str, typer.Argument(metavar="community", help="What to export: the approved examples.")],
    folder: Annotated[Path, typer.Argument(metavar="[DIR]", help="A new or empty folder.")] = Path(
        "community-examples"
    ),
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Write the community's approved examples in the formats of TRL.

    Messages, preference pairs and unpaired preferences each get a folder with train.jsonl and, for the examples that are held out,
    validation.jsonl. examples.csv has all of them.
    """
    from dcnr.community.people.examples import RatedExample
    from dcnr.community.people.submissions import DATASET
    from dcnr.model.recipe.chat import HAS_PASSAGES, SETTING_DATE

    if name != DATASET:
        raise UsageError(f"only {DATASET!r} can be exported, found {name!r}: other datasets are stored as tokens")
    if folder.exists() and (not folder.is_dir() or any(folder.iterdir())):
        raise UsageError(f"{folder} exists: name a new or empty folder, so that no withdrawn example stays in it")
    with open_client(network) as net:
        pages = list(net.approved_examples())
        examples = [(one, RatedExample.from_bytes(one.text)) for page in pages for one in page.examples]
        completed, _ = net.add_passages([example for _, example in examples], warn)
    if not examples:
        raise InvalidData(f"no example is approved yet; {pages[0].pending:,} waiting for review")
    held = set(pages[0].held_out_questions)
    # All messages get the same keys, so that the splits have one schema for readers of tables.
    defaults: dict[str, Any] = {HAS_PASSAGES: False} if any(one and one.passages for one in completed) else {}
    if any(example.setting for _, example in examples):
        defaults[SETTING_DATE] = ""
    counts = Counter({_SHEET: len(examples)})
    with platform.files.private_by_default(), whole_folder(folder) as fresh, ExitStack() as stack:
        files: dict[str, IO[str]] = {}
        # The byte order mark tells Excel that this is UTF-8.
        sheet = csv.writer(stack.enter_context((fresh / _SHEET).open("w", encoding="utf-8-sig", newline="")))
        sheet.writerow(("submission", "split", "context", "question", "good answer", "bad answer"))
        for (one, example), trained in zip(examples, completed, strict=True):
            split = one.split or ("train" if held.isdisjoint(example.turns) else "validation")
            *earlier, question = example.prompt
            context = "\n".join(f"{message['role']}: {message['content']}" for message in earlier)
            texts = context, question["content"], example.chosen, example.rejected
            sheet.writerow((one.number, split, *map(_as_text, texts)))
            for kind, record in _records(trained, defaults) if trained else ():
                if (path := f"{kind}/{split}.jsonl") not in files:
                    (fresh / kind).mkdir(exist_ok=True)
                    files[path] = stack.enter_context((fresh / path).open("w", encoding="utf-8", newline="\n"))
                files[path].write(json_module.dumps(record) + "\n")
                counts[path] += 1
    if json:
        print_json({"folder": str(folder), "files": dict(sorted(counts.items()))})
    else:
        print_table(("file", "examples"), ((folder / path, f"{count:,}") for path, count in sorted(counts.items())))


def _records(example: RatedExample, defaults: dict[str, Any]) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yields an example in each conversational format of TRL that it fits: for SFT, DPO and KTO. Each message has the keys of ``defaults``."""
    prompt = [{**defaults, **message} for message in example.prompt]
    chosen, rejected = (
        [{"role": "assistant", "content": text, **defaults}] for text in (example.chosen, example.rejected)
    )
    if example.chosen:
        yield "messages", {"messages": prompt + chosen}
        yield "unpaired", {"prompt": prompt, "completion": chosen, "label": True}
    if example.rejected:
        yield "unpaired", {"prompt": prompt, "completion": rejected, "label": False}
    if example.chosen and example.rejected:
        yield "preferences", {"prompt": prompt, "chosen": chosen, "rejected": rejected}


def _as_text(cell: str) -> str:
    """Escapes control characters, and puts an apostrophe before a cell that a spreadsheet would evaluate as a formula."""
    cell = escape_controls(cell)
    return f"'{cell}" if cell.lstrip().startswith(tuple("=+-@＝＋－＠")) or cell.startswith(("\t", "\r")) else cell
