"""What clients ask about releases (:mod:`dcnr.session.release`). Every request may be repeated."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.protocol.base import Message


@dataclass(frozen=True, slots=True, kw_only=True)
class ListReleases(Message):
    name: str = ""
    """Of one release: its name, its id or the beginning of it, or ``current``. '' = all."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReleaseEntry(Message):
    description: bytes
    """A :class:`~dcnr.session.release.Release`."""
    added_unix_s: float
    promoted: bool
    """Whether it is the current one of its model."""
    current: bool
    """Whether it was promoted last, of all."""
    used_by: tuple[str, ...] = ()
    """Ids of the sessions that began with it."""
    model_name: str = ""
    """As in :attr:`~dcnr.protocol.messages.SessionInfo.model_name`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReleaseList(Message):
    releases: tuple[ReleaseEntry, ...]
    """The oldest first."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PrepareRelease(Message):
    """Asks whether there may be such a release, before its weights are uploaded."""

    name: str
    network: str
    """Id of its model, which must be registered; '' = only the name is checked, and there is no token."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReleasePrepared(Message):
    token: str
    """For the upload of weights."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CreateRelease(Message):
    """Creates a release whose weights were uploaded. It is a streaming call, because they are all read back."""

    description: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class PromoteSession(Message):
    """Makes a release of a checkpoint, and the current one of its model. It is a streaming call, because the weights are copied."""

    session: str
    """'' = the release exists."""
    step: int
    release: str
    """Its name."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReleaseProgress(Message):
    """The last one has the release."""

    done_bytes: int
    size_bytes: int
    releases: tuple[ReleaseEntry, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class RollBackModel(Message):
    """Returns to the release that was the current one of a model before, or else to the one from which the current one was trained.
    Answered by that release. Refused if there is none."""

    model: str
    """Its name."""
    release: str
    """Id of the current one. If it is not that any more, nothing changes."""
    force: bool = False
    """Instead of a refusal, leave the model without a current release, and answer with an empty list. Older orchestrators always do."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeleteRelease(Message):
    release: str
    """Its id."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReleaseDeleted(Message):
    release: str
