"""Makes a release the current one of its model, and rolls that back."""

from __future__ import annotations

from itertools import takewhile
from typing import Any

from dcnr.community.people.actions import Decision
from dcnr.community.people.log import Entry
from dcnr.community.people.switching import SWITCHED, Order, unneeded_rollback
from dcnr.community.people.votes import Vote, Votes
from dcnr.errors import Refused, Unavailable
from dcnr.orchestrator.community.rules import check_limit
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.people.promotion import PromotionRule
from dcnr.orchestrator.releases import StoredReleases
from dcnr.orchestrator.requests.releases.checkpoints import limits_loss
from dcnr.protocol import messages as m
from dcnr.protocol.session.notices import with_model_name
from dcnr.protocol.session.release import (
    VALIDATION,
    Release,
)


class Promotion:
    def __init__(self, effects: Effects, releases: StoredReleases, rule: PromotionRule) -> None:
        self._effects, self._releases, self._rule = effects, releases, rule
        self._state = releases.state

    def _check_promotable(self, release: Release) -> None:
        """Raises :class:`Refused` if the charter does not allow the release to become a current one."""
        self._rule.check(release.id, release.name, self._state)
        loss = release.origin.get(VALIDATION)
        if isinstance(loss, int):
            check_limit(self._effects, "validation", loss)
        elif limits_loss(self._effects):
            rule = "the charter limits the validation loss, so only checkpoints of sessions can be promoted"
            raise Refused(f"{rule}, and this one was made before" if "session" in release.origin else rule)

    async def promote(self, release: Release) -> m.ReleaseProgress:
        """Makes a release the current one."""
        await self.switch_to(release, Order())
        return self._releases.final_progress(release)

    async def switch_to(self, release: Release, order: Order) -> Decision:
        """Promotes a release, and returns the decision that has counted. An organizer's order needs a release that has won a vote against
        the current one, whatever the charter demands."""
        await self._rule.fresh()
        if order.organizer:
            await self._rule.votes.fresh()
        self._check_promotable(release)
        await self._releases.unchecked.check_release(release)
        model, accepted = release.network_name, self._releases.unchecked.accepted(release)
        logged = None
        while logged is None and self._state.current != release.id:
            if order.is_overtaken(self._state):
                return SWITCHED
            if order.organizer:
                self._rule.check_winner(release.id, release.name, self._state)
            self._check_promotable(release)  # After a lost race, another release may be the current one.
            if release.id not in self._state.known:
                raise Unavailable(f"release {release.name!r} was deleted at the same time")
            logged = await self._log_switch("promote", order, release=release.id, model=model, **accepted)
        promoted = {"release": release.name, "model": model}
        self._effects.emit("release_promoted", None, with_model_name(promoted, self._releases.model_of(release.id)))
        return logged

    async def _log_switch(self, do: str, order: Order, **values: Any) -> Entry | None:
        """Appends the entry that completes an order, and returns its fields; ``None`` = another entry has won the race."""
        values |= {"by_organizer": order.organizer, "unix_s": self._effects.unix_s()}
        return values if await self._releases.append(do, **values) else None

    async def switch_back(self, message: m.RollBackModel, order: Order) -> Decision:
        """Rolls a model back from a release, if that is still its current one, and returns the decision that has counted. Raises
        :class:`Refused` if nothing would replace the release."""
        await self._rule.fresh()
        votes, state = await self._rule.votes.fresh(), self._state
        model, id, force, promoted = message.model, message.release, message.force, state.promoted
        # A vote is about `current`, whatever the models. So its winner stays if another model is rolled back.
        winner = state.current if state.current != id and votes.about(state.current) is not None else ""
        while promoted.get(model, [""])[-1] == id and not order.is_overtaken(state):
            returning = "" if winner else self._returning(message, votes.about(id))
            if promoted[model] == [id] and not returning and not await self._promote_base(model, id, force=force):
                continue
            current = returning or winner
            following = {"current": current} if current else {}
            if logged := await self._log_switch("rollback", order, model=model, release=id, **following):
                name = self._releases.described[id].name if id in self._releases.described else ""
                withdrawn = {"release": id, "release_name": name, "model": model}
                self._effects.emit("release_rolled_back", None, with_model_name(withdrawn, self._releases.model_of(id)))
                return logged
        return unneeded_rollback(state, id)

    async def roll_back(self, message: m.RollBackModel) -> m.ReleaseList:
        """Rolls a model back like :meth:`switch_back`, and returns the release that has replaced its current one."""
        await self.switch_back(message, Order())
        votes, state = self._rule.votes.state, self._state
        model, id, force, promoted = message.model, message.release, message.force, state.promoted
        base, vote = self._trained_from(id), votes.about(id)
        now = promoted.get(model) or ([base.id] if base is not None and self._releases.entry(base.id).promoted else [])
        if (vote is not None and vote.current == state.current) or ((message.across_models or not now) and not force):
            now = [state.current]
        if now and now[-1] in self._releases.readable:
            return m.ReleaseList(releases=(self._releases.entry(now[-1]),))
        return m.ReleaseList(releases=())

    def previous(self, votes: Votes) -> Release | None:
        """The release to which a rollback of ``current`` would return; ``None`` = it would be refused."""
        id = self._state.current
        if not (model := self._state.model_with(id)):
            return None
        returning = self._returning(m.RollBackModel(model=model, release=id, across_models=True), votes.about(id))
        if earlier := returning or next(reversed(self._state.promoted[model][:-1]), ""):
            return self._releases.readable.get(earlier)
        try:
            return self._replacement(id)
        except Refused:
            return None

    def _returning(self, message: m.RollBackModel, vote: Vote | None) -> str:
        """The release of another model to which the rollback of the network's current release returns; '' = none. It is the opponent in
        its ``vote``, or else the language model that it has replaced as its own model's first release."""
        state, known = self._state, self._releases.readable
        if state.current != message.release:
            return ""
        if vote is not None and state.model_with(vote.current):
            return vote.current
        last_two = [known.get(releases[-1]) for releases in list(state.promoted.values())[-2:]]
        texts = [one.id for one in last_two if one is not None and one.reads]
        is_first = len(state.promoted[message.model]) == 1
        return texts[0] if message.across_models and is_first and len(texts) == 2 else ""

    async def _promote_base(self, model: str, id: str, *, force: bool) -> bool:
        """Before the only promoted release of a model is rolled back, promote the release from which it was trained. Returns whether
        the rollback can be appended now; ``False`` = the log has changed, so the decision is taken again.

        It takes ordinary ``promote`` entries, after each of which a release is current.
        """
        try:
            base = self._replacement(id)
        except Refused as error:
            if force:
                return True
            model = self._releases.model_of(id) or model
            raise Refused(
                f"model {model!r} has no release to return to: none was promoted before this one, and {error}. Promote another one "
                f"(`dcnr model promote RELEASE`), or leave the model without a current release (`dcnr model rollback {model} --force`)"
            ) from error
        accepted = self._releases.unchecked.accepted(base)
        appended = await self._releases.append("promote", release=base.id, model=base.network_name, **accepted)
        if base.network_name != model:
            return appended
        # Put the base below the release that is withdrawn. Otherwise a second rollback would return to that release.
        while appended and self._state.promoted.get(model) == [id, base.id]:
            await self._releases.append("promote", release=id, model=model)
        return False

    def _replacement(self, id: str) -> Release:
        """The release from which release ``id`` was trained. Raises :class:`Refused` if a rollback cannot make it a current one."""
        base = self._trained_from(id)
        if base is None:
            raise Refused("it was not trained from a release that still exists")
        if self._state.promoted.get(base.network_name, [id])[-1] not in (id, base.id):
            raise Refused(
                f"{base.name!r}, from which it was trained, would replace the current release of another model"
            )
        self._check_promotable(base)
        self._releases.unchecked.check(base.name, self._releases.unchecked.of_release(base.id))
        return base

    def _trained_from(self, id: str) -> Release | None:
        """The release with which the session of release ``id`` began, or else an adapter's base. One that has got the same name later does
        not count."""
        known = self._releases.readable
        if id not in known:
            return None
        name, base = known[id].origin.get("base"), known.get(known[id].base_id)
        return next((known[older] for older in takewhile(id.__ne__, known) if known[older].name == name), base)
