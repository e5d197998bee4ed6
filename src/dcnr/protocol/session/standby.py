"""The objects that a standby keeps in its mirror for itself, which are never copied, and the events about standbys.

::

    standby/aside/<time>/<key>     an object that the store's successor lacked at that time
    standby/queue/aside/<time>-<n> what delivers such objects: a ``submit``, a ``document``, the ``erase`` of a withdrawn one, a key to
                                   ``refuse``, or a ``decision`` for a governor (:mod:`dcnr.runtime.store.standby.set_aside`)
    standby/queue/finding/<id>.<peer>
                                   an audit that has contradicted an untrusted PNode: release, precision, ballot, receipts
    standby/queue/retract/<id>     a withdrawal: person, id
    standby/queue/submit/<id>      a submission: person, id, example, unix_s
    standby/blocked/<sha256>       a personal key that the standby's operator has blocked, or whose removal was set aside
    standby/distrusted/<name>      a PNode that the standby's own audit has contradicted
    standby/releases/<20 digits>   the store's release log up to this entry, whose ``current`` the mirror has
    standby/rebased                the mirror was complete before it was rebased on another store
    standby/known/<peer>           the addresses of a standby; a store has these too
    standby/single-copy            only in a store: what no standby has, and since when

An entry of the queue is a JSON object whose field ``do`` is its kind. Entries are delivered in the order of their keys, so withdrawals come
before submissions.
"""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.protocol.machine import Event
from dcnr.protocol.messages.standby import StandbyState

PREFIX = "standby/"
QUEUE = f"{PREFIX}queue/"
BLOCKED = f"{PREFIX}blocked/"
RELEASE_LOG = f"{PREFIX}releases/"
REBASED = f"{PREFIX}rebased"
DISTRUSTED = f"{PREFIX}distrusted/"
KNOWN = f"{PREFIX}known/"
SINGLE_COPY = f"{PREFIX}single-copy"
FINDING, RETRACT, SUBMIT = "finding", "retract", "submit"
ASIDE = f"{PREFIX}aside/"
ASIDE_QUEUE = "aside"
DECISION, DOCUMENT, ERASE, LABEL, REFUSE = "decision", "document", "erase", "label", "refuse"


def queue_key(kind: str, id: str) -> str:
    return f"{QUEUE}{kind}/{id}"


@dataclass(frozen=True, slots=True, kw_only=True)
class StandbysSeen(Event):
    """The standbys, their addresses or their liveness have changed. ``living``: the addresses of those that report."""

    standbys: tuple[StandbyState, ...]
    living: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreSeen(Event):
    """A standby has found or lost its store, whose orchestrators are at ``addresses``."""

    addresses: tuple[str, ...]
    answers: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class MirrorCompleted(Event):
    """A standby's mirror has the charter, members, people and ``current`` as the store with this id had them ``age_s`` ago."""

    store: str
    age_s: float
