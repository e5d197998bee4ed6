"""Decides who may read each dataset and each session, and keeps running sessions to that.

A dataset is public if it has a mark beside its manifest. One that was frozen from submissions never is. Whether it holds a withdrawn text
follows from the submissions' log, so the entry that withdraws the text also closes the dataset, wherever that log is read.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace

from dcnr.community.people.frozen import has_withdrawn_text
from dcnr.community.people.submissions import Submissions, is_frozen_name
from dcnr.community.trust.readers import COMMUNITY_DATA, PUBLIC_DATA, Privacy, documents_privacy, strictest
from dcnr.community.trust.standing import Standing
from dcnr.errors import Refused, Unavailable, UnknownName
from dcnr.ids import DatasetId, is_sha256
from dcnr.model.recipe.dataset import public_key
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.ownership.sessions import Sessions
from dcnr.orchestrator.people.submissions import StoredSubmissions
from dcnr.orchestrator.releases import StoredReleases
from dcnr.protocol import messages as m
from dcnr.protocol.session.record import Record
from dcnr.protocol.session.release import release_in


class Audiences:
    """The standing of datasets and sessions, with the handlers of the requests about it."""

    def __init__(
        self, effects: Effects, submissions: StoredSubmissions, releases: StoredReleases, sessions: Sessions
    ) -> None:
        self._effects, self._submissions, self._releases, self._sessions = effects, submissions, releases, sessions
        self._withdrawals = 0
        """Number of withdrawn and private texts when the sessions were last checked."""
        submissions.log.on_entry = self._check_withdrawals

    async def of_dataset(self, dataset: str) -> Standing:
        """Reads who may get a dataset. Without a community, everybody may."""
        if (community := self._effects.community) is None:
            return Standing(privacy=PUBLIC_DATA, can_be_public=True)
        # The store refuses a malformed key, and the read would be repeated for ever.
        is_marked = is_sha256(dataset) and await self._effects.read(public_key(dataset)) is not None
        queued = await self._submissions.queued_withdrawals()
        state = await self._read_submissions()
        if (version := state.datasets.get(dataset)) is None:
            return Standing(privacy=PUBLIC_DATA if is_marked else COMMUNITY_DATA, can_be_public=True)
        privacy = documents_privacy(community.charter) if version.documents else COMMUNITY_DATA
        return Standing(privacy=privacy, withdrawn=has_withdrawn_text(state, dataset, queued))

    def is_withdrawn(self, dataset: str) -> bool:
        """Whether a dataset holds a text whose withdrawal this orchestrator has read. It needs no store."""
        return has_withdrawn_text(self._submissions.log.state, dataset)

    async def _read_submissions(self) -> Submissions:
        while True:
            with suppress(Unavailable):  # Too many requests wait for the log.
                return await self._submissions.log.fresh()
            await self._effects.pause(self._effects.limits.store_retry_s)

    async def of_session(self, record: Record) -> Standing:
        """Reads who may take part in a session: those who may read both its dataset and its initial weights."""
        weights = await self._of_initial_weights(record)
        dataset = await self.of_dataset(record.dataset)
        can_be_public = dataset.can_be_public and weights == PUBLIC_DATA
        return replace(dataset, privacy=strictest(dataset.privacy, weights), can_be_public=can_be_public)

    async def _of_initial_weights(self, record: Record) -> Privacy:
        community = self._effects.community
        if record.init is None or community is None:
            return PUBLIC_DATA
        if release := release_in(record.init):
            await self._releases.fresh()
            return self._releases.privacy(release)
        try:
            source = await self._sessions.find_new(record.init.session, self._sessions.find)
        except UnknownName:  # It is deleted, and may have been trained on anything.
            return documents_privacy(community.charter)
        return (await self.of_session(source.record)).privacy

    # --- running sessions -----------------------------------------------------------------------------------

    def check_sessions(self) -> None:
        """Has each session of this orchestrator read its standing again, and act on a change."""
        for owner in self._sessions.oldest_first():
            if owner.active:
                self._effects.flows.start(owner.check_access())

    def _check_withdrawals(self) -> None:
        state = self._submissions.log.state
        if self._withdrawals != (count := len(state.withdrawn) + len(state.private)):
            self._withdrawals = count
            self._effects.after(0.0, self.check_sessions)

    # --- requests -------------------------------------------------------------------------------------------

    async def describe(self, datasets: tuple[DatasetId, ...]) -> m.Audiences:
        if self._effects.community is None:
            return m.Audiences()
        described = []
        for dataset in datasets:
            standing = await self.of_dataset(dataset)
            audience = standing.privacy.audience.value
            described.append(m.DatasetAudience(dataset=dataset, audience=audience, withdrawn=standing.withdrawn))
        return m.Audiences(datasets=tuple(described))

    async def publish(self, dataset: DatasetId) -> m.Audiences:
        """Marks a dataset as public. Raises :class:`UnknownName`, and :class:`Refused` for one that is made of submissions."""
        manifest = await self._effects.dataset(dataset)
        if manifest is None:
            raise UnknownName(f"unknown dataset {dataset}: see `dcnr data list`")
        # An interrupted freeze leaves a dataset that only its name gives away.
        if is_frozen_name(manifest.name) or not (await self.of_dataset(dataset)).can_be_public:
            raise Refused(f"dataset {manifest.name!r} is made of what members have submitted, and cannot be public")
        await self._effects.write(public_key(dataset), b"{}")
        for owner in self._sessions.oldest_first():
            await owner.check_access()
        return await self.describe((dataset,))
