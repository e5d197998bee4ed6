"""Failure detection by direct and indirect probes, as in SWIM (Das, Gupta and Motivala, 2002).

In every round, a peer probes one that it is linked with. If it does not answer three times, or its link closes, others are asked to reach
it: a PNode asks orchestrators, which thus hear of the suspicion, and an orchestrator asks other peers. A link proves that its peer is
alive. Everywhere else only a record that is newer than the suspicion does, so nobody can make others look alive.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from itertools import islice

from dcnr.base.limits import Limits
from dcnr.community.membership.callers import ORCHESTRATOR
from dcnr.community.membership.contacts import Contacts
from dcnr.community.membership.discovery import DialTarget
from dcnr.community.membership.rng import SeededRandom
from dcnr.community.membership.suspicion import Health, Suspicion, Suspicions
from dcnr.community.membership.view import View, ViewEntry, place_of
from dcnr.ids import PeerId
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Instant

PATIENCE = 3
"""Unanswered probes in a row after which a peer is suspected."""
HELPERS = 3
"""Number of peers that are asked at a time for an indirect probe."""
PROBES_MOST = 32
"""Budget of probes for suspected peers per round, plus one per 50 peers: 3 KB/s. If half are unreachable, declaring them dead is slower."""
NEWS_S = 30.0
"""Largest age of a record that answers an indirect probe: an older one predates the suspicion."""
ASKED_MOST = 50
"""Most indirect probes that a peer runs for others at a time."""


@dataclass(eq=False, repr=False, kw_only=True)
class Probing:
    """The SWIM failure detector of one peer. ``is_confirmed`` says whether a peer's addresses may be passed on to others."""

    orchestrates: bool
    view: View
    contacts: Contacts
    is_confirmed: Callable[[ViewEntry], bool]
    limits: Limits
    rng: SeededRandom

    def __post_init__(self) -> None:
        self.suspicions = Suspicions()
        self.claims = Suspicions()
        """Unknown or dead peers whose records third parties have brought. They are probed, and only count as alive once they answer."""
        self.health = Health()
        self._probed: dict[PeerId, Instant] = {}
        """Linked peers that have not answered the failure detector's last probe yet, each with the time at which it was sent."""
        self._rotation: list[PeerId] = []
        """The peers that are probed next, from the end of the list."""
        self._indirect_probes: dict[PeerId, tuple[tuple[int, int], dict[PeerId, None]]] = {}
        """Per suspected peer that this PNode probes for others: its doubted record's (boot, sequence), and who awaits a newer one."""
        self._pause_rounds = 0

    def silent(self) -> int:
        """Returns the number of linked peers that are suspected to be dead."""
        return sum(peer in self.contacts for peer in self.suspicions)

    # --- what happens ---------------------------------------------------------------------------------------

    def linked(self, peer: PeerId) -> None:
        """Clear the suspicion of a peer that has just been linked, and probe it if others have asked for that."""
        self.suspicions.pop(peer, None)
        if peer in self._indirect_probes:
            (boot, sequence), _ = self._indirect_probes[peer]
            self.contacts.send(peer, m.Probe(boot=boot, sequence=sequence))

    def suspect(self, now: Instant, known: ViewEntry, accuser: PeerId | None = None) -> None:
        """Start or strengthen the suspicion that a peer is dead. ``accuser``: who suspects it, if not this peer itself."""
        if not self.orchestrates and known.record.role == ORCHESTRATOR:
            return  # Orchestrators look after each other.
        if self.suspicions.suspect(now, known, accuser or PeerId("")) and known.record.peer in self.contacts:
            self.contacts.send(known.record.peer, m.Probe())

    def paused(self) -> None:
        """Discard the open probes after a pause of this process, because their answers may still wait to be read."""
        self._probed.clear()
        self.health.worse()

    def learned(self, known: ViewEntry, *, proven: bool) -> list[PeerId]:
        """Clear the suspicion of a peer if its new record has ``proven`` it alive. Returns the peers that had asked us to probe it."""
        peer, order = known.record.peer, known.record.age_order
        suspicion = self.suspicions.get(peer) or self.claims.get(peer)
        if proven:
            self.suspicions.pop(peer, None)
            self.claims.pop(peer, None)
        elif suspicion is not None and order > suspicion.known.record.age_order:
            suspicion.known = known
        if peer in self._indirect_probes and order > self._indirect_probes[peer][0]:
            return list(self._indirect_probes.pop(peer)[1])
        return []

    def is_refuted(self, known: ViewEntry) -> bool:
        """Whether a record shows that a suspected peer is alive."""
        suspicion = self.suspicions.get(known.record.peer) or self.claims.get(known.record.peer)
        return suspicion is not None and suspicion.is_refuted(known)

    def asked(self, now: Instant, peer: PeerId, probe: m.Probe) -> ViewEntry | None:
        """Handle a request for an indirect probe. Returns a newer record of the suspect, if there is one."""
        place_of(probe.peer)
        contacts, doubted = self.contacts, (probe.boot, probe.sequence)
        known, linked = self.view.get(probe.peer), contacts.get(probe.peer)
        if linked is not None and now - linked.heard_at <= self.limits.gossip_interval_s and self.orchestrates:
            contacts.send(peer, m.ProbeAnswer(peer=probe.peer))
        elif known is not None and not known.gone and known.record.age_order > doubted and now - known.born < NEWS_S:
            return known
        elif self.orchestrates:
            if known is not None and known.gone:
                contacts.send(peer, m.PeerVersions(versions=(known.version(),)))
            elif known is not None:
                self.suspect(now, known, peer)
        elif len(self._indirect_probes) < ASKED_MOST:
            # The answer is passed on when it comes.
            self._indirect_probes.setdefault(probe.peer, (doubted, {}))[1][peer] = None
            if linked is not None:
                contacts.send(probe.peer, m.Probe(boot=probe.boot, sequence=probe.sequence))
                return None
            # As long as there are orchestrators, nobody else can make this peer dial an address.
            trusted = known is not None and (self.is_confirmed(known) or not contacts.orchestrators)
            addresses = known.record.addresses if known is not None and trusted else ()
            if peer in contacts.orchestrators:
                addresses = probe.addresses
            contacts.dial(now, DialTarget(peer=probe.peer, role="pnode", addresses=addresses))
        return None

    # --- rounds ---------------------------------------------------------------------------------------------

    def run_round(self, now: Instant) -> None:
        """Run one probe round. The slower this process seems to be, the more rounds it skips, which gives others more time."""
        if self._pause_rounds:
            self._pause_rounds -= 1
            return
        self._count_answers(now)
        self._examine(now)
        self._probe_next(now)
        self._pause_rounds = self.health.score

    def sweep(self) -> None:
        self._indirect_probes.clear()

    def _count_answers(self, now: Instant) -> None:
        for peer, asked_at in list(self._probed.items()):
            contact = self.contacts.get(peer)
            if contact is None:
                del self._probed[peer]
                continue
            if contact.heard_at >= asked_at:
                del self._probed[peer]
                self.health.better()
                continue
            self.health.worse()
            contact.unanswered += 1
            if contact.unanswered < PATIENCE or contact.known is None:
                self._probed[peer] = now
                self.contacts.send(peer, m.Probe())
            else:
                del self._probed[peer]
                self.suspect(now, contact.known)

    def _examine(self, now: Instant) -> None:
        """Ask other peers to probe those that are suspected, and mark as dead those that have stayed silent for enough rounds."""
        if not self.suspicions and not self.claims:
            return
        contacts = self.contacts
        healthy = [peer for peer, contact in contacts.items() if not contact.unanswered]
        most = PROBES_MOST + len(self.view) // 50
        helping = min(max(most // max(len(self.suspicions), 1), 1), HELPERS)
        orchestrators = [peer for peer in healthy if peer in contacts.orchestrators]
        if orchestrators and not self.orchestrates:
            healthy, helping = orchestrators, 1
        for peer in list(islice(self.suspicions, most // helping)):
            suspicion = self.suspicions.pop(peer)
            if not suspicion.proven:
                self.suspicions[peer] = suspicion  # It is examined again after the others.
                self._ask(suspicion, self.rng.sample(healthy, helping))
                continue
            known = self.view.get(peer)
            if known is not None and known.record.age_order <= suspicion.known.record.age_order:
                self.view.mark_dead(now, known)
        for peer, claim in list(self.claims.items()):
            if claim.proven:
                del self.claims[peer]
            else:
                self._ask(claim, sorted(claim.accusers & contacts.keys()) + self.rng.sample(healthy, 1))

    def _ask(self, suspicion: Suspicion, helpers: list[PeerId]) -> None:
        """Probe a suspect directly and through ``helpers``. Without a helper nothing counts: an isolated peer cannot tell who is gone."""
        record = suspicion.known.record
        others = [helper for helper in helpers if helper != record.peer]
        if not others:
            return
        suspicion.asked += 1
        if record.peer in self.contacts:
            self.contacts.send(record.peer, m.Probe())
            if suspicion.asked == 1:
                return
        boot, sequence = record.age_order
        # Without addresses, only its neighbours can answer.
        addresses = record.addresses if self.is_confirmed(suspicion.known) else ()
        probe = m.Probe(peer=record.peer, boot=boot, sequence=sequence, addresses=addresses)
        for helper in others:
            self.contacts.send(helper, probe)

    def _probe_next(self, now: Instant) -> None:
        """Probe one linked peer, in turn. PNodes leave the orchestrators, which have many links, to each other."""
        contacts = self.contacts
        if not self._rotation:
            self._rotation = self.rng.sample_all(list(contacts) if self.orchestrates else contacts.pnodes())
        while self._rotation:
            peer = self._rotation.pop()
            if peer in contacts and peer not in self._probed and peer not in self.suspicions:
                self._probed[peer] = now
                contacts.send(peer, m.Probe())
                return
