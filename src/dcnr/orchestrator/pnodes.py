"""Registration, heartbeats and failure detection of PNodes."""

from __future__ import annotations

import ipaddress
from dataclasses import dataclass, replace
from typing import Protocol

from dcnr.community.membership.liveness import Colour, Pulse
from dcnr.community.membership.reachability import relayed_address
from dcnr.community.membership.roster import Node, unfit
from dcnr.ids import PeerId, SessionId, is_temporary
from dcnr.orchestrator.audit.auditors import Auditors
from dcnr.orchestrator.community import distrust
from dcnr.orchestrator.community.admissions import Admissions
from dcnr.orchestrator.community.ledger import StoredLedger
from dcnr.orchestrator.community.operators import Operators
from dcnr.orchestrator.community.rules import lacks_trusted, trusts
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.idleness import needs_torch, why_idle
from dcnr.orchestrator.inference.models import ServedModels
from dcnr.orchestrator.inference.serving import Serving
from dcnr.orchestrator.naming import find_id
from dcnr.orchestrator.ownership.sessions import Sessions
from dcnr.orchestrator.phase import Phase
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Instant, Knock, Knocked, LinkUp, RelayChanged
from dcnr.protocol.session.tokens import SECRET_BYTES_MOST


class HostingReports(Protocol):
    """Takes what the heartbeats of PNodes report about the sessions that they host and the files that they keep."""

    def inventory_reported(self, peer: PeerId, node: Node, inventory: m.Inventory) -> None:
        """A PNode has listed the files in its home, to learn which of them it may delete."""

    def unknown_session_reported(self, peer: PeerId, session: SessionId) -> None:
        """A PNode hosts a session that this orchestrator does not know."""


