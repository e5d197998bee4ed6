"""The model registry: the releases of the store, as read from the log that all its orchestrators share."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from dcnr.community.trust.readers import COMMUNITY_DATA, PUBLIC_DATA, Privacy, documents_privacy
from dcnr.community.trust.weights import is_public
from dcnr.errors import ProtocolError, Unavailable, UnknownName, UsageError
from dcnr.ids import Sha256, sha256_of
from dcnr.model.graph import json_bytes
from dcnr.model.model import Model
from dcnr.model.recipe.dataset import TokenizerRef
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.naming import find_id, imported_model_names
from dcnr.orchestrator.ownership.sessions import Sessions
from dcnr.orchestrator.shared_log import SharedLog
from dcnr.orchestrator.unchecked_weights import UncheckedWeights
from dcnr.protocol import messages as m
from dcnr.protocol.session.record import Record
from dcnr.protocol.session.release import (
    CURRENT,
    Release,
    Releases,
    description_key,
    entry_key,
    release_in,
    tokenizer_of,
)


class StoredReleases:
    """Looks up releases, and appends to their log. :mod:`dcnr.orchestrator.requests.releases` decides what is appended."""

    def __init__(self, effects: Effects, sessions: Sessions) -> None:
        self._effects = effects
        self._sessions = sessions
        self.state = Releases()
        self._shared_log = SharedLog(effects, entry_key, self._take)
        self.described: dict[str, Release] = {}
        """The descriptions that have been read, by id. That of a deleted release stays only if a session began with it."""
        self.unchecked = UncheckedWeights(effects, sessions, self.state, self.described, self.append)
        self.on_deleted: list[Callable[[], None]] = []
        """The functions that drop what other parts keep about releases that do not exist any more."""
        self._unreadable: set[str] = set()
        """Ids of the releases that were already reported as unreadable."""
        self._is_public: dict[str, bool] = {}
        """Whether each release about which somebody has asked is public, by id."""
        self._holders: dict[Sha256, list[str]] = {}
        """The ids of the releases that have each object of weights, as of the releases ``_holders_of``."""
        self._holders_of: set[str] = set()

    async def fresh(self) -> None:
        """Catches up with the release log, to which other orchestrators write too."""
        await self._shared_log.read()
        for id in [id for id in self.state.known if id not in self.described]:
            try:
                self.described[id] = await self.read(id)
            except ProtocolError as error:
                if id not in self._unreadable:
                    self._unreadable.add(id)
                    self._effects.emit("release_unreadable", None, {"release": id, "reason": str(error)})

    async def read(self, id: str) -> Release:
        """Reads the description of a release, which may be a deleted one, from the store. Raises :class:`ProtocolError`."""
        data = await self._effects.read(description_key(id))
        if data is None or sha256_of(data) != id:
            raise ProtocolError("it is missing" if data is None else "its hash is wrong")
        return Release.from_bytes(data)

    def _take(self, entry: bytes) -> None:
        self.state.take(entry)
        if deleted := [id for id in self.described if id in self.state.deleted and not self.users(id)]:
            for id in deleted:
                del self.described[id]
            for forget in self.on_deleted:
                forget()

    @property
    def readable(self) -> dict[str, Release]:
        """The readable releases by id, oldest first."""
        return {id: self.described[id] for id in self.state.known if id in self.described}

    def find(self, name: str) -> Release:
        """Finds a release by name, id or unique id prefix; ``current`` is the one promoted last. Raises :class:`UnknownName`."""
        known = self.readable
        if name == CURRENT:
            if self.state.current not in known:
                raise UnknownName("no release is promoted: `dcnr model promote` does that")
            return known[self.state.current]
        return self.with_name(name) or known[find_id(name, known, "release", "dcnr model list")]

    def with_name(self, name: str) -> Release | None:
        return next((release for release in self.readable.values() if release.name == name), None)

    def named(self, name: str) -> Release | None:
        """Finds a release like :meth:`find`, but returns ``None`` if there is none."""
        try:
            return self.find(name)
        except UnknownName:
            return None

    async def name_of(self, id: str) -> str:
        """The name of a release, which may be a deleted one; the beginning of its id if its description is gone."""
        with suppress(ProtocolError):
            return (self.described.get(id) or await self.read(id)).name
        return id[:12]

    def was_current(self, id: str) -> bool:
        return id in self.state.once_current

    def entries(self) -> list[dict[str, Any]]:
        """The releases for the pages of their provenance, oldest first. ``promoted``: it is or was the current one."""
        return [
            {"id": id, "name": release.name, "added_unix_s": self.state.known[id]}
            | {"promoted": self.was_current(id), "current": id == self.state.current}
            for id, release in self.readable.items()
        ]

    def weights(self) -> dict[Sha256, int]:
        """Sizes of the weight objects of all releases, by hash."""
        return {one.sha256: one.size_bytes for release in self.readable.values() for one in release.weights.values()}

    def privacy(self, id: str) -> Privacy:
        """The privacy of the weights of the release with this id. Unless they are known to be public, they may have been trained on the
        community's documents."""
        if id in self.described and id not in self._is_public:
            self._is_public[id] = is_public(self.described[id], self.readable)
        if self._is_public.get(id):
            return PUBLIC_DATA
        community = self._effects.community
        return COMMUNITY_DATA if community is None else documents_privacy(community.charter)

    def object_privacy(self, sha256: Sha256) -> Privacy | None:
        """The privacy of the weights of one VNode; ``None`` = no release has them. Those of a private adapter's public base are public."""
        if self._holders_of != self.described.keys():
            self._holders_of, self._holders = set(self.described), {}
            for id, release in self.described.items():
                for one in release.weights.values():
                    self._holders.setdefault(one.sha256, []).append(id)
        privacies = [self.privacy(id) for id in self._holders.get(sha256, ())]
        return PUBLIC_DATA if PUBLIC_DATA in privacies else next(iter(privacies), None)

    def names_of(self, network: str) -> list[str]:
        """Names of a model's releases, oldest first."""
        return [release.name for release in self.readable.values() if release.network == network]

    async def network(self, release: Release) -> Model:
        """Loads a release's model as written, before rewrites. Raises :class:`Unavailable` if it cannot be read."""
        model = await self._sessions.load_model(release.network)
        if model is None:
            raise Unavailable(f"the model of release {release.name!r}, {release.network[:12]}, cannot be read")
        return model

    def base(self, record: Record) -> Release | None:
        """The release from which a session was initialized, directly or through earlier sessions."""
        while record.init is not None:
            if id := release_in(record.init):
                return self.described.get(id)
            try:
                record = self._sessions.find(record.init.session).record  # In a continued store it has another id.
            except UnknownName:
                return None
        return None

    async def tokenizer(self, record: Record, written: Model) -> TokenizerRef | None:
        """The tokenizer of the dataset with which a session is trained."""
        if not record.tokenizer:
            return None
        manifest = await self._effects.dataset(record.dataset)
        return tokenizer_of(written.definition, record.tokenizer) if manifest is None else manifest.tokenizer

    def check_name(self, name: str) -> None:
        """Raises :class:`UsageError` if a release has the name, so that a model or a session cannot have it."""
        if self.with_name(name):
            raise UsageError(
                f"name: {name!r} is the name of a release, choose another one",
                argument="name",
                reason_code="name_refused",
            )

    def users(self, id: str) -> tuple[str, ...]:
        """Ids of the sessions that were initialized from the release."""
        return tuple(owner.id for owner in self._sessions.oldest_first() if release_in(owner.record.init) == id)

    def entry(self, id: str) -> m.ReleaseEntry:
        return m.ReleaseEntry(
            description=self.described[id].to_bytes(),
            added_unix_s=self.state.known[id],
            promoted=any(releases[-1] == id for releases in self.state.promoted.values()),
            current=self.state.current == id,
            used_by=self.users(id),
            model_name=self.model_of(id),
            unchecked=self.unchecked.of_release(id),
        )

    def final_progress(self, release: Release) -> m.ReleaseProgress:
        """The last response to a request that has created or promoted a release."""
        size = release.own_bytes
        return m.ReleaseProgress(done_bytes=size, size_bytes=size, releases=(self.entry(release.id),))

    async def append(self, do: str, **values: Any) -> bool:
        """Appends an entry to the release log; ``False`` = another orchestrator won the race, and its entry was applied instead."""
        return await self._shared_log.append(json_bytes({"do": do, **values}))

    # --- names for people -----------------------------------------------------------------------------------

    def model_of(self, id: str) -> str:
        """The name under which the model of a release was imported; '' = it was not imported."""
        release = self.described.get(id)
        return "" if release is None else imported_model_names(self.readable).get(release.name, "")

    def model_of_session(self, record: Record) -> str:
        """The name under which the model of a session was imported; '' = it was not imported."""
        base = self.base(record)
        if base is None or base.network_name != record.network_name:
            return ""
        return imported_model_names(self.readable).get(base.name, "")

    def init_name(self, record: Record) -> str:
        """The name of the release with which a session began; '' = none."""
        release = self.described.get(release_in(record.init))
        return "" if release is None else release.name

    def lacks_bases(self) -> bool:
        """Whether a session began with a release that has not been read yet."""
        ids = {release_in(owner.record.init) for owner in self._sessions.owners.values()}
        return bool(ids - {"", *self.described, *self._unreadable, *self.state.deleted})
