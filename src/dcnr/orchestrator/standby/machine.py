"""The root state machine of a standby: an orchestrator that reads a mirror, owns no session, and serves while its copy is recent."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from dcnr.errors import Unavailable, UnknownName, Unreachable
from dcnr.ids import PeerId
from dcnr.machine import AddressesChanged, Effect, Event, Instant, Tick
from dcnr.membership.community import BALLOT_CALLS
from dcnr.model.graph import canonical_json, json_bytes
from dcnr.orchestrator.inference.model_version import ModelVersion
from dcnr.orchestrator.orchestrator import OrchestratorMachine
from dcnr.orchestrator.standby.copy_age import CopyAge
from dcnr.protocol import messages as m
from dcnr.session.log import signed_to_json
from dcnr.session.standby import FINDING, PREFIX, MirrorCompleted, StoreSeen, queue_key
from dcnr.trust.responses import ResponseReceipt

_ALWAYS = m.Register | m.GetStatus | m.ListNodes | m.FollowEvents
"""The requests that a standby answers however old its copy is."""
_FROM_THE_MIRROR = (
    *(m.FollowReplicas, m.ReportAnswer, m.ListReleases, m.ListCredit, m.ListCertificates, m.GetNetwork),
    *(m.ListPersonalKeys, m.GetProfile, m.GetProvenance, m.GetTally),
    *(m.SubmitExamples, m.WithdrawExamples, m.ListSubmissions),
    *(m.ListToCorrect, m.ListDocuments, m.ReadDocuments),
)
_DECISIONS = {
    "review": {"ReviewSubmission", "UndoReview"},
    "moderation": {"SearchSubmissions", "ModerateSubmission"},
    "adding a document": {"AddDocument", "UploadDocument"},
    "voting": {*BALLOT_CALLS, "OpenVote", "CloseVote", "FreezeCandidate"},
    "a change of the current model": {"PromoteSession", "RollBackModel"},
    "training": {"CreateNetwork", "CreateSession", "ControlSession", "SessionQuery", "FollowSession", "ListApproved"},
    "admitting a new member": {"Join", "CreateInvite"},
}
"""The names of requests that need the store, by what a person would call them."""


class StandbyMachine(OrchestratorMachine):
    """The sans-IO state machine of a standby. ``saved_age``: the content of its file :data:`~.copy_age.AGE`. ``copy_of``: the id of the
    store that its mirror copies; '' = none yet. The other arguments are those of an orchestrator in a community."""

    is_standby = True

    def __init__(self, *, saved_age: bytes | None, copy_of: str, **orchestrator: Any) -> None:
        super().__init__(**orchestrator)
        assert self._response_audits is not None
        self._response_audits.defer = self._queue_finding
        self._age = CopyAge(saved_age, copy_of, self._effects.out)
        self._seen = StoreSeen(addresses=(), answers=False)

    @property
    def age_s(self) -> float:
        """The age of the copy of what serving needs; -1 = there is none."""
        return -1.0 if self._age.seconds == math.inf else self._age.seconds

    @property
    def waits_for(self) -> str:
        """Whom decisions wait for, in words; '' = the store answers."""
        where = " or ".join(self._seen.addresses)
        return "" if self._seen.answers else f"the machine with the community's store ({where}), which does not answer"

    @property
    def stale(self) -> str:
        """Why this standby must not serve from its mirror; '' = it may."""
        assert self._effects.community is not None
        hours = self._effects.community.charter.standby_hours
        if self._age.seconds == math.inf:
            return "this standby has no complete copy of the store yet"
        if self._age.unknown:
            return "this standby's clock was set back, so the age of its copy is unknown"
        return f"this standby's copy of the store is older than {hours} h" * (self._age.seconds > hours * 3600)

    def handle(self, now: Instant, event: Event) -> list[Effect]:
        effects = self._effects
        effects.now = now
        self._age.advance(now, effects.unix_s())
        match event:
            case MirrorCompleted(store=store, age_s=age_s):
                self._age.copied(now, effects.unix_s(), store, age_s)
                assert self._admissions is not None
                assert self._operators is not None
                effects.flows.start(self._admissions.refresh())
                self._operators.recognise_again()
            case StoreSeen():
                self._seen = event
                self._pnodes.tell_others(event.addresses, self._pnodes.standbys)
            case AddressesChanged(addresses=addresses):
                self._own = self._pnodes.own = replace(self._own, addresses=addresses)
                if self._gossip is not None:
                    self._gossip.move(now, addresses)
        if reason := self.stale:
            self._models.end_all(Unavailable(reason))
        return super().handle(
            now, Tick() if isinstance(event, MirrorCompleted | StoreSeen | AddressesChanged) else event
        )

    def _begin(self) -> None:
        assert self._admissions is not None
        assert self._operators is not None
        self._sessions.reading -= 1
        self._admissions.begin()
        self._operators.begin()
        self._effects.flows.start(self._clients.people.follow())
        self._effects.flows.start(self._keep_distrusting())

    async def _keep_distrusting(self) -> None:
        """Gives no requests to a PNode that an own audit has contradicted, and for as long as that finding waits, also after a restart."""
        effects = self._effects
        while True:
            keys = await effects.listed(PREFIX)
            self._distrust.take(keys)
            for key in (key for key in keys if key.startswith(queue_key(FINDING, ""))):
                response, _, peer = key.rpartition("/")[2].partition(".")
                await self._distrust.begin(PeerId(peer), response)
            await effects.pause(effects.limits.quarantine_first_s / 2)

    async def _answer(self, request: int, message: Any, local: bool) -> m.Message | None:
        """Answers what needs no decision. Other requests get :class:`Unreachable`, on which a client tries the next orchestrator."""
        if not isinstance(message, _ALWAYS):
            name = type(message).__name__
            what = next((what for what, names in _DECISIONS.items() if name in names), "this")
            if not isinstance(message, _FROM_THE_MIRROR):
                where = f"needs the community's store at {' or '.join(self._seen.addresses)}, and this is a standby"
                raise Unreachable(f"{what} waits for {self.waits_for}" if self.waits_for else f"{what} {where}")
            if reason := self.stale:
                raise Unreachable(reason + f". It waits for {self.waits_for}" * bool(self.waits_for))
        if isinstance(message, m.FollowReplicas):
            await self._models.follow(request, message, self._release)
            return None
        if isinstance(message, m.GetNetwork):
            return await self._definition(message.network)
        return await super()._answer(request, message, local)

    async def _definition(self, id: str) -> m.NetworkDefinition:
        """Returns the model of a release, from which a gateway knows its context length."""
        releases = self._clients.releases
        await releases.fresh()
        if (release := next((one for one in releases.readable.values() if one.network == id), None)) is None:
            raise Unreachable("this standby only knows the models of its releases, and only by their ids")
        network = await releases.network(release)
        return m.NetworkDefinition(network=network.id, definition=canonical_json(network.definition))

    async def _release(self, target: str, precision: str) -> ModelVersion:
        releases = self._clients.releases
        await releases.fresh()
        if releases.named(target) is None:
            raise UnknownName(f"this standby has no release {target!r}, and only the community's store knows sessions")
        return await self._clients.targets.for_replicas(target, precision)

    def _queue_finding(self, response: ResponseReceipt, receipts: Sequence[m.Signed], weights: ModelVersion) -> None:
        assert weights.release is not None
        entry = {"do": FINDING, "release": weights.release.id, "precision": weights.precision}
        data = json_bytes(entry | {"receipts": [signed_to_json(receipt) for receipt in receipts]})
        self._effects.flows.start(self._effects.write(queue_key(FINDING, f"{response.id}.{response.peer}"), data))

    def _status(self, peer: PeerId) -> m.Status:
        return replace(super()._status(peer), is_standby=True, waits_for=self.waits_for)
