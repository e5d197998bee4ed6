"""Which objects of a store last, and which others they name. Session logs are in :mod:`dcnr.store.mirror.logs`."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable
from contextlib import suppress

from dcnr.errors import DCNRError, ProtocolError
from dcnr.ids import SHARED, SessionId, Sha256, is_temporary
from dcnr.session import dataset, release
from dcnr.session.log import definition_key, manifest_key
from dcnr.session.record import Record

COMMUNITY = ("charter/", "community/")
"""Beginnings of the names of what decides who belongs to a community."""
WORK = ("networks/", "datasets/", "releases/", "sessions/")
"""Those of everything else that lasts. The hints of orchestrators, for example, do not."""
EVIDENCE = "community/evidence/"
SERIES = ("community/ledger/", "community/draws/")
TRIMMED = (*SERIES, EVIDENCE)
"""Orchestrators delete the oldest objects here."""
LASTING = (*COMMUNITY, *WORK)

_HASHED = re.compile(
    r"(?:sessions/[^/]+/(?:objects|manifests)|datasets/shards|releases/(?:weights|descriptions))/([0-9a-f]{64})\.\w+"
    r"|datasets/([0-9a-f]{64})/manifest\.json|networks/([0-9a-f]{64})/definition\.json"
    r"|community/evidence/[0-9a-f]{64}/([0-9a-f]{64})\.\w+"
)
_PARTS = re.compile(
    r"community/intervals/|datasets/deleted/|datasets/shards/.*\.bin|releases/(weights|descriptions)/|sessions/"
)
"""Objects that only matter if another one names them. The receipts of steps are of no use without the PNodes' states."""
_NUMBER = re.compile(r"(.*/)(\d{20})")


def hash_in(key: str) -> Sha256 | None:
    """The hash of an object's bytes, if its name says it."""
    found = _HASHED.fullmatch(key)
    return None if found is None else Sha256(found[found.lastindex or 0])


def roots(keys: Iterable[str]) -> list[str]:
    """Those that matter by themselves, except for sessions. Numbered ones come last, because they may refer to the others."""
    return sorted((key for key in keys if not _PARTS.match(key)), key=lambda key: (bool(_NUMBER.fullmatch(key)), key))


def sessions_in(keys: Iterable[str]) -> dict[SessionId, set[str]]:
    """The keys of each session, without hints and without what audits and contributors keep for a moment."""
    found: dict[SessionId, set[str]] = {}
    for key in keys:
        if key.startswith("sessions/") and not key.endswith("/log/HEAD"):
            session = SessionId(key.split("/")[1])
            if not is_temporary(session) and not session.endswith(SHARED):
                found.setdefault(session, set()).add(key)
    return found


def deleted_datasets(keys: Iterable[str]) -> set[str]:
    """The manifests of those that were deleted on purpose."""
    return {dataset.manifest_key(key.removeprefix(dataset.DELETED)) for key in keys if key.startswith(dataset.DELETED)}


def before(key: str) -> str:
    """The object with the number before that of this one; '' = there is none, or it may have been deleted."""
    found = _NUMBER.fullmatch(key)
    if found is None or int(found[2]) <= 1 or key.startswith(TRIMMED):
        return ""
    return f"{found[1]}{int(found[2]) - 1:020d}"


def names_others(key: str) -> bool:
    """Whether :func:`named` needs the bytes of an object."""
    return key.endswith(("/manifest.json", "/record.json")) or key.startswith(
        (release.DESCRIPTIONS, "releases/log/", "datasets/added/")
    )


def named(key: str, data: bytes) -> dict[str, bool]:
    """The objects that one names, and whether each must exist as long as it does. Raises :class:`ProtocolError` if it is malformed."""
    try:
        return _named(key, data)
    except (DCNRError, ValueError, TypeError, KeyError, AttributeError, RecursionError) as error:
        raise ProtocolError(f"it cannot be read: {error}") from error


def _named(key: str, data: bytes) -> dict[str, bool]:
    if key.endswith("/manifest.json"):
        described = dataset.Manifest.from_bytes(data)
        return dict.fromkeys((*map(dataset.shard_key, described.shard_sizes()), *_tokenizer(described.tokenizer)), True)
    if key.endswith("/record.json"):
        record = Record.from_bytes(data)
        if record.id != key.split("/")[1]:
            raise ValueError("it is of another session")
        initial = () if record.init is None else (manifest_key(record.id, record.init.manifest),)
        return {definition_key(record.network): True, dataset.manifest_key(record.dataset): False} | dict.fromkeys(
            initial, True
        )
    if key.startswith(release.DESCRIPTIONS):
        made = release.Release.from_bytes(data)
        weights = (release.weights_key(one.sha256) for one in made.weights.values())
        return dict.fromkeys((definition_key(made.network), *weights, *_tokenizer(made.tokenizer)), True)
    if key.startswith("releases/log/"):
        entry = json.loads(data)
        return {release.description_key(entry["release"]): False} if entry["do"] == "add" else {}
    with suppress(UnicodeDecodeError):
        if dataset.is_sha256(added := data.decode()):
            return {dataset.manifest_key(added): False}
    raise ValueError("it is not the id of a dataset")


def _tokenizer(tokenizer: dataset.TokenizerRef | None) -> tuple[str, ...]:
    return () if tokenizer is None else (dataset.tokenizer_key(tokenizer.sha256),)
