"""Routes the requests about releases to their handlers."""

from __future__ import annotations

from collections.abc import Callable

from dcnr.errors import Refused
from dcnr.orchestrator.community.ledger import StoredLedger
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.owner import Owner
from dcnr.orchestrator.ownership.sessions import Sessions
from dcnr.orchestrator.people.promotion import PromotionRule
from dcnr.orchestrator.releases import StoredReleases
from dcnr.orchestrator.requests.releases.checkpoints import CheckpointReleases, EvaluateByOperator
from dcnr.orchestrator.requests.releases.creation import ReleaseCreation
from dcnr.orchestrator.requests.releases.deletion import ReleaseDeletion
from dcnr.orchestrator.requests.releases.promotion import Promotion
from dcnr.protocol import messages as m
from dcnr.protocol.machine.flow import Flow
from dcnr.protocol.session.release import UPLOAD, Release, weights_key


class ReleaseRequests:
    def __init__(
        self,
        effects: Effects,
        sessions: Sessions,
        releases: StoredReleases,
        evaluate: EvaluateByOperator,
        is_served: Callable[[str], bool],
        rule: PromotionRule,
        ledger: StoredLedger | None,
    ) -> None:
        self._effects, self._releases, self._rule = effects, releases, rule
        self.deletion = ReleaseDeletion(effects, sessions, releases, is_served)
        self._creation = ReleaseCreation(effects, sessions, releases, self.deletion)
        self._checkpoints = CheckpointReleases(effects, releases, self._creation, evaluate, ledger)
        self.promotion = Promotion(effects, releases, rule)

    async def answer(self, request: int, message: m.Message) -> m.Message:
        """Answers a client request about releases. Raises :class:`DCNRError` to refuse it."""
        await self._releases.fresh()
        match message:
            case m.ListReleases(name="", newest_format=newest):
                readable = (id for id, release in self._releases.readable.items() if release.format <= max(newest, 1))
                return m.ReleaseList(releases=tuple(map(self._releases.entry, readable)))
            case m.ListReleases(name=name):
                return m.ReleaseList(releases=(self._releases.entry(self._releases.find(name).id),))
            case m.PrepareRelease(name=name, network=""):
                self._creation.check_free(name)
                return m.ReleasePrepared(token="")
            case m.PrepareRelease(name=name, network=network):
                await self._creation.check_new(name, network)
                self.deletion.postpone()
                return m.ReleasePrepared(token=self._effects.token(UPLOAD))
            case m.CreateRelease(description=description):
                return await self._creation.create(request, description)
            case m.PromoteSession(release=name):
                return await self.promotion.promote(self._releases.find(name))
            case m.RollBackModel():
                return await self.promotion.roll_back(message)
            case m.DeleteRelease(release=id):
                return await self.deletion.delete(id)
            case _:
                raise AssertionError(f"not a request about releases: {type(message).__name__}")

    async def restore(self, release: Release, audited: Callable[[], Flow[None]]) -> None:
        """Adds a release of a replaced store, whose files were uploaded. ``audited`` logs its unchecked steps. Raises :class:`DCNRError`."""
        keys = [weights_key(stored.sha256) for stored in release.weights.values()]
        if release.base_id:  # Reading the base's weights again would take minutes.
            base = {weights_key(stored.sha256) for stored in self._releases.find(release.base_id).weights.values()}
            keys = [key for key in keys if key not in base]
        if await self._effects.damaged(tuple(keys)):
            raise Refused(
                "the store lacks its weights: run this on the sender's machine, or give a copy of its store with --from"
            )
        await self._creation.check_new(release.name, release.network, release.dataset)
        await audited()
        await self._creation.add(release)

    async def release(self, request: int, step: int, name: str, owner: Owner, *, promote: bool) -> m.ReleaseProgress:
        """Make a release of a session's checkpoint and, with ``promote``, the current one of its model."""
        await self._releases.fresh()
        existing = self._releases.with_name(name)
        if existing is None or (existing.origin.get("session"), existing.origin.get("step")) != (owner.id, step):
            if promote:  # Before the weights are copied.
                await self._rule.fresh()
                self._rule.check("", name, self._releases.state)
            self._releases.check_name(name)
            await self._creation.check_new(name, owner.written.id, owner.record.dataset)
            existing = await self._checkpoints.create(request, owner, step, name)
        return await self.promotion.promote(existing) if promote else self._releases.final_progress(existing)
