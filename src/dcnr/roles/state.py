"""The user's state folder, and the paths in it that several commands share."""

from __future__ import annotations

import os
from pathlib import Path


def state_folder() -> Path:
    """The user's state folder, as defined by the XDG base directory specification."""
    return Path(os.environ.get("XDG_STATE_HOME") or Path.home() / ".local" / "state") / "dcnr"


def client_key() -> Path:
    """Returns the path of the user's private key."""
    return state_folder() / "client" / "key"


def joined_home() -> Path:
    """The home of the PNode that ``dcnr join`` runs."""
    return state_folder() / "joined"
