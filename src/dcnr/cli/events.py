"""``dcnr events``: the orchestrator's event log."""

from __future__ import annotations

import json as json_module
import time
from typing import Annotated

import typer

from dcnr.base.limits import LIMITS
from dcnr.cli.connection import open_client
from dcnr.cli.options import JsonOption, NetworkOption
from dcnr.cli.show.output import Verbose, print_json, say


def events(
    follow: Annotated[bool, typer.Option("--follow", "-f", help="Wait for new events until Ctrl-C.")] = False,
    after: Annotated[
        int, typer.Option(min=0, max=LIMITS.integer_most, help="Only events after this sequence number.")
    ] = 0,
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Show the orchestrator's decisions and observations. --verbose and --json print the fields of each event."""
    from dcnr.cli.show.display import EventLines
    from dcnr.client.description import explain
    from dcnr.runtime.home.logs import in_short

    with open_client(network) as net:
        lines = EventLines(net.nodes)
        for record in net.events(after, follow):
            if not record.kind:
                continue  # There is no event yet.
            data = json_module.loads(record.data)
            level, text = explain(record.kind, record.data)
            if json:
                header = {key: getattr(record, key) for key in ("sequence", "unix_s", "kind", "session")}
                print_json({**header, "data": data, "level": level, "text": text})
                continue
            clock = time.strftime("%H:%M:%S", time.localtime(record.unix_s))
            fields = in_short(data) if Verbose.on or not text else lines.named(text)
            say(f"{record.sequence:>6}  {clock}  {record.session[:8] or '-':<8}  {record.kind:<20}  {fields}")
