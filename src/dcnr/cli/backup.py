"""``dcnr backup``: a community in one file, from which ``dcnr init --restore`` makes a new server."""

from __future__ import annotations

import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from dcnr.base.platform.durable import open_file
from dcnr.base.platform.progress_bar import progress_bar
from dcnr.base.platform.shell import quote
from dcnr.cli import takeover_files
from dcnr.cli.connection import find_network, standby_address
from dcnr.cli.identity import open_identity, own_key
from dcnr.cli.options import NetworkOption
from dcnr.cli.show.output import EXIT_FAILURE, duration, moment, printable, say, size, warn
from dcnr.community.membership.invite import Invite
from dcnr.errors import Refused, Unreachable, UsageError
from dcnr.runtime.process.state import standby_home

if TYPE_CHECKING:
    from dcnr.community.trust.charter import Charters
    from dcnr.orchestrator.process.backup import Written

_FINDINGS_SHOWN = 5


def backup(
    file: Annotated[Path, typer.Argument(help="The file to write. An existing one is never replaced.")],
    hub_weights: Annotated[
        bool, typer.Option(help="Include the weights that a restore could download from the Hugging Face Hub.")
    ] = True,
    takeover: Annotated[
        bool,
        typer.Option(
            "--takeover", help="Sign the takeover by a new server, even if the old one answers. FILE may exist."
        ),
    ] = False,
    network: NetworkOption = None,
) -> None:
    """Write a community into one file, while it runs. It needs a governor's key.

    If the server or its bucket does not answer, the file is made from this machine's copy. At a terminal, the takeover by a new server is then signed beside it.
    `dcnr init --restore FILE` then makes that server.
    """
    import asyncio

    from dcnr.orchestrator.process.backup import verify

    if file.is_dir() or not file.parent.is_dir():
        raise UsageError(f"{file}: expected the name of a file in a folder that exists, such as club.tar")
    if file.exists():
        if not takeover:
            raise UsageError(f"{file} exists, and a backup never replaces a file: choose another name")
        with open_file(file) as opened, progress_bar() as progress:
            charters = asyncio.run(verify(opened, str(file), progress)).charters
        _check_community(file, charters)
        say(f"{file} has {charters.current.name}.")
        _sign(file, charters)
        return
    written, server_answers = asyncio.run(_write(file, _network(network), hub_weights))
    without = ", without the weights of the Hub" if written.description.omitted else ""
    name = written.charters.current.name
    say(f"{file} has {name} ({size(file.stat().st_size)}{without}), and is verified.")
    warn("It contains submissions, documents and ballots, so keep it private.")
    # A nightly job must not leave the means of a takeover beside its backups because a connection was down.
    if takeover or (not server_answers and _is_at_terminal()):
        _sign(file, written.charters)
    elif not server_answers:
        say(
            f"If the server is gone for good, sign the takeover by a new one:  dcnr backup {quote(str(file))} --takeover"
        )
    if written.findings:
        for finding in written.findings[:_FINDINGS_SHOWN]:
            warn(printable(f"{finding.key} is {finding.problem}"))
        advice = (
            "`dcnr store check` on the server examines them" if server_answers else "A restore goes on without them"
        )
        warn(f"warning: the backup lacks objects that its source lacks too, {len(written.findings):,} in all. {advice}")
        raise typer.Exit(EXIT_FAILURE)


def _check_community(file: Path, charters: Charters) -> None:
    """Refuses the backup of a community that this machine has not joined, unless its user governs that."""
    from dcnr.runtime.home.home import community_of
    from dcnr.runtime.process.state import joined_home

    joined = community_of(joined_home())
    if joined is not None and joined.community != charters.community and own_key() not in charters.current.keys:
        raise Refused(f"{file} is of another community, {charters.current.name!r}, which you do not govern")


def _is_at_terminal() -> bool:
    return sys.stdin.isatty()


def _network(given: str | None) -> str:
    """Returns the address of the community's servers, and not that of this machine's standby; '' = none is known."""
    from dcnr.runtime.home.home import community_of

    with suppress(Unreachable):
        if (network := find_network(given)) != standby_address(standby_home()):
            return network
    known = community_of(standby_home())
    return str(Invite(community=known.community, addresses=known.addresses)) if known and known.addresses else ""


async def _write(file: Path, network: str, hub_weights: bool) -> tuple[Written, bool]:
    """Returns the backup, and whether it is from a server that answers."""
    from dcnr.orchestrator.process.backup import open_source, write

    async with open_source(network, warn) as source:
        if source.folder is not None:
            warn(f"The store does not answer, so the backup is made from {source.folder}.")
            warn(
                f"That copy {completeness(source.complete_unix_s)}. In any case, it has every write that it has confirmed."
            )
        with progress_bar() as progress:
            return await write(source, file, hub_weights=hub_weights, tell=warn, progress=progress), not source.folder


def completeness(complete_unix_s: int) -> str:
    """Returns the rest of a sentence about the age of a copy or a backup."""
    if not complete_unix_s:
        return "was not yet complete, so parts may be missing"
    return f"has everything up to {moment(complete_unix_s)}, {duration(max(time.time() - complete_unix_s, 0))} ago"


def _sign(file: Path, charters: Charters) -> None:
    """Writes the files of a takeover beside a backup, and prints what to do with them."""
    draft = takeover_files.propose(file, charters, open_identity() if own_key() else None)
    key, charter = takeover_files.key_file(file), takeover_files.charter_file(file)
    say(f"\n{key} has the key of a new server, and {charter} its takeover.")
    if draft.proposal is not None:
        say(f"The takeover needs {draft.proposal.lacks}. Send it to these governors, who each run:")
        say(f"  dcnr charter sign {quote(charter.name)}")
    say("With all signatures, whoever has these two files can replace the community's server, but cannot govern.")
    say("Use them for one server only. Delete them afterwards, or if the old server stays.")
    say("\nInstall DCNR on the new server, and let the community's domain name point to it. Then type here:")
    say(f"  scp {' '.join(quote(str(path)) for path in (file, key, charter))} USER@SERVER:")
    say(f"and there:\n  dcnr init --restore {quote(file.name)}")
