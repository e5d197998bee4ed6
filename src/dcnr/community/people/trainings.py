"""Decisions about *training requests*: an organizer's order to train on the approved examples, and then to open the vote.

They are entries of the votes' log, so one append both opens the vote and ends the request, and a cancellation comes either before or after
it.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, fields, replace

from dcnr.community.people.log import Entry
from dcnr.errors import Refused, UnknownName

ACTIVE, OPENED, FAILED, CANCELED = "active", "opened", "failed", "canceled"
NONCE_PREFIX = "training-request-"
SESSION_SUFFIX = "-session"
"""Added to the candidate's name, which no session may have."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Training:
    """One training request. At most the newest is active."""

    number: int
    id: str
    """Chosen by the organizer's page, so that a repeated request is recognized."""
    name: str
    """Name of the candidate."""
    base: str
    """Id of the release that was current at the request."""
    organizer: str
    unix_s: float
    home_links: bool = False
    """Whether the organizer has chosen ``--links home``."""
    outcome: str = ACTIVE
    session: str = ""
    """Id of the session; '' = the examples are not frozen yet."""
    restarts: int = 0
    """Number of sessions that were given up, because a text of their dataset was withdrawn."""
    vote: int = 0
    reason_code: str = ""
    failure: str = ""
    """Why it has failed, until an organizer dismisses that. An entry's ``reason`` would be a personal text (:mod:`~.labels`)."""

    @property
    def session_name(self) -> str:
        return f"{self.name}{self._attempt}{SESSION_SUFFIX}"

    @property
    def session_nonce(self) -> str:
        """The nonce with which the session is created, so that a repeated creation finds it."""
        return self.nonce + self._attempt

    @property
    def _attempt(self) -> str:
        return f".{self.restarts + 1}" if self.restarts else ""

    @property
    def nonce(self) -> str:
        """The beginning of the nonce of any session that was created for this request."""
        return f"{NONCE_PREFIX}{self.id}-"

    def change(self, **values: object) -> Entry:
        return {"do": "training", "number": self.number, **values}


def apply(trainings: list[Training], entry: Entry) -> None:
    """Applies an entry ``training``, which has all fields of a new request, or those that change."""
    values = {field.name: entry[field.name] for field in fields(Training) if field.name in entry}
    if entry["number"] == len(trainings) + 1:
        trainings.append(Training(**values))
    elif entry["number"] > 0:
        trainings[entry["number"] - 1] = replace(trainings[entry["number"] - 1], **values)


def find(trainings: Sequence[Training], number: int) -> Training:
    """Finds a request by its number. Raises :class:`UnknownName`."""
    if not 0 < number <= len(trainings):
        raise UnknownName(f"there is no training request {number}: `dcnr vote training` shows the newest")
    return trainings[number - 1]


def check_none_active(trainings: Sequence[Training]) -> None:
    if trainings and trainings[-1].outcome == ACTIVE:
        raise Refused(
            f"{trainings[-1].name} is not over: wait for it, or end it with `dcnr vote training --cancel`",
            reason_code="training_active",
        )


def bind(training: Training, session: str) -> Entry | None:
    """Records the request's session. If two servers have each created one, the first wins."""
    return training.change(session=session) if training.outcome == ACTIVE and not training.session else None


def restart(training: Training, session: str) -> Entry | None:
    """Gives up a request's session, so that the examples are frozen anew for another one."""
    if training.outcome != ACTIVE or training.session != session:
        return None
    return training.change(session="", restarts=training.restarts + 1)


def fail(training: Training, reason_code: str, reason: str) -> Entry | None:
    if training.outcome != ACTIVE:
        return None
    return training.change(outcome=FAILED, reason_code=reason_code, failure=reason or reason_code)


def cancel(training: Training) -> Entry | None:
    """Cancels a request that has opened no vote, or dismisses its failure."""
    if training.outcome == ACTIVE:
        return training.change(outcome=CANCELED)
    return training.change(failure="") if training.failure else None
