"""``dcnr identity``: the key by which a community knows a person, or a process."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from dcnr.base.platform import files
from dcnr.base.platform.shell import quote
from dcnr.cli.connection import open_client
from dcnr.cli.governor_key import BACK_UP, fetch_key, runs_here, say_fetched
from dcnr.cli.options import NetworkOption
from dcnr.cli.pnode_argument import HELP, identified, named_id
from dcnr.cli.show.output import say, warn
from dcnr.errors import Refused, Unavailable, UnknownName, UsageError
from dcnr.runtime.process.state import client_key, joined_home, key_moved, state_folder

if TYPE_CHECKING:
    from dcnr.runtime.driver.keys import PrivateKey

app = typer.Typer(help="Show, replace, move or back up the key that identifies you.", no_args_is_help=True)


def open_identity(file: Path | None = None) -> PrivateKey:
    """Returns the user's private key, or the one in ``file``, creating it on first use. Raises :class:`Unavailable`, ``OSError``,
    and :class:`Refused` on a server whose key has moved."""
    from dcnr.runtime.driver.keys import open_key

    path = file or client_key()
    if file is None and key_moved().exists() and not path.exists():
        raise Refused(
            "this command signs with the governor's key, which has moved from this server to the founder's own machine: run it there"
        )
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
    from dcnr.runtime.driver.keys import copy_key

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
    say((open_identity(path) if source is None else copy_key(source, path)).key.hex())


@app.command("backup")
def backup(
    file: Annotated[Path, typer.Argument(help="The file to write, for example on a USB stick. It must not exist.")],
) -> None:
    """Copy your private key to a file. Whoever has this file can act in your name, so keep it where only you can read it.

    A server on the internet that still has this key then deletes its own copy. If it has offered the key to this machine, that is fetched first.
    """
    from dcnr.orchestrator.process.governor_key import release
    from dcnr.runtime.driver.keys import copy_key

    if (fetched := fetch_key(joined_home())) not in (None, client_key()):
        say_fetched(fetched)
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
    is_backup = open_identity(file).key == key.key and not file.resolve().is_relative_to(state_folder().resolve())
    if is_backup and release():
        say("The server has deleted its copy of this key. From now on, run the commands that sign on this machine.")


@app.command("move")
def move(machine: Annotated[str, typer.Argument(help=f"{HELP}.")], network: NetworkOption = None) -> None:
    """Move your governor's key from this server to a trusted machine.

    The server keeps its copy until `dcnr identity backup` on that machine has fetched the key and made a backup.
    """
    from dcnr.orchestrator.process.governor_key import offer
    from dcnr.runtime.process.joining import local_key

    with open_client(network) as net:
        server, nodes = net.status().descriptor.peer, net.nodes()
    if local_key(server) == client_key():
        raise UsageError(
            "run this command on the server that `dcnr init` has set up, with the account that has done so"
        )
    open_identity()
    beginning = named_id(machine, nodes)
    match [info for info in nodes if info.descriptor.peer.startswith(beginning)]:
        case [info] if runs_here(info):
            raise UsageError(f"{identified(info)} is this server's own PNode: name a trusted one on another machine")
        case [info] if info.operator and not info.untrusted:
            offer(machine=info.descriptor.peer)
            say(f"Only {identified(info)} may fetch the key. Finish there, as with a USB stick:\n  {BACK_UP}")
        case [info]:
            raise Refused(
                f"{identified(info)} is not trusted. If it is yours, first run:  dcnr trust issue {beginning}"
            )
        case _:
            raise UnknownName(f"expected one PNode that `dcnr nodes` shows, found {machine!r}")
