"""Client requests about training requests (:mod:`dcnr.community.people.trainings`). Each is idempotent, and answered by a :class:`~.people.Document`."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.protocol.messages.base import Message


@dataclass(frozen=True, slots=True, kw_only=True)
class GetTraining(Message):
    """Asks for the newest training request, with its progress."""

    overview: bool = False
    """Also for the examples, the newest vote, the current release, and why no training can start."""
    measure: bool = False
    """Also for the mean length of the examples and the number of derived ones, for which some are read."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RequestTraining(Message):
    """Orders that the current release is trained on the approved examples, and that the vote is then opened."""

    id: str
    """Random letters and digits, by which a repetition is recognized."""
    home_links: bool = False
    """Whether the session is to have ``--links home``."""
    seen: str = ""
    """The ``seen`` of the overview on which an organizer acts. If the model was switched since, nothing changes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CancelTraining(Message):
    """Ends a training request with its session, closes the vote that it has opened, or dismisses its failure."""

    training: int
    seen: str = ""
    """The request's outcome as the organizer saw it. If it has another one by now, nothing changes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReportTraining(Message):
    """The server that carries out a training request reports its session, or else why it has failed."""

    training: int
    session: str = ""
    reason_code: str = ""
    reason: str = ""


TrainingRequest = GetTraining | RequestTraining | CancelTraining | ReportTraining
