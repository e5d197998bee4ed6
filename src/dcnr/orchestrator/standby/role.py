"""The role of a standby: an orchestrator that reads a mirror, owns no session, and serves while its copy is recent."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import replace

from dcnr.base.json_documents import field_values
from dcnr.community.membership.community import Community
from dcnr.community.membership.roster import Node
from dcnr.community.trust.read_requests import CheckRead
from dcnr.errors import Unavailable, UnknownName, Unreachable
from dcnr.ids import PeerId, SessionId, Sha256
from dcnr.model.graph import canonical_json, json_bytes
from dcnr.orchestrator.audit.responses.findings import Finding
from dcnr.orchestrator.community.charter_log import CharterLog, MirroredCharters
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.inference.model_version import ModelVersion
from dcnr.orchestrator.people.queued_submissions import QueuedSubmissions
from dcnr.orchestrator.people.submissions import StoredSubmissions
from dcnr.orchestrator.role import DefaultAnswer, Parts
from dcnr.orchestrator.standby.copy_age import CopyAge
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Event
from dcnr.protocol.session.log import signed_to_json
from dcnr.protocol.session.standby import DISTRUSTED, FINDING, PREFIX, MirrorCompleted, StoreSeen, queue_key

_ALWAYS = m.Register | m.GetStatus | m.ListNodes | m.FollowEvents | m.ListCorrections
"""The requests that a standby answers however old its copy is."""
_FROM_THE_MIRROR = (
    *(m.FollowReplicas, m.ReportAnswer, m.ListReleases, m.ListCredit, m.ListCertificates, m.GetNetwork),
    m.GetAudiences,
    *(m.ListPersonalKeys, m.GetProfile, m.GetProvenance, m.GetTally, m.ListPeopleChanges),
    *(m.SubmitExamples, m.SubmitQuestion, m.WithdrawExamples, m.ListSubmissions, m.GetOwnData, m.ListOwnMachines),
    *(m.ListToCorrect, m.ListDocuments, m.ReadDocuments, CheckRead, m.ReadEncoderPiece),
)
"""The requests that a standby answers unless its copy is stale."""
_DECISIONS: dict[str, tuple[type, ...]] = {
    "review": (m.ReviewSubmission, m.UndoReview),
    "moderation": (m.SearchSubmissions, m.ModerateSubmission, m.SetDocumentDate, m.KeepAddressing),
    "the history of documents": (m.ListHistory, m.RestoreDocument, m.RetireDocument),
    "a change of the encoder": (m.AddEncoderPiece, m.SetEncoder),
    "erasure": (m.RequestErasure, m.ListErasable, m.GetErasurePlan, m.ErasePerson),
    "adding a document": (m.AddDocument, m.UploadDocument),
    "a training request": (m.GetTraining, m.RequestTraining, m.CancelTraining, m.ReportTraining),
    "voting": (m.PrepareBallot, m.CastBallot, m.OpenVote, m.CloseVote, m.FreezeCandidate),
    "a change of the current model": (m.PromoteSession, m.RollBackModel),
    "training": (m.CreateNetwork, m.CreateSession, m.ControlSession, m.SessionQuery, m.FollowSession, m.ListApproved),
    "an organizer's request": (m.AsOrganizer,),
    "lending a computer": (m.LendMachine, m.DecideMachine, m.ProposeMachine, m.ListMachines),
    "freeing space": (m.PlanCleanup, m.CleanUp),
    "recording a verification": (m.RecordVerification,),
    "admitting a new member": (m.Join, m.CreateInvite, m.CreateCopyInvite, m.JoinByLink, m.CreateJoinLink),
}
"""Requests that need the store, by the name of the activity in the message that refuses them."""
_HOUR_S = 3600


class StandbyRole:
    """The :class:`~dcnr.orchestrator.role.Role` of a standby, which needs a community. ``saved_age``: the content of its file
    :data:`~.copy_age.AGE`. ``copy_of``: the id of the store that its mirror copies; '' = none yet."""

    writes_store = False
    distrust_prefix = DISTRUSTED
    why_no_splits = "a standby serves it while the store is away"

    def __init__(self, *, saved_age: bytes | None, copy_of: str) -> None:
        self._saved_age, self._copy_of = saved_age, copy_of
        self._seen = StoreSeen(addresses=(), answers=False)

    def charter_log(self, effects: Effects, community: Community, adopt: Callable[[bytes], None]) -> CharterLog:
        return MirroredCharters(effects, adopt)

    def submissions(self, effects: Effects) -> StoredSubmissions:
        return QueuedSubmissions(effects)

    def attach(self, parts: Parts) -> None:
        assert parts.effects.community is not None
        assert parts.community is not None
        self._parts, self._effects, self._community = parts, parts.effects, parts.effects.community
        self._admissions, self._operators = parts.community.admissions, parts.community.operators
        self._age = CopyAge(self._saved_age, self._copy_of, parts.effects.out)

    def begin(self) -> None:
        self._admissions.begin()
        self._operators.begin()
        self._effects.flows.start(self._parts.clients.people.follow())
        self._effects.flows.start(self._keep_distrusting())

    # --- the store and its copy -----------------------------------------------------------------------------

    @property
    def age_s(self) -> float:
        """The age of the mirror's newest complete copy of the objects that serving needs; -1 = there is none."""
        return -1.0 if self._age.seconds == math.inf else self._age.seconds

    @property
    def waits_for(self) -> str:
        """The unreachable store with its addresses, as a phrase that follows "waits for" in messages; '' = the store answers."""
        if self._seen.answers:
            return ""
        return f"the machine with the community's store ({self._store_addresses}), which does not answer"

    @property
    def _store_addresses(self) -> str:
        return " or ".join(self._seen.addresses)

    @property
    def stale(self) -> str:
        """Why this standby must not serve from its mirror; '' = it may."""
        hours = self._community.charter.standby_hours
        if self._age.seconds == math.inf:
            return "this standby has no complete copy of the store yet"
        if self._age.unknown:
            return "this standby's clock was set back, so the age of its copy is unknown"
        if self._age.seconds > hours * _HOUR_S:
            return f"this standby's copy of the store is older than {hours} h"
        return ""

    def handle(self, event: Event) -> bool:
        """Lets the copy age, takes the events of the standby's process, and stops serving when the copy is stale."""
        self._age.advance(self._effects.now, self._effects.unix_s())
        handled = self._handle_own(event)
        if reason := self.stale:
            self._parts.models.end_all(Unavailable(reason, reason_code="standby"))
        return handled

    def _handle_own(self, event: Event) -> bool:
        effects, parts = self._effects, self._parts
        match event:
            case MirrorCompleted(store=store, age_s=age_s):
                self._age.copied(effects.now, effects.unix_s(), store, age_s)
                effects.flows.start(self._admissions.refresh())
                self._operators.recognise_again()
            case StoreSeen():
                self._seen = event
                parts.pnodes.tell_others(event.addresses, parts.pnodes.standbys)
            case _:
                return False
        return True

    # --- clients --------------------------------------------------------------------------------------------

    async def answer(self, request: int, message: m.Message, default: DefaultAnswer) -> m.Message | None:
        """Answers what needs no decision. Other requests get :class:`Unreachable`, on which a client tries the next orchestrator."""
        if reason := self._refusal(message):
            raise Unreachable(reason, reason_code="standby")
        match message:
            case m.FollowReplicas():
                await self._parts.models.follow(request, message, self._release)
                return None
            case m.GetNetwork(network=id):
                return await self._definition(id)
            case m.ListCorrections(known=known):
                # The mirror may lack a withdrawal that the store or another standby has confirmed to its author.
                return m.CorrectionList(new=(), ended=known, more=False)
            case m.GetStatus():
                status = await default()
                assert isinstance(status, m.Status)
                return replace(status, is_standby=True, waits_for=self.waits_for)
            case _:
                return await default()

    def _refusal(self, message: m.Message) -> str:
        """Returns why this standby does not answer a request; '' = it does."""
        if isinstance(message, _ALWAYS):
            return ""
        if isinstance(message, _FROM_THE_MIRROR):
            if self.stale and self.waits_for:
                return f"{self.stale}. It waits for {self.waits_for}"
            return self.stale
        activity = next((name for name, kinds in _DECISIONS.items() if isinstance(message, kinds)), "this")
        if self.waits_for:
            return f"{activity} waits for {self.waits_for}"
        return f"{activity} needs the community's store at {self._store_addresses}, and this is a standby"

    async def _definition(self, id: str) -> m.NetworkDefinition:
        """Returns the model of a release, from which a gateway knows its context length."""
        releases = self._parts.clients.releases
        await releases.fresh()
        if (release := next((one for one in releases.readable.values() if one.network == id), None)) is None:
            raise Unreachable("this standby only knows the models of its releases, and only by their ids")
        model = await releases.network(release)
        return m.NetworkDefinition(network=model.id, definition=canonical_json(model.definition))

    async def _release(self, target: str, precision: str) -> ModelVersion:
        releases = self._parts.clients.releases
        await releases.fresh()
        if releases.named(target) is None:
            raise UnknownName(f"this standby has no release {target!r}, and only the community's store knows sessions")
        return await self._parts.clients.targets.for_replicas(target, precision)

    # --- PNodes ---------------------------------------------------------------------------------------------

    def inventory_reported(self, peer: PeerId, node: Node, inventory: m.Inventory) -> None:
        """Does nothing: a mirror may lag, so it cannot tell which files are no longer needed."""

    def unknown_session_reported(self, peer: PeerId, session: SessionId) -> None:
        """Does nothing: a standby owns no session."""

    def may_preempt(self, replica: m.ServingState) -> bool:
        return False

    async def response_contradicted(self, finding: Finding) -> Sha256:
        """Queues the receipts as a finding for the store's orchestrator, which alone can quarantine a PNode."""
        response, weights, evidence = finding.response, finding.weights, finding.evidence
        peer = finding.contradicted[0] if evidence is None else evidence.accused
        assert weights.release is not None
        receipts = (finding.signed, *(result.signed for result in finding.results))
        privacy = field_values(finding.privacy)
        entry = {"do": FINDING, "release": weights.release.id, "precision": weights.precision, "privacy": privacy}
        data = json_bytes(entry | {"receipts": [signed_to_json(receipt) for receipt in receipts]})
        await self._effects.write(queue_key(FINDING, f"{response.id}.{peer}"), data)
        return Sha256("")

    async def _keep_distrusting(self) -> None:
        """Renews the distrust of each PNode against which a finding is queued, so that it gets no requests, even after a restart."""
        effects, distrust = self._effects, self._parts.distrust
        while True:
            keys = await effects.listed(PREFIX)
            distrust.take(keys)
            for key in keys:
                if key.startswith(queue_key(FINDING, "")):
                    response, _, peer = key.rpartition("/")[2].partition(".")
                    await distrust.begin(PeerId(peer), response)
            await effects.pause(effects.limits.quarantine_first_s / 2)
