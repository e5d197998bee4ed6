"""The role of an orchestrator that writes the store: it owns sessions, and makes the community's decisions."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from dcnr.community.membership.community import Community
from dcnr.community.membership.roster import Node
from dcnr.community.people.log import EVIDENCE
from dcnr.community.trust.responses import WrongResponse
from dcnr.errors import StoreUnavailable, Unavailable
from dcnr.ids import PeerId, SessionId, Sha256, is_temporary
from dcnr.orchestrator.audit.responses.findings import Finding
from dcnr.orchestrator.audit.responses.withheld import WithheldFindings
from dcnr.orchestrator.community.charter_log import CharterLog, StoredCharters
from dcnr.orchestrator.community.distrust import LEDGER_PREFIX
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.homes import Homes
from dcnr.orchestrator.people.submissions import StoredSubmissions
from dcnr.orchestrator.people.trainings import Trainings
from dcnr.orchestrator.role import DefaultAnswer, Parts
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Event

_ENDS_RIGHTS = m.BlockPeer | m.RevokeInvite | m.ChangePerson | m.ErasePerson | m.DeliverSetAside | m.AcceptSetAside
"""The requests that can exclude a machine or remove a person."""


class PrimaryRole:
    """The default :class:`~dcnr.orchestrator.role.Role`. Several orchestrators can have it on the same store."""

    writes_store = True
    distrust_prefix = LEDGER_PREFIX

    def __init__(self, *, split_for_speed: bool = True) -> None:
        self.why_no_splits = "" if split_for_speed else "the orchestrator runs with --no-split-for-speed"

    def charter_log(self, effects: Effects, community: Community, adopt: Callable[[bytes], None]) -> CharterLog:
        return StoredCharters(effects, community, adopt)

    def submissions(self, effects: Effects) -> StoredSubmissions:
        return StoredSubmissions(effects)

    def attach(self, parts: Parts) -> None:
        self._parts = parts
        self._homes = Homes(parts.effects, parts.sessions, parts.clients.releases)
        if (community := parts.community) is not None:
            operators, machines, audits = community.operators, community.machines, community.response_audits
            operators.on_standing_changed += self._homes.standing_changed, machines.remember_name
            operators.on_judged = lambda: parts.effects.flows.start(machines.exclude_lapsed())
            withheld = WithheldFindings(parts.effects, parts.distrust, community.ledger, audits.publish)
            community.ledger.on_read, audits.evidence_stored = withheld.ledger_read, self._evidence_stored

    def _evidence_stored(self, id: Sha256, evidence: WrongResponse) -> None:
        """Deletes evidence whose person was erased while it was audited, queued at a standby, or copied."""
        submissions = self._parts.clients.people.submissions

        async def delete_if_erased(person: str) -> None:
            with suppress(Unavailable, StoreUnavailable):
                if person in (await submissions.fresh()).erased:
                    await submissions.delete_texts([EVIDENCE + id])

        if evidence.person:
            self._parts.effects.flows.start(delete_if_erased(evidence.person))

    def begin(self) -> None:
        parts = self._parts
        parts.sessions.boot()
        parts.leases.poll()
        if parts.community is not None:
            parts.community.admissions.begin()
            parts.draws.begin()
            parts.community.operators.begin()
            parts.community.set_aside.begin()

    @property
    def trainings(self) -> Trainings:
        return self._parts.clients.people.trainings

    def handle(self, event: Event) -> bool:
        return False

    async def answer(self, request: int, message: m.Message, default: DefaultAnswer) -> m.Message | None:
        """Answers a request. If that has ended rights, the reply waits until those that came with them have ended too."""
        reply, machines = await default(), self._parts.clients.people.machines
        decision = message.request if isinstance(message, m.AsOrganizer) else message
        if machines is not None and isinstance(decision, _ENDS_RIGHTS):
            await machines.exclude_lapsed()
        return reply

    def inventory_reported(self, peer: PeerId, node: Node, inventory: m.Inventory) -> None:
        self._homes.heard(peer, node, inventory)

    def unknown_session_reported(self, peer: PeerId, session: SessionId) -> None:
        sessions = self._parts.sessions
        if not is_temporary(session) and not sessions.reading:
            sessions.hosted(peer, session)

    def may_preempt(self, replica: m.ServingState) -> bool:
        """A replica that only standbys use gives way to those of the store's orchestrators."""
        return replica.preemptible

    async def response_contradicted(self, finding: Finding) -> Sha256:
        """Quarantines the PNode if the audit has proven it wrong."""
        assert self._parts.community is not None
        return self._parts.community.response_audits.accuse(finding)
