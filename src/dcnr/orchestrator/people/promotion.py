"""Enforces a charter's demand that a release wins a vote before it becomes the current one."""

from __future__ import annotations

from typing import Protocol

from dcnr.community.people.actions import Decision
from dcnr.community.people.switching import Order
from dcnr.community.people.votes import OPEN, WON, Votes
from dcnr.errors import Refused
from dcnr.orchestrator.community.admissions import Admissions
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.people.stored_log import StoredLog
from dcnr.protocol import messages as m
from dcnr.protocol.session.release import Release, Releases


class Promoter(Protocol):
    """What organizers' requests need of :class:`~dcnr.orchestrator.requests.releases.promotion.Promotion`."""

    async def switch_to(self, release: Release, order: Order) -> Decision: ...

    async def switch_back(self, message: m.RollBackModel, order: Order) -> Decision: ...

    def previous(self, votes: Votes) -> Release | None: ...


class PromotionRule:
    """The votes in the store, and the check of a promotion against them. A vote's result is final, so the check needs no lock on it."""

    def __init__(self, effects: Effects, admissions: Admissions | None) -> None:
        self._effects = effects
        self._admissions = admissions
        self.votes = StoredLog(effects, Votes())

    async def fresh(self) -> None:
        """Reads the charter and the votes, which another orchestrator may just have changed."""
        if self._admissions is not None:
            await self._admissions.fresh_charter()
        if self._demanded:
            await self.votes.fresh()

    @property
    def _demanded(self) -> bool:
        return self._effects.community is not None and self._effects.community.charter.vote

    def check_winner(self, release: str, name: str, releases: Releases) -> None:
        """Raises :class:`Refused` unless the release has won a vote against the current one, or is that. Read :attr:`votes` before."""
        vote = self.votes.state.about(release)
        if vote is None or vote.outcome != WON or releases.current not in (vote.current, release):
            raise Refused(f"{name!r} has not won a vote against the current release", reason_code="not_a_winner")

    def check(self, release: str, name: str, releases: Releases) -> None:
        """Raises :class:`Refused` unless the release with this id ('' = a new one) may become current. A network's first one needs no vote."""
        if not self._demanded or not releases.once_current or release in releases.once_current:
            return
        vote = self.votes.state.about(release)
        if not releases.current:
            reason = "cannot win one, because no release is current: promote an earlier one again, or lift that with `dcnr charter propose --no-vote`"
        elif vote is None:
            reason = f"has had none: `dcnr vote open {name if release else f'SESSION --name {name}'}` opens one"
        elif vote.outcome == OPEN:
            reason = f"has not won vote {vote.number} yet: `dcnr vote show` shows the tally"
        elif vote.outcome != WON:
            reason = f"has not won vote {vote.number}"
        elif vote.current != releases.current:
            reason = f"has won against release {vote.current[:12]}, which is not the current one any more"
        else:
            return
        raise Refused(f"the charter demands a vote, and {name!r} {reason}")
