"""The role of an orchestrator: all in which one that writes the store (``primary``) differs from one on a mirror (``standby``).

The role is chosen once, when the state machine is made. No part asks which role it has: it calls the role, or an object that the role has made.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol

from dcnr.community.membership.community import Community
from dcnr.ids import Sha256
from dcnr.orchestrator.audit.draws import AuditDraws
from dcnr.orchestrator.audit.responses.audits import ResponseAudits
from dcnr.orchestrator.audit.responses.findings import Finding
from dcnr.orchestrator.community.admissions import Admissions
from dcnr.orchestrator.community.charter_log import CharterLog
from dcnr.orchestrator.community.distrust import Distrust
from dcnr.orchestrator.community.ledger import StoredLedger
from dcnr.orchestrator.community.operators import Operators
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.inference.models import ServedModels
from dcnr.orchestrator.ownership.leases import Leases
from dcnr.orchestrator.ownership.sessions import Sessions
from dcnr.orchestrator.people.machines import Machines
from dcnr.orchestrator.people.submissions import StoredSubmissions
from dcnr.orchestrator.pnodes import HostingReports, PNodes
from dcnr.orchestrator.requests.clients import Clients
from dcnr.orchestrator.requests.set_aside import StoredSetAside
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Event
from dcnr.protocol.machine.flow import Flow

DefaultAnswer = Callable[[], Flow[m.Message | None]]
"""Answers a request with the handlers that all roles share; ``None`` = the response is sent later."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CommunityParts:
    """The parts that an orchestrator has only in a community."""

    ledger: StoredLedger
    admissions: Admissions
    machines: Machines
    operators: Operators
    set_aside: StoredSetAside
    response_audits: ResponseAudits


@dataclass(frozen=True, slots=True, kw_only=True)
class Parts:
    """The parts of an orchestrator through which its role acts."""

    effects: Effects
    pnodes: PNodes
    clients: Clients
    sessions: Sessions
    leases: Leases
    models: ServedModels
    draws: AuditDraws
    distrust: Distrust
    community: CommunityParts | None


class Role(HostingReports, Protocol):
    """The behavior of one orchestrator's state machine that depends on whether it writes the store."""

    # --- while the state machine is made --------------------------------------------------------------------

    writes_store: bool
    """Whether this role writes the store, which a takeover by another machine must therefore fence."""
    distrust_prefix: str
    """Prefix of the store keys under which this role records distrusted PNodes."""
    why_no_splits: str
    """Why this role splits no model for speed; '' = it does."""

    def charter_log(self, effects: Effects, community: Community, adopt: Callable[[bytes], None]) -> CharterLog:
        """Makes the log of charter versions, which calls ``adopt`` with each new one."""

    def submissions(self, effects: Effects) -> StoredSubmissions:
        """Makes the handlers of requests about people's submissions."""

    def attach(self, parts: Parts) -> None:
        """Takes the finished parts, before the first event."""

    # --- while it runs --------------------------------------------------------------------------------------

    def begin(self) -> None:
        """Starts the role's recurring work, once it is certain that no other store has replaced this one."""

    def handle(self, event: Event) -> bool:
        """Sees every event before the parts do. Returns whether the event was for the role alone."""

    async def answer(self, request: int, message: m.Message, default: DefaultAnswer) -> m.Message | None:
        """Answers a client's request, or leaves it to ``default``. Raises :class:`~dcnr.errors.DCNRError` to refuse it."""

    def may_preempt(self, replica: m.ServingState) -> bool:
        """Whether a PNode would end this replica to make room for one that this orchestrator places."""

    async def response_contradicted(self, finding: Finding) -> Sha256:
        """Acts on an audit that has contradicted an inference response. Returns the id of the evidence; '' = nobody was accused."""
