"""``dcnr session export``: the curves of a run as CSV."""

from __future__ import annotations

import csv
import io
import json
import sys
from collections import defaultdict
from collections.abc import Mapping
from contextlib import closing, suppress
from math import isfinite
from pathlib import Path
from typing import TYPE_CHECKING, Annotated
from urllib.parse import quote

import typer

from dcnr.base.platform.durable import replace_whole
from dcnr.cli.connection import open_client
from dcnr.cli.options import NetworkOption, SessionArgument
from dcnr.cli.show.output import warn
from dcnr.errors import SessionFailed, Unavailable

if TYPE_CHECKING:
    from dcnr.client.blocking import Client

_COLUMNS = ("step", "unix_s", "checkpointed", "tokens", "train/loss", "train/learning_rate", "train/grad_scale")
"""The columns of every export. Those that only some sessions have follow in alphabetical order."""
Curves = Mapping[int, Mapping[str, float]]
"""For each step, its values by column."""


def export(
    session: SessionArgument,
    output: Annotated[
        Path | None, typer.Option(metavar="FILE", help="The CSV file to write or replace. Default: standard output.")
    ] = None,
    network: NetworkOption = None,
) -> None:
    """Write the curves of a session as CSV. Each step so far is a row, with its loss, learning rate, tokens, metrics and validation."""
    with open_client(network) as net:
        curves = read_curves(net, session)
    if output is None:
        sys.stdout.write(as_csv(curves))
        return
    try:
        replace_whole(output, as_csv(curves).encode(), private=False)
    except OSError as error:
        raise Unavailable(f"--output: {output} cannot be written: {error.strerror or error}") from error
    warn(f"wrote {len(curves):,} step{'s' if len(curves) != 1 else ''} to {output}")


def read_curves(net: Client, session: str) -> Curves:
    """Reads a session's history from its owner, which has one value for each step: the newest, if the step was recomputed."""
    from dcnr.cli.show.log_dir import scalars_of
    from dcnr.protocol.session.events import Evaluated, StepDone, Waiting

    run = net.session(session)
    info = run.info()
    curves: dict[int, dict[str, float]] = defaultdict(dict)
    if not info.step:
        return curves
    with closing(run.events(evaluations=True)) as events, suppress(SessionFailed):
        for event in events:  # Evaluations come first, then the steps, then what the session waits for.
            if isinstance(event, Evaluated):
                curves[event.step] |= scalars_of(event)
            elif isinstance(event, StepDone):
                curves[event.step] |= scalars_of(event) | {"tokens": event.tokens}
                if event.step >= info.step:
                    break
            elif isinstance(event, Waiting) and run.info().state == "waiting":
                break  # After a takeover, the history may end before ``info.step``.
    # Only the event log has the times of steps.
    for record in net.events():
        if record.session == run.id and record.kind == StepDone.kind:
            curves.get(json.loads(record.data)["step"], {})["unix_s"] = round(record.unix_s, 3)
    return {
        step: {"step": step, "checkpointed": int(step <= info.committed_step), **values}
        for step, values in curves.items()
    }


def as_csv(curves: Curves) -> str:
    """Formats curves so that a spreadsheet finds no formula. Cells are finite numbers or empty. The only text of users is the names of
    metrics, which follow a prefix and are percent-encoded, because a spreadsheet may also split cells at semicolons or tabs."""
    columns = [*_COLUMNS, *sorted({name for values in curves.values() for name in values} - {*_COLUMNS})]
    text = io.StringIO()
    sheet = csv.writer(text, lineterminator="\n")
    sheet.writerow(quote(name, errors="replace") for name in columns)
    for _, values in sorted(curves.items()):
        sheet.writerow(values[name] if name in values and isfinite(values[name]) else "" for name in columns)
    return text.getvalue()
