"""``dcnr store accept``: lists the decisions that a takeover or restore has missed, and applies or discards them."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from dcnr.cli.connection import open_client
from dcnr.cli.founding.questions import parse_yes, prompt
from dcnr.cli.options import NetworkOption
from dcnr.cli.show.output import EXIT_FAILURE, print_table, printable, say, warn
from dcnr.errors import DCNRError, Refused, UnknownName
from dcnr.runtime.process.state import copy_home, joined_home, standby_home

if TYPE_CHECKING:
    from dcnr.client.blocking import Client
    from dcnr.protocol.messages import SetAsideDecision


def accept(
    numbers: Annotated[
        list[int] | None, typer.Argument(help="The numbers of the decisions, as this command lists them. Default: all.")
    ] = None,
    discard: Annotated[bool, typer.Option("--discard", help="Drop the decisions instead.")] = False,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask.")] = False,
    store: Annotated[
        Path | None,
        typer.Option(
            "--from",
            metavar="FOLDER",
            help="The sender's folder `store`, for the weights of releases. Default: this machine's copy.",
        ),
    ] = None,
    network: NetworkOption = None,
) -> None:
    """List and accept what a takeover or restore has missed. That is new people, reviews, ballots, releases and other decisions.

    A standby or the old store has delivered them. They are not signed, so read them before you accept them.
    """
    with open_client(network) as net:
        waiting = {decision.number: decision for decision in net.set_aside()}
        if unknown := sorted(set(numbers or ()) - waiting.keys()):
            raise UnknownName(f"no decision {unknown[0]} waits: `dcnr store accept` lists all")
        chosen = [decision for number, decision in waiting.items() if not numbers or number in numbers]
        if not chosen:
            say("no decision is set aside")
            return
        rows = ((decision.number, decision.sender[:12] or "-", decision.description) for decision in chosen)
        print_table(("number", "sender", "decision"), rows)
        verb = "Discard" if discard else "Accept"
        if not yes and not sys.stdin.isatty():
            raise Refused(f"nothing was changed: add --yes to {verb.lower()} these")
        if not yes and not prompt(f"{verb} these?", parse_yes, "no")[1]:
            raise Refused("nothing was changed. Give numbers to choose some")
        if not discard:
            _upload_releases(net, chosen, [store] if store else _local_copies())
        failed = net.accept_set_aside([decision.number for decision in chosen], discard=discard)
    say(f"{len(chosen) - len(failed)} {'discarded' if discard else 'accepted'}")
    for decision in failed:
        warn(printable(f"{decision.number} still waits ({decision.description}): {decision.obstacle}"))
    if failed:
        warn(f"To drop them:  dcnr store accept --discard {' '.join(str(decision.number) for decision in failed)}")
        raise typer.Exit(EXIT_FAILURE)


def _local_copies() -> list[Path]:
    return [home / "store" for home in (copy_home(joined_home()), standby_home())]


def _upload_releases(net: Client, decisions: Sequence[SetAsideDecision], folders: Sequence[Path]) -> None:
    """Uploads the files of the releases that these decisions add, as far as one of the folders has them."""
    from dcnr.protocol.session.release import Release, description_key

    for decision in decisions:
        if not decision.release:
            continue
        release = Release.from_bytes(decision.release)
        folder = next((folder for folder in folders if (folder / description_key(release.id)).is_file()), None)
        try:
            if folder is not None:
                net.upload_release_files(release, lambda key, folder=folder: (folder / key).read_bytes())  # type: ignore[misc]
        except (DCNRError, OSError) as error:
            warn(printable(f"the files of {release.name!r} were not uploaded: {error}"))
