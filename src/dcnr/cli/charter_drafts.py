"""What governors do with charter files: propose a version, sign it, and combine their copies."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from dcnr.community.membership.identity import Signer, peer_of
from dcnr.community.trust.amendments import Amendment, as_next_version, check_usable
from dcnr.community.trust.charter import Charter, Version
from dcnr.errors import ProtocolError, Refused
from dcnr.runtime.home.charter_files import Draft, add_signature, from_file, read_draft, seal

_SHORT_ID_CHARACTERS = 12


def read_files(files: Sequence[Path]) -> Draft:
    """Reads copies of a charter file, and merges their signatures. Raises ``OSError``, and the errors of :func:`read_draft`."""
    copies = []
    for file in files:
        try:
            copies.append(from_file(file.read_bytes()))
        except ProtocolError as error:
            raise ProtocolError(f"{file}: {error}") from error
    return read_draft(*copies)


def signed_draft(charter: Charter, before: Sequence[bytes], signer: Signer | None) -> Draft:
    """Appends ``charter`` to the versions ``before``, with the signature of ``signer`` if it counts. Raises :class:`UsageError`."""
    check_usable(charter)
    unsigned = read_draft((*before, seal(charter.to_bytes())))
    return countersigned(unsigned, signer) if signer and _needs(unsigned.newest, signer) else unsigned


def amended(draft: Draft, amendment: Amendment, signer: Signer) -> Draft | None:
    """Returns the draft with a new version, which replaces a proposal that still lacks signatures; ``None`` = it would neither change
    anything nor end a fork. Raises :class:`UsageError`, :class:`Unavailable`."""
    charter = amendment.applied_to(draft.newest)
    if charter == draft.newest.charter and not draft.charters.fork:
        return None
    if draft.proposal is None:
        charter = as_next_version(charter, draft.charters)
    return signed_draft(charter, draft.charters.envelopes, signer)


def countersigned(draft: Draft, signer: Signer) -> Draft:
    """Adds a signature to the proposal that the draft has. Raises :class:`Refused` if this signature would not count."""
    proposal = draft.proposal
    assert proposal is not None
    if not _needs(proposal, signer):
        raise Refused(f"{proposal} needs {proposal.lacks}. Your key is {signer.key.hex()}, so you cannot sign it")
    return read_draft((*draft.charters.envelopes, add_signature(proposal.envelope, signer)))


def _needs(proposal: Version, signer: Signer) -> bool:
    return any(signer.key.hex() in missing.keys for missing in proposal.missing)


def standby_key(charter: Charter, name: str) -> str:
    """Returns the key of the charter's standby whose id is ``name``, whole or as `dcnr status` shortens it; otherwise ``name``."""
    ids = ((key, peer_of(bytes.fromhex(key))) for key in charter.standbys)
    return next((key for key, id in ids if name in (id, id[:_SHORT_ID_CHARACTERS])), name)
