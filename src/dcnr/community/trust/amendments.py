"""Writes the content of charter versions: the first one, and amendments. :mod:`dcnr.cli.charter_drafts` signs them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from dcnr.base.privacy import Audience
from dcnr.community.trust.charter import NAME_BYTES, Charter, Charters, Version, has_later_fields, read_charter
from dcnr.errors import ProtocolError, Unavailable, UsageError

LISTS = {
    "keys": "governor",
    "orchestrators": "orchestrator",
    "producers": "producer",
    "operators": "operator",
    "standbys": "standby",
    "networks": "model",
    "datasets": "dataset",
}
"""Fields of a charter that are lists, with the word for one entry in options and messages."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Amendment:
    """Changes to a charter."""

    added: Mapping[str, Sequence[str]] = field(default_factory=dict)
    """Keys or ids to append, by the field of :data:`LISTS`. The first model or dataset excludes all others."""
    removed: Mapping[str, Sequence[str]] = field(default_factory=dict)
    """Keys or ids to remove, by the field of :data:`LISTS`."""
    limits: Mapping[str, int | None] = field(default_factory=dict)
    """New limits by name; ``None`` removes one."""
    values: Mapping[str, Any] = field(default_factory=dict)
    """New values of whole fields. They override ``added`` and ``removed``."""

    def applied_to(self, version: Version) -> Charter:
        """Returns the changed charter, with the same version number. Raises :class:`UsageError` if an addition or removal would change
        nothing, and :class:`Unavailable` if the version has fields that this release would drop."""
        old = version.charter
        if has_later_fields(version.payload):
            raise Unavailable(f"{version} of the charter has fields of a later release: update dcnr to change it")
        changes: dict[str, Any] = {name: self._edited(name, getattr(old, name)) for name in LISTS}
        changes["limits"] = updated_limits(old.limits, self.limits)
        changes.update(self.values)
        return replace(old, **changes)

    def _edited(self, name: str, before: tuple[str, ...] | None) -> tuple[str, ...] | None:
        added, removed = self.added.get(name, ()), self.removed.get(name, ())
        if not added and not removed:
            return before
        present, word = before or (), LISTS[name]
        for entry in added:
            if entry in present:
                raise UsageError(f"add_{word} {entry}: the charter names it already", argument=f"add_{word}")
        for entry in removed:
            if entry not in present:
                raise UsageError(
                    f"remove_{word} {entry}: the charter does not name it (`dcnr charter show`)",
                    argument=f"remove_{word}",
                )
        return tuple(entry for entry in (*present, *added) if entry not in removed)


def updated_limits(old: Mapping[str, int], changes: Mapping[str, int | None]) -> dict[str, int]:
    """Returns the limits ``old`` with ``changes``, in which ``None`` removes a limit."""
    return {name: limit for name, limit in {**old, **changes}.items() if limit is not None}


def founding_charter(wanted: Charter, founder: str, threshold: int | None = None) -> Charter:
    """Completes the first version of a community's charter: the key ``founder`` becomes its first governor, producer and operator.
    ``threshold`` defaults to more than half of the governors. Raises :class:`UsageError`."""
    if (size := len(wanted.name.encode())) > NAME_BYTES:
        raise UsageError(
            f"name takes up to {NAME_BYTES} bytes in UTF-8, found {size}: choose a shorter one", argument="name"
        )

    def with_founder(keys: tuple[str, ...]) -> tuple[str, ...]:
        return tuple(dict.fromkeys((founder, *keys)))

    governors = with_founder(wanted.keys)
    return replace(
        wanted,
        keys=governors,
        threshold=len(governors) // 2 + 1 if threshold is None else threshold,
        producers=with_founder(wanted.producers),
        operators=with_founder(wanted.operators),
        gateway_keys=True,
    )


def as_next_version(charter: Charter, charters: Charters) -> Charter:
    """Returns ``charter`` as the version that follows the newest of ``charters``, or that ends their fork."""
    named = charters.fork or (charters.newest,)
    return replace(
        charter,
        version=1 + max(one.charter.version for one in named),
        previous=tuple(sorted(one.id for one in named)),
        takeover=0,
    )


def check_usable(charter: Charter) -> None:
    """Raises :class:`UsageError` if peers would refuse a charter, or if nobody could change it again."""
    if not charter.orchestrators:
        raise UsageError("a community needs an orchestrator: without one, nobody could use or change it")
    if charter.questions is not Audience.TRUSTED and not charter.open:
        raise UsageError(
            "only the charter of an open community can widen who reads people's questions. In others, each person opens her own"
        )
    if charter.threshold > len(charter.keys):
        raise UsageError(
            f"{charter.threshold} governors must sign new versions, and there would be {len(charter.keys)}: choose a lower --threshold"
        )
    try:
        read_charter(charter.to_bytes())
    except ProtocolError as error:
        raise UsageError(str(error).removeprefix("malformed charter: ")) from error
