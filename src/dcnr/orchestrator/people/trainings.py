"""Records training requests, and says what they need next. :mod:`dcnr.orchestrator.process.training_requests` carries that out."""

from __future__ import annotations

from dataclasses import asdict
from itertools import count
from typing import Any

from dcnr.community.people import trainings
from dcnr.community.people.actions import Decision, Overtaken, outcome_of
from dcnr.community.people.log import Entry
from dcnr.community.people.organizers import Actor
from dcnr.community.people.switching import SWITCHED, Order, seen_of, unneeded_rollback
from dcnr.community.people.trainings import ACTIVE, CANCELED, NONCE_PREFIX, SESSION_SUFFIX, Training
from dcnr.community.people.votes import QUOTA, WON, Votes
from dcnr.community.trust.expiry import NO_TRUSTED_PNODE
from dcnr.errors import DCNRError, Refused, UnknownName, UsageError
from dcnr.orchestrator.community.rules import trusts
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.owner import Owner
from dcnr.orchestrator.ownership.sessions import Sessions
from dcnr.orchestrator.people.promotion import Promoter
from dcnr.orchestrator.people.time_left import TimeLeft
from dcnr.orchestrator.people.training_examples import estimated_size, has_retracted, unvoted
from dcnr.orchestrator.people.voting import Voting
from dcnr.orchestrator.phase import ONGOING, Phase
from dcnr.protocol import messages as m
from dcnr.protocol.session.release import CURRENT

PREPARING, TRAINING, RECOVERING, OPENING = "preparing", "training", "recovering", "opening"
_ID_CHARACTERS = 64