@dataclass(eq=False, repr=False, kw_only=True)
class PNodes:
    """Keeps the roster current, and notifies sessions, replicas and audits when a PNode is lost or comes back. ``own``: this orchestrator's
    descriptor. ``ledger``, ``admissions`` and ``operators`` exist only in a community."""

    effects: Effects
    own: m.Descriptor
    ledger: StoredLedger | None
    sessions: Sessions
    serving: Serving
    models: ServedModels
    auditors: Auditors
    hosting: HostingReports
    admissions: Admissions | None
    operators: Operators | None

    def __post_init__(self) -> None:
        self._early: dict[PeerId, LinkUp] = {}
        """Links with PNodes that have not registered yet, because this orchestrator has dialled them."""
        self._attached: set[PeerId] = set()
        """The peers that can be reached through this orchestrator's relay."""
        self.others: tuple[str, ...] = ()
        """Addresses of the other orchestrators, as last sent to the PNodes."""
        self.standbys: tuple[str, ...] = ()
        """Addresses of the living standbys, as last sent to the PNodes."""

    # --- registration and links ------------------------------------------------------------------------------

    def register(self, request: int, message: m.Register, local: bool) -> None:
        effects = self.effects
        descriptor, capabilities = message.descriptor, message.capabilities
        if (refusal := unfit(message, self.effects.limits)) is not None:
            effects.respond(request, refusal)
            return
        descriptor = self._with_own_relay(descriptor)
        known = effects.nodes.get(descriptor.peer)
        if known is not None and (reason := effects.nodes.other_process(known, descriptor)):
            if known.rival_nonce != descriptor.incarnation.nonce:  # It connects again and again, but is reported once.
                known.rival = m.HomeCopied(hostname=capabilities.hostname, addresses=descriptor.addresses)
                known.rival_nonce = descriptor.incarnation.nonce
            effects.respond(request, m.Refusal(kind="Refused", reason=reason))
            return
        if known is not None and (reason := effects.nodes.old_start(known, descriptor)):
            effects.respond(request, m.Refusal(kind="OldStart", reason=reason))
            return
        if known is None or known.descriptor.incarnation != descriptor.incarnation:
            if known is not None and not known.gone:
                self._lost(descriptor.peer, "it was restarted")
            effects.nodes[descriptor.peer] = Node(
                descriptor=descriptor,
                capabilities=capabilities,
                pulse=Pulse(heard_at=effects.now),
                moved_at=effects.now,
                secret=message.secret[:SECRET_BYTES_MOST],
                memory_free_bytes=capabilities.memory_bytes,
                quarantine="" if self.ledger is None else self.ledger.quarantined(descriptor.peer, effects.unix_s()),
            )
            effects.emit(
                "pnode_registered",
                None,
                {
                    "peer": descriptor.peer,
                    "host": capabilities.hostname,
                    "gflops": capabilities.int8_gflops,
                    "memory_bytes": capabilities.memory_bytes,
                    "class": capabilities.numeric_class,
                },
            )
        else:
            offered, known.capabilities = known.capabilities, capabilities
            regrouped = offered.member_bytes != capabilities.member_bytes
            if (regrouped or offered.memory_bytes < capabilities.memory_bytes) and known.usable:
                self._usable_again(descriptor.peer)
            self._update_descriptor(known, descriptor)
        effects.nodes[descriptor.peer].local = local
        if self.operators is not None:
            self.operators.registered(descriptor.peer)
        interval_s = effects.limits.heartbeat_interval_s
        effects.respond(
            request, m.Registered(descriptor=self.own, heartbeat_interval_s=interval_s, passes_weights=True)
        )
        if (early := self._early.pop(descriptor.peer, None)) is not None:
            self.link_up(early)

    def relay_changed(self, event: RelayChanged) -> None:
        """Adds or removes a PNode's address at this orchestrator's relay, which knows better than any announcement whether it works."""
        if event.is_attached:
            self._attached.add(event.peer)
        else:
            self._attached.discard(event.peer)
        if (node := self.effects.nodes.get(event.peer)) is not None:
            self._update_descriptor(node, self._with_own_relay(node.descriptor))

    def _with_own_relay(self, descriptor: m.Descriptor) -> m.Descriptor:
        """Returns a descriptor that names this orchestrator's relay exactly if its PNode is attached there."""
        relayed = relayed_address(self.own.peer, descriptor.peer)
        if descriptor.peer in self._attached:
            return replace(descriptor, addresses=tuple(dict.fromkeys((*descriptor.addresses, relayed))))
        return replace(descriptor, addresses=tuple(address for address in descriptor.addresses if address != relayed))

    def _update_descriptor(self, node: Node, descriptor: m.Descriptor) -> None:
        """Passes new addresses of a PNode on to the PNodes that work with it, and to the clients of its replicas."""
        before, node.descriptor = node.descriptor, descriptor
        if before.addresses != descriptor.addresses:
            node.moved_at = self.effects.now
            for other in self.effects.nodes.values():
                self._tell_addresses(other, node)
            if node.servings:
                self.models.reconcile()

    def _tell_addresses(self, receiver: Node, subject: Node) -> None:
        if receiver.usable and receiver is not subject and receiver.works_with(subject):
            message = m.NewAddresses(peer=subject.descriptor.peer, addresses=subject.descriptor.addresses)
            self.effects.send(receiver.descriptor.peer, message)

    def link_up(self, event: LinkUp) -> None:
        node = self.effects.nodes.get(event.peer)
        if event.role != "pnode":
            return
        if node is None or node.descriptor.incarnation != event.incarnation:
            self._early[event.peer] = event
            return
        if not node.linked:
            node.linked_at = self.effects.now
        node.linked = True
        node.pulse.heard_at = self.effects.now
        if self.admissions is not None:
            self.admissions.tell((event.peer,))
        if self.others or self.standbys or self.sessions.succession.statement:
            self._tell_orchestrators(event.peer)
        self._tell_quarantine(event.peer, node)
        node.pulse.down_since = None
        self.auditors.link_up(event.peer)
        if not node.hung:
            self._returned(event.peer, node)

    def link_down(self, peer: PeerId) -> None:
        self._early.pop(peer, None)
        node = self.effects.nodes.get(peer)
        if node is not None and node.linked:
            node.linked = False
            node.pulse.down_since = self.effects.now
            self._knock(node)

    def _knock(self, node: Node) -> None:
        """Probes the port of a PNode without a link: if it refuses connections, the PNode is dead. Only done on this machine, because a
        remote refusal may come from a firewall, and a remote PNode could make this process connect to any host."""
        if node.knocking or node.linked or node.gone or not node.local:
            return
        if not all(_is_loopback(address) for address in node.descriptor.addresses):
            return
        node.knocking = True
        self.effects.out.append(
            Knock(
                peer=node.descriptor.peer,
                incarnation=node.descriptor.incarnation,
                addresses=node.descriptor.addresses,
                hostname=node.capabilities.hostname,
            )
        )

    def knocked(self, event: Knocked) -> None:
        node = self.effects.nodes.get(event.peer)
        if node is None or node.descriptor.incarnation != event.incarnation:
            return

        def again() -> None:
            node.knocking = False
            self._knock(node)

        # A process that ends closes its sockets one after the other, so its port may be closed a little later.
        self.effects.after(self.effects.limits.knock_interval_s, again)
        if event.refused and not (node.linked or node.gone):
            self._lost(event.peer, "its link closed and its port refuses connections")

    # --- losses ---------------------------------------------------------------------------------------------

    def _returned(self, peer: PeerId, node: Node) -> None:
        if node.gone:
            # It counted as lost and is back: what it held is invalid, and the answer to its next heartbeat will say so.
            node.gone = False
            self.effects.emit("pnode_back", None, {"peer": peer})
        for owner in self.sessions.oldest_first():
            owner.node_up(peer, node)
        for message in self.sessions.deleted.values():
            self.effects.send(peer, message)  # It may have states of a session that was deleted while it was away.
        self.serving.node_up(peer)
        self.models.reconcile()

    def quarantine_changed(self, peer: PeerId, reason: str) -> None:
        self.effects.emit("quarantined" if reason else "quarantine_ended", None, {"peer": peer, "reason": reason})
        node = self.effects.nodes.get(peer)
        if node is None:
            return
        if node.usable and node.quarantine and not reason:
            self.effects.send(peer, m.Quarantined(reason=node.quarantine, seconds=0.0))
        node.quarantine = reason
        if node.usable:
            self._tell_quarantine(peer, node)
        if not reason:
            self._usable_again(peer)

    def distrust_changed(self, peer: PeerId, begins: bool) -> None:
        """Reports that a PNode is excluded from inference, or no longer, and replaces its replicas."""
        self.effects.emit("distrusted" if begins else "distrust_ended", None, {"peer": peer, "reason": distrust.REASON})
        node = self.effects.nodes.usable(peer)
        if node is not None and not node.quarantine:
            self._tell_distrust(peer)
            if not begins:
                self._usable_again(peer)
        self.models.reconcile()

    def contradiction_expired(self, peer: PeerId) -> None:
        """Offers a PNode that stays distrusted to the sessions, one of which no longer avoids it."""
        node = self.effects.nodes.usable(peer)
        if node is not None and not node.quarantine:
            self._usable_again(peer)

    def _usable_again(self, peer: PeerId) -> None:
        self.sessions.place_if_waiting()
        for owner in self.sessions.oldest_first():
            owner.strategy.invite(peer)

    def _tell_quarantine(self, peer: PeerId, node: Node) -> None:
        if node.quarantine and self.ledger is not None:
            self.effects.send(peer, m.Quarantined(reason=node.quarantine, seconds=self.ledger.left_s(peer)))
        elif self.effects.nodes.distrusted_s(peer):
            self._tell_distrust(peer)

    def _tell_distrust(self, peer: PeerId) -> None:
        left_s = self.effects.nodes.distrusted_s(peer)
        self.effects.send(peer, m.Quarantined(reason=distrust.REASON, seconds=left_s, only_inference=True))

    def _tell_of_rival(self, peer: PeerId, node: Node, rival: m.HomeCopied) -> None:
        """Reports that two processes have the same identity, here and in the logs of both."""
        node.rival = None
        reason = "a process with a copy of this PNode's home folder was refused: start it with its own --home"
        data = {"peer": peer, "refused_host": rival.hostname, "refused_at": ",".join(rival.addresses), "reason": reason}
        self.effects.emit("home_copied", None, data)
        self.effects.send(peer, rival)

    def find_lost(self) -> None:
        """Declares PNodes lost that were silent or disconnected for too long, and forgets those that have long been gone."""
        for peer, node in list(self.effects.nodes.items()):
            if node.gone:
                silent_s = self.effects.now - node.pulse.heard_at
                placed = any(owner.active and peer in owner.hosts() for owner in self.sessions.owners.values())
                if silent_s > self.effects.limits.node_forgotten_s and not placed:
                    self.effects.nodes.forget(peer)
                continue
            if node.pulse.colour(self.effects.now, self.effects.limits) is Colour.RED:
                silent_ms = round(1000 * (self.effects.now - node.pulse.heard_at))
                closed = node.pulse.down_since is not None
                reason = "its link closed and was not opened again" if closed else f"silent for {silent_ms} ms"
                self._lost(peer, reason)
        self.serving.expire()

    def _lost(self, peer: PeerId, reason: str) -> None:
        node = self.effects.nodes[peer]
        if not node.leaving:
            self.effects.nodes.lost(peer)
        node.gone = True
        heard_at = node.pulse.heard_at
        node.reserved, node.servings, node.packed = {}, (), ()
        contributed = any(owner.strategy.computes(peer) for owner in self.sessions.owners.values())
        self.effects.emit("pnode_gone", None, {"peer": peer, "reason": reason, "contributed": contributed})
        for owner in self.sessions.oldest_first():
            owner.node_lost(peer, heard_at, reason)
        self.serving.node_lost(peer)
        self.models.reconcile()
        self.auditors.node_lost(peer)

    # --- messages -------------------------------------------------------------------------------------------

    def heard(self, peer: PeerId, node: Node, message: m.Message) -> None:
        """Updates a PNode's status from any message of it: whether it hangs, is back, or leaves."""
        if isinstance(message, m.Heartbeat):
            node.hung = self._hang_reason(message)
        if node.hung and not node.gone:
            self._lost(peer, node.hung)
        elif node.gone and node.linked and not node.hung:
            # It was silent for too long, although its link stayed open: treat it as if it had connected again.
            self._returned(peer, node)
        if isinstance(message, m.Heartbeat):
            self._heartbeat(peer, node, message)
        elif isinstance(message, m.Leave):
            node.linked = False  # Later messages on this link must not revive the PNode.
            self._lost(peer, f"it left: {message.reason}")

    def _heartbeat(self, peer: PeerId, node: Node, message: m.Heartbeat) -> None:
        if node.rival is not None:
            self._tell_of_rival(peer, node, node.rival)
        # The PNode counts down, but the end follows the wall clock, which may be set.
        self._tell_quarantine(peer, node)
        node.memory_free_bytes, node.budget = message.memory_free_bytes, message.budget
        node.paused, node.exiting = message.paused, message.exiting
        node.home_problem = message.home_problem[: self.effects.limits.address_characters]
        node.disk = message.disk or node.disk
        if message.inventory:
            self.hosting.inventory_reported(peer, node, message.inventory[0])
        if message.restart:
            self._report_restart(peer, node, message.restart[0])
        since = node.unreachable
        node.unreachable = {p: since.get(p, self.effects.now) for p in message.unreachable}
        for missed in filter(None, map(self.effects.nodes.usable, node.unreachable)):
            self._tell_addresses(node, missed)  # It may have missed their change.
        if any(state.open and not state.is_auditor for state in message.servings):
            node.unanswered_at = None
        for other, reason in zip(message.unreachable, message.reasons, strict=False):
            node.obstacles[other] = self.effects.now, reason[: self.effects.limits.address_characters * 4]
        if node.drain_ordered == message.leaving and not message.paused:
            node.drain_ordered = None
        elif node.drain_ordered is not None and self.effects.now >= node.drain_repeat_at:
            self.drain(peer, node.drain_ordered)
        # A pause excuses undelivered data, so a PNode must not claim one and still get work.
        if node.leaving != (leaving := message.leaving or message.paused):
            node.leaving = leaving
            # Programs know this event by its name.
            self.effects.emit("leaving" if node.leaving else "of_use_again", None, {"peer": peer})
            if not node.leaving:
                self._usable_again(peer)
        node.tasks_done = sum(p.tasks_done for p in message.progress)
        node.trains = bool(message.progress)
        node.sessions = frozenset(p.session for p in message.progress if not is_temporary(p.session))
        if message.lines:
            self.effects.nodes.measured(peer, message.lines)
            if self.own.peer in node.links:
                node.latency_s = node.links[self.own.peer].round_trip_s
        states, node.servings, node.packed = _states(node), message.servings, message.packed
        before, node.foreign_bytes = node.foreign_bytes, sum(serving.reserved_bytes for serving in message.servings)
        for progress in message.progress:
            owner = self.sessions.owners.get(progress.session)
            if progress.owner not in ("", self.own.peer) and not (owner is not None and owner.active):
                # Memory of a session that was taken over is not foreign, even before that is known here.
                node.foreign_bytes += progress.reserved_bytes
            if owner is not None:
                owner.reported_by(peer)
            else:
                self.hosting.unknown_session_reported(peer, progress.session)
        if node.foreign_bytes < before:
            self.sessions.place_if_waiting()
        if _states(node) != states:
            self.models.reconcile()

    def _report_restart(self, peer: PeerId, node: Node, restart: m.WorkerRestart) -> None:
        """Emits a worker restart once, although heartbeats repeat it. Rate-limited, so that a PNode cannot flood a session's followers."""
        effects, (reported, next_at) = self.effects, node.restart
        if restart.number > reported and effects.now >= next_at:
            node.restart = restart.number, Instant(effects.now + effects.limits.red_after_s)
            session = restart.session if restart.session in self.sessions.owners else None
            reason = restart.reason[: effects.limits.address_characters]
            effects.emit("worker_restarted", session, {"peer": peer, "reason": reason})

    def _hang_reason(self, heartbeat: m.Heartbeat) -> str:
        """Why a PNode counts as lost despite its heartbeats: its volunteer has paused it, or a task runs far too long. '' = it computes."""
        if heartbeat.stopped:
            return "its owner has paused it, and no other PNode had room for what it hosted"
        limits = self.effects.limits
        for progress in heartbeat.progress:
            most_s = max(limits.task_age_factor * progress.task_usual_s, limits.task_age_floor_s)
            if progress.task_age_s > most_s:
                return f"one of its computations has not ended after {progress.task_age_s:.1f} s"
        return ""

    def drain(self, peer: PeerId, on: bool) -> None:
        """Orders a PNode to drain, or to be available again. The order is repeated until a heartbeat confirms it."""
        node = self.effects.nodes[peer]
        node.drain_ordered = on
        # The PNode answers with a heartbeat at once, which confirms nothing while it is paused.
        node.drain_repeat_at = Instant(self.effects.now + self.effects.limits.heartbeat_interval_s)
        self.effects.send(peer, m.Drain(on=on))

    def move(self, addresses: tuple[str, ...]) -> None:
        """Changes the addresses in this orchestrator's descriptor."""
        self.own = replace(self.own, addresses=addresses)

    def tell_others(self, addresses: tuple[str, ...], standbys: tuple[str, ...]) -> None:
        """Tell the PNodes where the other orchestrators and the standbys are."""
        if (addresses, standbys) != (self.others, self.standbys):
            self.others, self.standbys = addresses, standbys
            for peer, node in self.effects.nodes.items():
                if node.usable:
                    self._tell_orchestrators(peer)

    def _tell_orchestrators(self, peer: PeerId) -> None:
        statement = self.sessions.succession.statement
        self.effects.send(peer, m.Orchestrators(addresses=self.others, continuation=statement, standbys=self.standbys))

    def recall(self, message: m.RecallStates) -> m.Recalling:
        """Asks the PNodes to upload states that the store has lost. States are named by their hashes, so anybody may send them."""
        session = self.sessions.find(message.session).id
        token = self.effects.token(f"objects/{session}/write")
        asked = [peer for peer, node in self.effects.nodes.items() if node.usable]
        for peer in asked:
            self.effects.send(peer, m.RecallStates(session=session, objects=message.objects, token=token))
        return m.Recalling(pnodes=len(asked))

    # --- queries --------------------------------------------------------------------------------------------

    def addresses_of(self, peer: PeerId) -> tuple[str, ...]:
        """The addresses with which a PNode has registered, as checked by the server."""
        node = self.effects.nodes.get(peer)
        return () if node is None else node.descriptor.addresses

    def relays(self) -> tuple[str, ...]:
        """Addresses of the PNodes that relay connections."""
        return tuple(
            next(address for address in node.descriptor.addresses if "/" not in address)
            for node in self.effects.nodes.values()
            if node.usable and node.descriptor.relay and any("/" not in a for a in node.descriptor.addresses)
        )

    def idle(self, peer: PeerId, *, group: bool = False) -> str:
        """Why sessions do not use a PNode (:func:`~dcnr.orchestrator.idleness.why_idle`); '' if the PNode is unknown."""
        node = self.effects.nodes.get(peer)
        if node is None:
            return ""
        if lacks_trusted(self.effects) and node.usable and not group:
            return (
                "not used, because no trusted PNode is connected to check its results. A governor can switch one on, or add one "
                "with `dcnr invite --trusted`"
            )
        reason = why_idle(peer, node, self.sessions.owners.values(), self.models.sizes(), group=group)
        if peer in self.effects.nodes.distrusted and not (reason or group or node.quarantine):
            return "not used to serve models at the moment, because its results differ from those of others"
        if node.operator and not (group or node.servings or node.trains) and (names := self.models.without_auditor()):
            needed = f"needed to audit {names[0]!r}, but unable to: `dcnr status` says what would help"
            return f"{needed}; {reason}" if reason else needed
        return reason

    def idle_code(self, peer: PeerId) -> str:
        """The reason code of :meth:`idle`."""
        node = self.effects.nodes.get(peer)
        if node is None or (lacks_trusted(self.effects) and node.usable):
            return ""
        return "no_torch" if needs_torch(peer, node, self.sessions.owners.values()) else ""

    def info(self, peer: PeerId, node: Node) -> m.NodeInfo:
        hosted = [
            f"{owner.id}/{v}"
            for owner in self.sessions.owners.values()
            if (owner.active and owner.phase is not Phase.WAITING) or owner.phase is Phase.FOLLOWED
            for v, host in owner.state.placement.items()
            if any(
                s.peer == peer and s.incarnation == node.descriptor.incarnation
                for s in (host, owner.state.standbys.get(host.peer, host))
            )
        ]
        colour = Colour.GONE if node.gone else node.pulse.colour(self.effects.now, self.effects.limits)
        route_problem = self.effects.nodes.route_problem(node) if colour is Colour.GREEN else ""
        excluded = self.effects.community is not None and self.effects.community.has_excluded(peer, node.invite)
        upload = self.effects.nodes.upload_speed(peer)
        distrust_s = self.effects.nodes.distrusted_s(peer)
        idle = ""
        if not hosted and not node.gone:
            idle = f"not used, because {node.home_problem}" if node.home_problem else self.idle(peer)
        return m.NodeInfo(
            descriptor=node.descriptor,
            capabilities=node.capabilities,
            colour=(Colour.YELLOW if route_problem else colour).value,
            silent_s=self.effects.now - node.pulse.heard_at,
            memory_free_bytes=node.memory_free_bytes,
            vnodes=tuple(hosted) if not node.gone else (),
            tasks_done=node.tasks_done,
            leaving=node.leaving,
            unreachable=tuple(
                m.CannotReach(peer=other, reason=reason)
                for other, (at, reason) in node.obstacles.items()
                if self.effects.now - at < self.effects.limits.pair_memory_s
            ),
            quarantine=node.quarantine,
            quarantine_s=self.ledger.left_s(peer) if self.ledger is not None else 0.0,
            distrust=distrust.REASON if distrust_s else "",
            distrust_s=distrust_s,
            responses_reported=self.effects.nodes.responses_reported[peer],
            responses_checked=self.effects.nodes.responses_checked[peer],
            responses_wrong=self.effects.nodes.responses_wrong[peer],
            operator=node.operator,
            person="" if excluded else node.person,
            untrusted=excluded or not trusts(self.effects, node),
            excluded=excluded,
            servings=node.servings,
            packed=node.packed,
            budget=node.budget,
            next_turn=self.models.turns.next_on(peer),
            kept_bytes=self.models.kept()[peer],
            contributions=tuple(
                state
                for owner in self.sessions.owners.values()
                if owner.running and (state := owner.strategy.describe(peer)) is not None
            ),
            paused=node.paused and node.linked,
            upload_bytes_per_s=upload.bytes_per_s,
            upload_source=upload.source,
            sent_bytes_per_s=node.sent_bytes_per_s,
            computed_flops=self.effects.nodes.computed.get(peer, 0.0),
            idle=idle,
            disk=node.disk,
            home_problem=node.home_problem,
            route_problem=route_problem,
            trusted_until_unix_s=node.trusted_until_unix_s,
        )

    def find(self, name: str) -> PeerId:
        """Find a connected PNode by id or unique prefix of an id. Raises :class:`UnknownName`."""
        here = [peer for peer, node in self.effects.nodes.items() if node.usable]
        return PeerId(find_id(name, here, "PNode", "dcnr nodes"))


def _states(node: Node) -> list[tuple[str, str]]:
    """Digest and state of each inference replica on a PNode, without the load figures that change all the time."""
    return [(serving.serving, serving.state) for serving in node.servings]


def _is_loopback(address: str) -> bool:
    """Whether the host of ``address`` is a literal loopback address. Names are not looked up."""
    try:
        return ipaddress.ip_address(address.rpartition(":")[0].strip("[]")).is_loopback
    except ValueError:
        return False
