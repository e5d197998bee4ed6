"""``dcnr eval``: the loss and exact-match rate of language models, or their answers from documents, side by side."""

from __future__ import annotations

from dataclasses import asdict
from pathlib import Path
from typing import Annotated

import typer

from dcnr.base.limits import LIMITS
from dcnr.base.platform.progress_bar import progress_bar
from dcnr.cli.connection import find_network, open_client
from dcnr.cli.hub import with_hub
from dcnr.cli.options import DataFromOption, JsonOption, NetworkOption, YesOption
from dcnr.cli.parsing import parse_columns
from dcnr.cli.show.output import print_json, warn
from dcnr.errors import UsageError

SAMPLES_MOST = 100
"""Most answers that are shown of each model. They are generated at once."""


def evaluate(
    models: Annotated[
        list[str],
        typer.Argument(
            metavar="MODEL...",
            help="Releases, sessions or SESSION@STEP. OWNER/NAME can also be a model of the Hugging Face Hub.",
        ),
    ],
    data: Annotated[
        str,
        typer.Option(
            metavar="PATH|URI|HANDLE",
            help="Files with chat examples or plain text, or a dataset or community, of which the held-out examples are used.",
        ),
    ],
    documents: Annotated[
        bool,
        typer.Option("--documents", help="Grade answers from the documents. --data is a spreadsheet of questions."),
    ] = False,
    column: Annotated[
        list[str] | None,
        typer.Option(
            "--column",
            metavar="PART=COLUMN,...",
            help="The columns of chat examples, as in prompt=Frage,completion=Antwort. Repeatable.",
        ),
    ] = None,
    context: Annotated[
        int | None,
        typer.Option(
            min=1,
            max=LIMITS.integer_most,
            help="Tokens per row of plain text; longer chat examples are left out. Default: the rows of training, and any chat example "
            "that the model can read.",
        ),
    ] = None,
    max_examples: Annotated[
        int | None, typer.Option(min=1, help="Use only this many examples, the first ones. Default: all.")
    ] = None,
    samples: Annotated[
        int, typer.Option(min=0, max=SAMPLES_MOST, help="Also show the models' answers to this many chat examples.")
    ] = 0,
    precision: Annotated[
        str,
        typer.Option(
            help="Weight format: float32, fp16, or int8, which needs a quarter of the memory. GGUF weights keep theirs. "
            "Default: float32, and int8 with --documents."
        ),
    ] = "",
    data_from: DataFromOption = "",
    yes: YesOption = False,
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Compare models on your data, or on questions about documents. Reports loss and exact-match rate, or right and wrong answers."""
    from dcnr.cli.show.evaluation import print_results, print_samples
    from dcnr.client.fitting import is_files
    from dcnr.client.ports import ReadOptions
    from dcnr.client.wiring import check_reading

    columns = parse_columns(column or ())
    if documents:
        from dcnr.cli.evaluate_documents import measure, print_measured
        from dcnr.documents.readers.questions import read_questions

        if context or samples or data_from:
            raise UsageError("--context, --samples and --data-from do not apply to --documents")
        questions = read_questions(Path(data), {part: str(name) for part, name in columns.items()}, warn)
        with open_client(network) as net:
            names = [with_hub(net, name, yes) for name in models]
            for name in names:  # A misspelled name must not discard the results before it.
                net.trained(name)
        measured = [measure(find_network(network), name, precision, questions[:max_examples]) for name in names]
        (print_json if json else print_measured)(measured)
        return
    if from_files := is_files(data):  # Report a wrong path before a missing network.
        check_reading([data], ReadOptions())
    with open_client(network, data_from, "" if from_files else data) as net:
        names = [with_hub(net, name, yes) for name in models]
        with progress_bar(in_bytes=False) as progress:
            results = net.evaluate(
                names,
                data,
                columns=columns,
                precision=precision or "float32",
                context=context or 0,
                max_examples=max_examples or 0,
                samples=samples,
                on_progress=progress,
            )
    if json:
        print_json([asdict(result) for result in results])
    else:
        print_results(results)
        print_samples({result.name: result for result in results})