class Trainings:
    """The handlers of training requests, and of an organizer's promotion and rollback."""

    def __init__(self, effects: Effects, voting: Voting, sessions: Sessions, promotion: Promoter) -> None:
        self._effects, self._voting, self._sessions, self._promotion = effects, voting, sessions, promotion
        self._votes, self._releases = voting.votes, voting.releases
        self._time_left = TimeLeft()

    async def cancel(self, message: m.CancelTraining, actor: Actor) -> dict[str, Any]:
        return await self._votes.act(lambda votes: votes.cancel(message.training, actor.organizer, message.seen))

    async def report(self, message: m.ReportTraining) -> dict[str, Any]:
        await self._votes.commit(lambda votes: _reported(votes, message))
        return {}

    # --- what the server has to do, from memory -------------------------------------------------------------

    @property
    def due(self) -> int:
        """The number of the request whose session is to be created, or whose vote is to be opened; 0 = none."""
        votes = self._votes.state
        if self._sessions.reading or (training := votes.training) is None:
            return 0
        owner = self._session(training)
        is_trained = owner is not None and owner.status == Phase.FINISHED
        return training.number if not training.session or (is_trained and votes.running is None) else 0

    @property
    def is_watched(self) -> bool:
        """Whether a request is active or has a session here. It is then to be read regularly, to notice its failure or cancellation."""
        owned = (owner for owner in self._sessions.owners.values() if owner.phase in ONGOING)
        return self._votes.state.training is not None or any(NONCE_PREFIX in owner.record.nonce for owner in owned)

    def _session(self, training: Training) -> Owner | None:
        try:
            return self._sessions.find(training.session) if training.session else None
        except UnknownName:
            return None

    @property
    def strays(self) -> list[str]:
        """This orchestrator's running sessions whose request is canceled, has another session, or has ended without one."""
        return [
            owner.id
            for owner in self._sessions.owners.values()
            if owner.phase in ONGOING
            for training in self._votes.state.trainings
            if owner.record.nonce.startswith(training.nonce)
            and (training.session or training.outcome != ACTIVE)
            and (training.outcome == CANCELED or owner is not self._session(training))
        ]

    # --- a new request --------------------------------------------------------------------------------------

    async def request(self, message: m.RequestTraining, actor: Actor) -> dict[str, Any]:
        id, home_links = message.id, message.home_links
        if not (id.isascii() and id.isalnum() and len(id) <= _ID_CHARACTERS):
            raise UsageError(f"expected an id of 1 to {_ID_CHARACTERS} letters and digits")
        obstacle = await self._obstacle()

        def decide(votes: Votes) -> Decision:
            if any(training.id == id for training in votes.trainings):
                return None
            if votes.training is not None:
                return Overtaken(by="training_started")
            if Order(seen=message.seen).is_overtaken(self._releases.state):
                return SWITCHED
            if obstacle is not None:
                raise obstacle
            base = self._releases.find(CURRENT).id
            return votes.train(id, self._free_name(votes), base, actor.organizer, self._effects.unix_s(), home_links)

        return await self._votes.act(decide)

    async def _obstacle(self) -> DCNRError | None:
        """Why no training can start; ``None`` = one can."""
        await self._releases.fresh()
        current, votes = self._releases.named(CURRENT), await self._votes.fresh()
        if current is None or not current.reads:
            return Refused("no language model is current: promote one", reason_code="no_model_to_train")
        try:
            trainings.check_none_active(votes.trainings)
            await self._voting.check_opening(QUOTA)
        except Refused as error:
            return error
        examples = unvoted(await self._voting.submissions.fresh(), votes, self._releases)
        nodes = [node for node in self._effects.nodes.values() if node.usable]
        if not examples.approved:
            return Refused("no example is approved yet", reason_code="none_approved")
        if not examples.changed:
            return Refused("a candidate of the same examples has had its vote", reason_code="no_new_examples")
        if not nodes:
            return Refused("no PNode is connected", reason_code="no_training_machine")
        if not any(trusts(self._effects, node) for node in nodes):
            return Refused(NO_TRUSTED_PNODE, reason_code="no_trusted_trainer")
        return None

    def _free_name(self, votes: Votes) -> str:
        taken = {release.name for release in self._releases.readable.values()}
        taken |= {owner.record.name.removesuffix(SESSION_SUFFIX) for owner in self._sessions.owners.values()}
        taken |= {training.name for training in votes.trainings}
        return next(name for number in count(len(votes.trainings) + 1) if (name := f"training-{number}") not in taken)

    # --- progress -------------------------------------------------------------------------------------------

    async def describe(self, message: m.GetTraining) -> dict[str, Any]:
        votes = await self._votes.fresh()
        progress = {} if votes.training is None else await self._progress(votes.training)
        reply: dict[str, Any] = {"training": None, "unix_s": self._effects.unix_s()}
        if votes.trainings:
            newest = votes.trainings[-1]
            derived = {
                "session_name": newest.session_name,
                "nonce": newest.session_nonce,
                "active": newest.outcome == ACTIVE,
            }
            reply["training"] = asdict(newest) | derived | progress
        if message.overview:
            reply |= await self._overview(votes)
        if message.measure:
            reply |= await estimated_size(self._effects, self._voting.submissions)
        return reply

    async def _progress(self, training: Training) -> dict[str, Any]:
        """Returns the phase of an active request. If its session has ended early, that is recorded as the request's failure."""
        if not training.session:
            return {"phase": PREPARING}
        if self._session(training) is None:
            await self._sessions.look_for(training.session)
        if (owner := self._session(training)) is None:
            return await self._fail(
                training, f"session {training.session} does not exist any more", reason_code="training_lost"
            )
        owner = await self._sessions.fresh(owner)
        if owner.status != Phase.FINISHED and (await owner.access.refresh()).withdrawn:
            await self._votes.commit(
                lambda votes: trainings.restart(votes.trainings[training.number - 1], training.session)
            )
            return {"phase": PREPARING}
        if owner.status in (Phase.FAILED, Phase.STOPPED):
            reason_code = "training_failed" if owner.status == Phase.FAILED else "training_stopped"
            return await self._fail(training, owner.reason or f"session {owner.id} is {owner.status}", reason_code)
        step, steps = max(owner.done_step(), owner.state.newest().step), owner.recipe.steps
        progress = {"phase": TRAINING, "step": step, "steps": steps, "left_s": None}
        if owner.status == Phase.FINISHED:
            return progress | {"phase": OPENING, "waits": "" if self._votes.state.running is None else "vote"}
        if owner.status in (Phase.WAITING, Phase.SUSPENDED):
            return progress | {"waits": owner.status, "waits_reason": owner.reason}
        if step and (owner.status != Phase.RUNNING or owner.steps_to_replay()):
            progress["phase"] = RECOVERING
        elif step:  # The first step includes loading the model.
            placement = owner.id, owner.state.instance
            progress["left_s"] = self._time_left.estimate(placement, step, steps, self._effects.now)
        return progress | ({"waits": "store", "waits_reason": full} if (full := owner.checkpoints.full) else {})

    async def _fail(self, training: Training, reason: str, reason_code: str) -> dict[str, Any]:
        await self._votes.commit(
            lambda votes: trainings.fail(votes.trainings[training.number - 1], reason_code, reason)
        )
        return {}

    async def _overview(self, votes: Votes) -> dict[str, Any]:
        obstacle, releases = await self._obstacle(), self._releases
        submissions = await self._voting.submissions.fresh()
        examples = unvoted(submissions, votes, releases)
        current, previous = releases.named(CURRENT), self._promotion.previous(votes)
        wins = [vote for vote in votes.all if vote.outcome == WON and vote.current == releases.state.current]
        winner = releases.named(wins[-1].candidate) if wins else None
        shown = {"current": current, "previous": previous, "winner": winner}
        return {name: release and {"id": release.id, "name": release.name} for name, release in shown.items()} | {
            "seen": seen_of(releases.state),
            "winner_is_new": winner is not None and not releases.was_current(winner.id),
            "examples": asdict(examples),
            "retracted": bool(votes.all) and has_retracted(submissions, votes.all[-1].dataset),
            "obstacle": obstacle and {"reason": obstacle.reason_code, "message": str(obstacle)},
            "vote": await self._voting.tally(0, "", ballots=False) if votes.all else None,
        }

    # --- the current release --------------------------------------------------------------------------------

    async def promote(self, message: m.PromoteSession, actor: Actor) -> dict[str, Any]:
        if message.session:
            raise Refused("an organizer only promotes the winner of a vote", reason_code="not_a_winner")
        await self._releases.fresh()
        order = Order(organizer=actor.organizer, seen=message.seen)
        return outcome_of(await self._promotion.switch_to(self._releases.find(message.release), order))

    async def roll_back(self, message: m.RollBackModel, actor: Actor) -> dict[str, Any]:
        """Rolls back from the release that the organizer saw as the current one. After that, a repetition does nothing."""
        await self._releases.fresh()
        id, state = message.release, self._releases.state
        if not self._releases.was_current(id):
            raise UnknownName(f"release {id[:12]!r} has never been the current one")
        if id != state.current:
            return outcome_of(unneeded_rollback(state, id))
        rollback = m.RollBackModel(model=self._releases.find(id).network_name, release=id, across_models=True)
        order = Order(organizer=actor.organizer, seen=message.seen or seen_of(state))
        return outcome_of(await self._promotion.switch_back(rollback, order))


def _reported(votes: Votes, message: m.ReportTraining) -> Entry | None:
    training = trainings.find(votes.trainings, message.training)
    if message.session:
        return trainings.bind(training, message.session)
    return trainings.fail(training, message.reason_code, message.reason)
