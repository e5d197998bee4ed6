"""``dcnr identity``: the key by which a community knows a person, or a process."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from dcnr.cli.show.output import say, warn
from dcnr.errors import Unavailable, UsageError
from dcnr.platform import files
from dcnr.platform.shell import quote
from dcnr.roles.state import client_key

if TYPE_CHECKING:
    from dcnr.runtime.keys import PrivateKey

app = typer.Typer(help="Show, replace or back up the key that identifies you.", no_args_is_help=True)


def open_identity(file: Path | None = None) -> PrivateKey:
    """Returns the user's private key, or the one in ``file``, creating it on first use. Raises :class:`Unavailable`, ``OSError``."""
    from dcnr.runtime.keys import open_key

    path = file or client_key()
    files.make_private_folder(path.parent)
    return open_key(path)


def own_key() -> str:
    """Returns the user's public key, or '' if there is none yet. Creates no key."""
    return open_identity().key.hex() if client_key().exists() else ""


@app.command("show")
def show(
    home: Annotated[
        Path | None,
        typer.Option(help="Show the key of the orchestrator or PNode with this home folder instead of yours."),
    ] = None,
) -> None:
    """Print your public key. Others may know it: a governor needs it to admit you."""
    key = open_identity(None if home is None else home / "key").key.hex()
    say(key)
    if home is None:
        warn(
            "If a community does not know this key yet, one of its governors lets you create models and train:  "
            f"dcnr charter propose --add-producer {key}"
        )


@app.command("new")
def new(
    source: Annotated[
        Path | None,
        typer.Option("--from", metavar="FILE", help="Restore the key from a file of `dcnr identity backup`."),
    ] = None,
    replace: Annotated[
        bool, typer.Option("--replace", help="Replace the key that you have. The old one is kept in a file beside it.")
    ] = False,
) -> None:
    """Make a new key, or restore one from a backup. Not needed at first: a key is made when you need one."""
    from dcnr.runtime.keys import copy_key

    path = client_key()
    if source is not None and not source.is_file():
        raise UsageError(f"--from {source}: file not found")
    if path.exists():
        old = open_identity().key.hex()
        if not replace:
            raise UsageError(
                f"you have a key already, {old}: --replace puts another one in its place and keeps it in a file"
            )
        kept = path.with_name(f"key-{old[:12]}")
        if kept.exists():
            raise Unavailable(f"your key cannot be kept as {kept}, because this file exists: move it elsewhere first")
        path.rename(kept)
        warn(
            f"Your old key {old} is kept in {kept}: `dcnr identity new --from {quote(str(kept))} --replace` restores it"
        )
    files.make_private_folder(path.parent)
    say((open_identity() if source is None else copy_key(source, path)).key.hex())


@app.command("backup")
def backup(
    file: Annotated[Path, typer.Argument(help="The file to write, for example on a USB stick. It must not exist.")],
) -> None:
    """Copy your private key to a file. Whoever has this file can act in your name, so keep it where only you can read it."""
    from dcnr.runtime.keys import copy_key

    if not own_key():
        open_identity()
        warn(
            "warning: this machine had no key, so this one is new and has no rights. Back up a governor's key on the machine that has it"
        )
    if file.is_dir():
        file /= "dcnr-key"
    try:
        key = copy_key(client_key(), file)
    except FileExistsError as error:
        raise UsageError(f"{file} exists, and a backup never replaces a file: choose another name") from error
    say(f"copied the key {key.key.hex()} to {file}")
    warn(f"To restore it on any machine:  dcnr identity new --from {quote(str(file))}")
