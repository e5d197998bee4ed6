"""The two files beside a backup with which a new server takes over: its private key, and a charter file that names that key."""

from __future__ import annotations

import time
from pathlib import Path
from typing import TYPE_CHECKING

from dcnr.base.platform.durable import remove, replacing
from dcnr.cli.identity import open_identity

if TYPE_CHECKING:
    from dcnr.community.membership.identity import Signer
    from dcnr.community.trust.charter import Charters
    from dcnr.runtime.home.charter_files import Draft


def key_file(backup: Path) -> Path:
    return backup.with_name(f"{backup.name}.server-key")


def charter_file(backup: Path) -> Path:
    return backup.with_name(f"{backup.name}.takeover")


def propose(backup: Path, charters: Charters, signer: Signer | None) -> Draft:
    """Writes both files anew. ``charters``: the backup's, which those that this machine knows extend. ``signer`` signs if it counts."""
    from dcnr.runtime.process.joining import known_charters

    known = known_charters(charters)
    remove(key_file(backup))
    draft = _takeover(known, open_identity(key_file(backup)).key.hex(), signer)
    save(charter_file(backup), draft)
    return draft


def rebased(draft: Draft, signer: Signer) -> Draft | None:
    """Returns a takeover that follows the newest charter on this machine, if the draft is one that has missed versions and so forks the
    charter. ``None`` = it is no such draft, or the signer has no say."""
    from dcnr.runtime.process.joining import known_charters

    takeover = draft.newest.charter
    if not takeover.takeover:
        return None
    known = known_charters(draft.charters)
    missed = {version.id for version in known.versions} - {version.id for version in draft.charters.versions}
    is_adopted = draft.proposal is None and not known.fork
    if not missed or is_adopted or signer.key.hex() not in known.current.keys:
        return None
    return _takeover(known, takeover.orchestrators[0], signer)


def _takeover(charters: Charters, key: str, signer: Signer | None) -> Draft:
    from dcnr.cli.charter_drafts import signed_draft
    from dcnr.community.trust.takeover import takeover_charter

    return signed_draft(takeover_charter(charters, key, time.time()), charters.envelopes, signer)


def save(path: Path, draft: Draft) -> None:
    """Writes a charter file that only its owner can read: whoever shows a signed takeover to the community ends its server."""
    from dcnr.runtime.home.charter_files import to_file

    with replacing(path, durable=True) as file:
        file.write(to_file(draft.envelopes))
