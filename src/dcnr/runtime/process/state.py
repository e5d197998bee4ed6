"""The user's state folder, and the paths in it that several commands share."""

from __future__ import annotations

import os
from pathlib import Path

from dcnr.base.platform import files, machine

STANDBY_COMMANDS = "commands"
"""File in a standby's home with the loopback address at which it takes commands."""


def state_folder() -> Path:
    """Returns the folder of this user's homes, keys and services."""
    return machine.state_folder(os.environ)


def protect_user_folders(*, thorough: bool = False) -> None:
    """Closes this user's folders for state and caches to other accounts. They only have files of DCNR. ``thorough`` also
    finds open files in closed folders, which takes too long for every command."""
    for folder in (state_folder(), machine.cache_folder(os.environ)):
        files.make_private(folder, thorough=thorough)


def client_key() -> Path:
    """Returns the path of the user's private key."""
    return state_folder() / "client" / "key"


def key_offer() -> Path:
    """On a server, the file that names the machine which may fetch the user's key."""
    return client_key().with_name("offer.json")


def key_moved() -> Path:
    """On a server, the file that says that the user's key was deleted, because it has moved to another machine."""
    return client_key().with_name("moved")


def orchestrator_store() -> Path:
    """The store of `dcnr orchestrator` and `dcnr init` in their default home."""
    return state_folder() / "orchestrator" / "store"


def joined_home() -> Path:
    """The home of the PNode that ``dcnr join`` runs."""
    return state_folder() / "joined"


def standby_home() -> Path:
    """The default home of ``dcnr standby``."""
    return state_folder() / "standby"


def copy_home(pnode_home: Path) -> Path:
    """The standby's home of the copy that a PNode's machine keeps of the store."""
    return pnode_home / "copy"
