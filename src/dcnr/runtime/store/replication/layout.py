"""The key layout of a store: which objects are persistent, and which others they reference. Logs are in :mod:`dcnr.runtime.store.replication.logs`."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable
from contextlib import suppress

from dcnr.community.people import log as people
from dcnr.errors import DCNRError, ProtocolError
from dcnr.ids import SHARED, SessionId, Sha256, is_sha256, is_temporary
from dcnr.model.recipe import dataset
from dcnr.protocol.session import release
from dcnr.protocol.session.log import definition_key, manifest_key
from dcnr.protocol.session.record import Record

COMMUNITY = ("charter/", "community/")
"""Key prefixes of the objects that decide who belongs to a community."""
WORK = ("networks/", "datasets/", "releases/", "sessions/")
"""Key prefixes of all other persistent objects. The leases of orchestrators, for example, are not persistent."""
EVIDENCE = people.EVIDENCE_FOLDER
SERIES = ("community/ledger/", "community/draws/")
TRIMMED = (*SERIES, EVIDENCE)
"""Key prefixes under which orchestrators delete the oldest objects."""
LASTING = (*COMMUNITY, *WORK, people.PREFIX)
HANDOVER = "handover/orchestrator-key"
"""Key of the object in which a private key waits for a community's second server. No copy of the store gets it."""
LARGE = (".safetensors", ".bin")
"""Key suffixes of the objects that may be too large for memory."""

_HASHED = re.compile(
    r"(?:sessions/[^/]+/(?:objects|manifests)|datasets/shards|people/(?:texts|documents)|releases/(?:weights|descriptions|encoders))/([0-9a-f]{64})\.\w+"
    r"|datasets/([0-9a-f]{64})/manifest\.json|networks/([0-9a-f]{64})/definition\.json"
    r"|people/unconfirmed/(?:document-)?([0-9a-f]{64})\.json"
    r"|people/labels/.*-([0-9a-f]{64})\.json"
    r"|community/evidence/[0-9a-f]{64}/([0-9a-f]{64})\.\w+|snapshots/.*-([0-9a-f]{64})\.\w+"
)
_PARTS = re.compile(
    r"community/intervals/|datasets/deleted/|datasets/shards/.*\.bin|releases/(weights|descriptions)/|sessions/"
)
"""Matches store keys that are only mirrored if another object references them. Step receipts are useless without the PNodes' states."""
_NUMBER = re.compile(r"(.*/)(\d{20})")


def hash_in(key: str) -> Sha256 | None:
    """Returns the sha256 in the key of a content-addressed store object; ``None`` for any other key."""
    match = _HASHED.fullmatch(key)
    return None if match is None else Sha256(match[match.lastindex or 0])


def roots(keys: Iterable[str]) -> list[str]:
    """Returns the keys to mirror for their own sake, except sessions'. Numbered ones come last, as they may reference the others."""
    return sorted((key for key in keys if not _PARTS.match(key)), key=lambda key: (bool(_NUMBER.fullmatch(key)), key))


def sessions_in(keys: Iterable[str]) -> dict[SessionId, set[str]]:
    """Group store keys by session, without ``HEAD`` pointers and the temporary objects of audits and contributors."""
    by_session: dict[SessionId, set[str]] = {}
    for key in keys:
        if key.startswith("sessions/") and not key.endswith("/log/HEAD"):
            session = SessionId(key.split("/")[1])
            if not is_temporary(session) and not session.endswith(SHARED):
                by_session.setdefault(session, set()).add(key)
    return by_session


def deleted_datasets(keys: Iterable[str]) -> set[str]:
    """Returns the keys of the manifests and public marks of the datasets that were deleted on purpose."""
    ids = [key.removeprefix(dataset.DELETED) for key in keys if key.startswith(dataset.DELETED)]
    return {*map(dataset.manifest_key, ids), *map(dataset.public_key, ids)}


def withdrawn_texts(keys: Iterable[str]) -> set[str]:
    """Returns the keys of the submitted texts and the labels that have a tombstone among ``keys``."""
    ids = (key.removeprefix(people.TOMBSTONES) for key in keys if key.startswith(people.TOMBSTONES))
    return {key for id in ids for key in people.text_keys(id)}


def before(key: str) -> str:
    """Returns the store key before a numbered one, such as a log entry's; '' = there is none, or it may have been trimmed."""
    match = _NUMBER.fullmatch(key)
    if match is None or int(match[2]) <= 1 or key.startswith(TRIMMED):
        return ""
    return f"{match[1]}{int(match[2]) - 1:020d}"


def names_others(key: str) -> bool:
    """Whether an object can reference others, so that :func:`named` needs its bytes."""
    return key.endswith(("/manifest.json", "/record.json")) or key.startswith(
        (release.DESCRIPTIONS, "releases/log/", "datasets/added/")
    )


def named(key: str, data: bytes) -> dict[str, bool]:
    """Returns the keys that an object references, and whether each must exist as long as it does. Raises :class:`ProtocolError`."""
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
        base = (release.description_key(made.base_id),) if made.base_id else ()
        return dict.fromkeys((*base, definition_key(made.network), *_tokenizer(made.tokenizer), *weights), True)
    if key.startswith("releases/log/"):
        entry = json.loads(data)
        return {release.description_key(entry["release"]): False} if entry["do"] == "add" else {}
    with suppress(UnicodeDecodeError):
        added = data.decode()
        if is_sha256(added):
            return {dataset.manifest_key(added): False}
    raise ValueError("it is not the id of a dataset")


def _tokenizer(tokenizer: dataset.TokenizerRef | None) -> tuple[str, ...]:
    return () if tokenizer is None else (dataset.tokenizer_key(tokenizer.sha256),)
