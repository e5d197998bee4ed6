"""``dcnr orchestrator``: one orchestrator with its data service."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from dcnr.cli.connection import leave_note
from dcnr.cli.flags import headings
from dcnr.cli.metrics import MetricsKeyFileOption, MetricsOption, open_metrics
from dcnr.cli.options import (
    ORCHESTRATOR,
    InsecureOption,
    MirrorOption,
    SplitForSpeedOption,
    StoreOption,
    TablesFromOption,
    UpnpOption,
)
from dcnr.cli.show.standbys import advise_founder
from dcnr.errors import UsageError
from dcnr.runtime.home.addresses import is_local, parse_hosts, parse_listen
from dcnr.runtime.process.state import state_folder


@headings(
    {
        "Connections and community": "listen upnp charter commands insecure",
        "Storage and data": "home store mirror data_from",
        "Inference": "split_for_speed",
        "Monitoring": "metrics metrics_key_file",
    }
)
def orchestrator(
    listen: Annotated[str, typer.Option(metavar="ADDR", help="Address to listen on, as HOST:PORT.")] = ORCHESTRATOR,
    store: StoreOption = None,
    mirror: MirrorOption = None,
    home: Annotated[
        Path | None,
        typer.Option(
            help="Folder for the identity, log and data of this process. Default: ~/.local/state/dcnr/orchestrator."
        ),
    ] = None,
    insecure: InsecureOption = False,
    charter: Annotated[
        Path | None,
        typer.Option(metavar="FILE", help="Found a community with this charter, which `dcnr charter new` has written."),
    ] = None,
    commands: Annotated[
        str | None,
        typer.Option(
            metavar="ADDR",
            help="In a community: address for commands on this machine, without encryption. Default: 127.0.0.1 and the port of "
            "--listen.",
        ),
    ] = None,
    upnp: UpnpOption = False,
    data_from: TablesFromOption = "",
    split_for_speed: SplitForSpeedOption = True,
    metrics: MetricsOption = None,
    metrics_key_file: MetricsKeyFileOption = None,
) -> None:
    """Run an orchestrator, which assigns work to PNodes. It includes the data service. If it fails, another one on the same store takes
    over its sessions.

    At an address that other machines reach, it serves a community: `dcnr invite` prints how others join it.
    """
    from dcnr.orchestrator.process.main import run_orchestrator

    home = home or state_folder() / "orchestrator"

    def ready(address: str) -> None:
        leave_note(address, home)
        if serves_community(listen, charter, commands, insecure):
            advise_founder(home)

    run_orchestrator(
        listen=parse_listen(listen),
        home=home,
        store=store,
        mirror=mirror,
        insecure=insecure,
        data_from=parse_hosts(data_from),
        charters=read_charters(charter),
        commands="" if commands is None else parse_commands(commands),
        upnp=upnp,
        split_for_speed=split_for_speed,
        metrics=open_metrics(metrics, home, metrics_key_file),
        ready=ready,
    )


def serves_community(listen: str, charter: Path | None, commands: str | None, insecure: bool) -> bool:
    """Whether an orchestrator with these options founds a community, or continues one."""
    return not insecure and bool(charter or commands or not is_local(parse_listen(listen)))


def read_charters(path: Path | None) -> tuple[bytes, ...]:
    """Reads the signed versions in a charter file. Raises :class:`~dcnr.errors.ProtocolError`, ``OSError``."""
    if path is None:
        return ()
    from dcnr.runtime.home.charter_files import from_file

    return from_file(path.read_bytes())


def parse_commands(text: str) -> str:
    """Parses ``--commands``. Raises :class:`UsageError` unless it is a loopback address."""
    address = parse_listen(text, "--commands")
    if not address.startswith(("127.", "[::1]:")):
        raise UsageError(f"--commands {text}: expected a loopback address, such as 127.0.0.1:50050")
    return address
