"""Client requests about releases (:mod:`dcnr.protocol.session.release`). Every request is idempotent."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.protocol.messages.base import Message


@dataclass(frozen=True, slots=True, kw_only=True)
class ListReleases(Message):
    name: str = ""
    """Selects one release by name, id, id prefix or ``current``; '' = all."""
    newest_format: int = 0
    """The newest format of releases that the client reads; 0 = format 1. The list of all releases leaves out newer ones."""


@dataclass(frozen=True, slots=True, kw_only=True)
class UncheckedSteps(Message):
    """Steps of a session that untrusted PNodes have computed, and for which no trusted one vouches."""

    session: str
    manifest: str
    """The checkpoint through which the steps have entered other weights; '' = the session has discarded it after a verdict."""
    first: int
    last: int


@dataclass(frozen=True, slots=True, kw_only=True)
class RecordVerification(Message):
    """A producer's statement that ``dcnr session verify`` has reproduced a session's steps. Idempotent; answered by ``Controlled``."""

    session: str
    first: int
    manifests: tuple[str, ...]
    """The checkpoints that were compared, by ascending step. The verified steps end with the last one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReleaseEntry(Message):
    description: bytes
    """The serialized :class:`~dcnr.protocol.session.release.Release`."""
    added_unix_s: float
    promoted: bool
    """Whether this is the current release of its model."""
    current: bool
    """Whether this is the most recently promoted release of all models."""
    used_by: tuple[str, ...] = ()
    """Ids of the sessions that were initialized from the release."""
    model_name: str = ""
    """Name under which the model was imported; '' = it was not imported."""
    unchecked: tuple[UncheckedSteps, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class ReleaseList(Message):
    releases: tuple[ReleaseEntry, ...]
    """The matching releases, oldest first."""
    single_copy: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class PrepareRelease(Message):
    """Asks whether a release with this name and model may be created, before its weights are uploaded."""

    name: str
    network: str
    """Id of the release's model, which must be registered; '' = only the name is checked, and there is no token."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReleasePrepared(Message):
    token: str
    """Access token for uploading the weights."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CreateRelease(Message):
    """Creates a release whose weights were uploaded. It is a streaming call, because they are all read back."""

    description: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class PromoteSession(Message):
    """Creates a release from a checkpoint and makes it its model's current one. A streaming call, because the weights are copied."""

    session: str
    """Session of the checkpoint; '' = promote an existing release."""
    step: int
    release: str
    """Name of the release."""
    seen: str = ""
    """The ``seen`` of the overview on which an organizer acts. If the model was switched since, nothing changes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReleaseProgress(Message):
    """Progress of creating or promoting a release. The last message of the stream has the release."""

    done_bytes: int
    size_bytes: int
    releases: tuple[ReleaseEntry, ...] = ()
    single_copy: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class RollBackModel(Message):
    """Rolls a model back to its previous current release, or else to the release from which the current one was trained. Answered by that
    release; refused if there is none."""

    model: str
    """Name of the model."""
    release: str
    """Id of the release that is expected to be current. If another one is, nothing changes."""
    force: bool = False
    """Whether to leave the model without a current release and answer with an empty list, instead of refusing."""
    across_models: bool = False
    """Whether the first release of a language model returns to the language model that was current before, not to its own base."""
    seen: str = ""
    """The ``seen`` of the overview on which an organizer acts. If the model was switched since, nothing changes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeleteRelease(Message):
    release: str
    """Id of the release."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReleaseDeleted(Message):
    release: str
    single_copy: bool = False
