"""Closes a home to other accounts, also one of an earlier version or one that was copied."""

from __future__ import annotations

from pathlib import Path

from dcnr.base.platform import files
from dcnr.runtime.home.home_cleanup import LOGS, OWN_NAMES, PERSISTED, SEARCH

_OF_OTHER_ROLES = (
    *("store", "copy", "copy-*-*", "copy-age.json", "downloads", "init", "last-store.json", "commands"),
    *(SEARCH, "gate", "acme", "https", "api-keys", "metrics-keys", "local-access", "founder-advised", "upnp"),
    *("admission.json", "peers.json", "continuation.json", "gpu.json", "[0-9a-f]" * 64 + ".json"),
)
"""Patterns for the entries of a home that :mod:`~dcnr.runtime.home.home_cleanup` does not name. Only older homes have ``gate``."""


def protect_home(home: Path) -> None:
    """Closes DCNR's files in a home, and the home itself unless it has others too, as it does with ``--home .``. Raises ``OSError``."""
    files.make_private_folder(home)
    patterns = (*OWN_NAMES, *PERSISTED, *LOGS, *_OF_OTHER_ROLES)
    entries = list(home.iterdir())
    own = [entry for entry in entries if any(map(entry.match, patterns))]
    for path in own:
        files.make_private(path, thorough=True)
    if own == entries:
        files.make_private(home)
