"""The gossip protocol by which the peers of a community find each other and detect failures.

Every peer signs a record of itself and repeats it to every orchestrator until that confirms it. Orchestrators keep a *full view*, which
they synchronize (:mod:`dcnr.community.membership.anti_entropy`). A PNode keeps a *partial view*, and links to a few PNodes of it, the closest by id and
random ones, so the community stays connected without orchestrators. Linked peers probe each other (:mod:`dcnr.community.membership.probing`). A
record that only third parties bring is a reason to ask its peer, no proof that it is alive.

Anybody can sign a record with the address of a third party. So a peer only passes on records whose addresses it has from an orchestrator,
or whose peers are linked with it and are where they say. Orchestrators also pass on those that have registered with their addresses.

A PNode's cost does not depend on the size of the community. An orchestrator's grows with the peers that come, go, or renew their records.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import chain, islice
from typing import Any

from dcnr.base.limits import Limits
from dcnr.community.membership.anti_entropy import RECORDS_MOST, VERSIONS_MOST, AntiEntropy
from dcnr.community.membership.callers import ORCHESTRATOR
from dcnr.community.membership.community import Community
from dcnr.community.membership.contacts import Contact, Contacts
from dcnr.community.membership.discovery import (
    REMEMBERED,
    REMEMBERED_MOST,
    DialTarget,
    PeerSource,
    RememberedPeers,
    remembered_bytes,
)
from dcnr.community.membership.identity import RECORD, PeerRecord, Signer, peer_of, sign
from dcnr.community.membership.lookup import Lookup
from dcnr.community.membership.probing import HELPERS, Probing
from dcnr.community.membership.reachability import leads_to
from dcnr.community.membership.rng import SeededRandom
from dcnr.community.membership.view import PLACE_BITS, RecordChange, View, ViewEntry, place_of
from dcnr.errors import ProtocolError
from dcnr.ids import PeerId
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Effect, Event, Instant, LinkDown, LinkUp, Persist, Received

MESSAGES = (
    m.PeerRecords,
    m.PeerVersions,
    m.CompareViews,
    m.WantRecords,
    m.FindPeers,
    m.Probe,
    m.ProbeAnswer,
)
FIND_RECORDS_MOST = 6
"""Most records in the answer to :class:`~dcnr.protocol.messages.gossip.FindPeers`."""
NEW_ROUNDS = 12
"""Gossip rounds after its start in which a peer asks for other peers every round; later, the interval for seeking missing orchestrators."""
REFRESH_ROUNDS = 150
"""Rounds between a PNode's routine requests for new peers, without which its view would expire."""
RENEWED_S = 20.0
"""Age above which a peer signs a new record of itself when it links to an orchestrator, which may have taken it for dead."""
LOOKUPS_MOST = 16
"""Most concurrent peer lookups: enough for all orchestrators of a charter, and others."""
REMEMBER_ROUNDS = 5
SWEEP_ROUNDS = 30
INVALID_COST = 40.0
"""Rate limit tokens that an invalid message costs its sender; a valid one costs one."""
SURPLUS = "it has links to enough others"
"""Reason with which a PNode closes a surplus link, so that the other end does not suspect a failure."""
_MIN_NEIGHBOURS = 4
"""Number of other PNodes to which a PNode keeps links, so that they notice its failure, and it finds the community when
all orchestrators have gone. A network in which everybody has four random neighbors is practically never partitioned."""
_MAX_MEMBERS = 20_000
"""Most peers in an orchestrator's view of the community. Each needs about 2 KB of memory."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Presence:
    """The identity and saved state with which a process joins the gossip."""

    record: m.Signed
    """The first signed peer record of the process."""
    signer: Signer
    remembered: bytes | None
    """Content of the home's ``peers.json``: the peers that this process knew before its restart, to dial them; ``None`` = no such file."""


class Gossip:
    """The gossip part of a PNode's or orchestrator's state machine, which calls :meth:`handle` and then :meth:`time_passed` for each event.

    ``sources`` are asked for peers in addition to the home. ``registered`` gives the addresses with which a PNode has registered here.
    ``in_use`` says whether a link must stay open for other traffic. ``emit`` logs an event; effects are appended to ``out``.
    """

    def __init__(
        self,
        *,
        presence: Presence,
        community: Community,
        sources: Sequence[PeerSource],
        registered: Callable[[PeerId], Collection[str]],
        in_use: Callable[[PeerId], bool],
        emit: Callable[[str, Mapping[str, Any]], None],
        limits: Limits,
        seed: int,
        out: list[Effect],
    ) -> None:
        record = community.record(presence.record)
        self.me = record.peer
        self.orchestrates = record.role == ORCHESTRATOR
        self.view = view = View(
            me=self.me,
            community=community,
            most=_MAX_MEMBERS if self.orchestrates else limits.view_peers,
            limits=limits,
        )
        self._record = record
        self._signer = presence.signer
        self._signed = presence.record
        self._signed_at = Instant(0.0)
        self._community = community
        self._changes = -1
        """The community's change counter when the gossip last applied its charter and exclusions; a difference triggers that again."""
        self._keys: frozenset[str] = frozenset()
        self._orchestrators: dict[PeerId, ViewEntry] = {}
        """The known orchestrators that the charter names. They are dialed forever, even if they seem to be dead."""
        self._sources = (RememberedPeers(presence.remembered), *sources)
        self._registered = registered
        self._in_use = in_use
        self._emit = emit
        self._limits = limits
        self._rng = rng = SeededRandom(seed)
        self._out = out
        self._contacts = contacts = Contacts(orchestrates=self.orchestrates, limits=limits, rng=rng, emit=emit, out=out)
        self._probing = probing = Probing(
            orchestrates=self.orchestrates,
            view=view,
            contacts=contacts,
            is_confirmed=self._is_confirmed,
            limits=limits,
            rng=rng,
        )
        self._anti_entropy: AntiEntropy | None = None
        if self.orchestrates:
            self._anti_entropy = AntiEntropy(
                record=record, view=view, contacts=contacts, probing=probing, limits=limits, rng=rng
            )
        self._lookups: dict[PeerId, Lookup] = {}
        self._rival = ""
        """Nonce of the other process with our key that was last reported."""
        self._remembered: tuple[DialTarget, ...] = ()
        self._remembered_at = 0, 0
        """Change counter of the membership table, and number of links, when ``peers.json`` was last checked. If equal, it is current."""
        self._round_at: Instant | None = None
        self._rounds = 0

    def living(self) -> list[PeerRecord]:
        """The peers that count as alive, without this one: all of them at an orchestrator, a few at a PNode."""
        return [known.record for known in self.view if not known.gone]

    # --- the machine's interface ----------------------------------------------------------------------------

    def handle(self, now: Instant, event: Event) -> bool:
        """Observe an event of the state machine. Returns whether it was for the gossip alone."""
        match event:
            case LinkUp():
                self._up(now, event)
            case LinkDown():
                self._down(now, event)
            case Received(peer=peer, message=message):
                contact = self._heard(now, peer)
                if contact is not None:
                    if isinstance(message, MESSAGES):
                        self._received(now, peer, contact, message)
                    self._request_refutation(peer, contact)
                return isinstance(message, MESSAGES)
        return False

    def deadline(self) -> Instant | None:
        return self._round_at

    def time_passed(self, now: Instant) -> None:
        """Run a gossip round if one is due. The first call starts the rounds."""
        interval_s = self._limits.gossip_interval_s
        if self._round_at is None:
            self._signed_at = self._round_at = now
        if now < self._round_at:
            return
        if now - self._round_at > interval_s:
            self._probing.paused()
        self._apply_community_changes(now)
        self._round_at = Instant(now + interval_s)
        self._rounds += 1
        self._resend_record(now)
        self._keep_links(now)
        self._ask_for_peers()
        self._search(now)
        if self._anti_entropy is not None:
            self._anti_entropy.run_round()
        self._probing.run_round(now)
        if self._rounds % SWEEP_ROUNDS == 0:
            self._sweep(now)
        if self._rounds % REMEMBER_ROUNDS == 0:
            self._remember()

    def move(self, now: Instant, addresses: tuple[str, ...]) -> None:
        """Announce new addresses of this peer."""
        if addresses != self._record.addresses:
            self._record = replace(self._record, addresses=addresses)
            self._announce(now)

    def seek(self, peer: PeerId) -> None:
        """Find a peer whose addresses are unknown or wrong, and open a link to it."""
        if peer not in self._lookups and peer not in self._contacts and len(self._lookups) < LOOKUPS_MOST:
            known = self.view.closest(place_of(peer), FIND_RECORDS_MOST, lambda k: not k.gone and k.record.peer != peer)
            self._lookups[peer] = Lookup(peer, known)

    # --- links ----------------------------------------------------------------------------------------------

    def _up(self, now: Instant, event: LinkUp) -> None:
        peer = event.peer
        self._apply_community_changes(now)
        contact = self._contacts.up(now, event, self._orchestrators.get(peer) or self.view.get(peer))
        if contact is None:
            return
        if contact.orchestrates and now - self._signed_at > RENEWED_S:
            self._renew(now)  # It may have taken this peer for dead, and only a newer record refutes that.
        if contact.orchestrates or not self.orchestrates:
            self._send_record(now, peer, contact)
        if contact.orchestrates and (contact.known is None or contact.known.record.incarnation != event.incarnation):
            # An orchestrator has many PNodes, so it only sends its record to those that ask for it.
            self._contacts.send(peer, m.WantRecords(peers=(peer,)))
        if contact.orchestrates and self._misses_orchestrators():
            self._contacts.send(peer, m.FindPeers(target=""))
        self._probing.linked(peer)
        for lookup in self._lookups.values():
            self._contacts.send(peer, m.FindPeers(target=lookup.target))

    def _down(self, now: Instant, event: LinkDown) -> None:
        """Handle a link that has closed, or could not be opened."""
        contact, known = self._contacts.lose(event.peer), self.view.get(event.peer)
        if contact is not None:
            known = known or contact.known
            if known is not None and event.reason_code != "surplus_link":
                self._probing.suspect(now, known)
        elif known is not None and not self.orchestrates and self._contacts.attempts(event.peer) > 1:
            self.view.mark_dead(now, known)

    def _keep_links(self, now: Instant) -> None:
        """Keep links to the orchestrators and, as a PNode, to some neighbours."""
        contacts = self._contacts
        linked = len(contacts.orchestrators)
        for peer, known in self._orchestrators.items():
            if peer not in contacts and linked < self._limits.orchestrators_known:
                linked += contacts.dial(now, _candidate(known))
        if not contacts or (linked == 0 and len(self._keys) > self.orchestrates):
            for source in self._sources:
                tried = 0
                for candidate in source.candidates():
                    useful = candidate.peer != self.me and (candidate.role == ORCHESTRATOR or not contacts)
                    if useful and tried < HELPERS:
                        tried += contacts.dial(now, candidate)
        neighbours = len(contacts) - len(contacts.orchestrators) - self._probing.silent()
        if not self.orchestrates and contacts and neighbours < _MIN_NEIGHBOURS:
            # Every second one is close to this peer, which makes searches end where they should.
            target = place_of(self.me) if neighbours % 2 else self._rng.word() << 64 | self._rng.word()
            for known in self.view.closest(target, 1, lambda k: self._is_free(now, k)):
                contacts.dial(now, _candidate(known))

    def _is_free(self, now: Instant, known: ViewEntry) -> bool:
        """Whether a known PNode may be dialed as a gossip neighbor now. Unverified addresses only count while no orchestrator is linked."""
        record = known.record
        usable = not known.gone and record.role != ORCHESTRATOR and bool(record.addresses)
        trusted = self._is_confirmed(known) or not self._contacts.orchestrators
        return usable and trusted and self._contacts.may_dial(now, record.peer)

    def _close_surplus(self, now: Instant) -> None:
        """Close links that others have opened to this PNode, if it has twice as many as it needs."""
        neighbours = self._contacts.pnodes()
        old_s = SWEEP_ROUNDS * self._limits.gossip_interval_s
        idle = [p for p in neighbours if now - self._contacts[p].since > old_s and not self._in_use(p)]
        for peer in self._rng.sample(idle, max(0, len(neighbours) - 2 * _MIN_NEIGHBOURS)):
            self._contacts.close(peer, SURPLUS, reason_code="surplus_link")

    # --- messages -------------------------------------------------------------------------------------------

    def _heard(self, now: Instant, peer: PeerId) -> Contact | None:
        """Record that a peer is alive, which any of its messages proves."""
        contact = self._contacts.get(peer)
        if contact is not None:
            contact.heard_at = now
            contact.unanswered = 0
            self._probing.suspicions.pop(peer, None)
        return contact

    def _request_refutation(self, peer: PeerId, contact: Contact) -> None:
        """On an orchestrator: if a message came from a peer that still counts as dead, ask it for a newer record, which revives it."""
        known = self.view.get(peer) if self.orchestrates and contact.refuted < self._rounds else None
        if known is not None and known.gone:
            self._confirm(peer, contact, known)

    def _received(self, now: Instant, peer: PeerId, contact: Contact, message: m.Message) -> None:
        if not self._contacts.affords(now, peer):
            return
        try:
            match message:
                case m.Probe():
                    self._probed(now, peer, message)
                case m.ProbeAnswer(peer=other):
                    if contact.orchestrates:
                        self._probing.suspicions.pop(other, None)
                case m.PeerRecords():
                    self._records(now, peer, contact, message)
                case m.PeerVersions():
                    if contact.orchestrates:
                        self._versions(now, peer, contact, message)
                case m.FindPeers(target=target):
                    self._find(now, peer, target)
                case m.WantRecords(peers=peers):
                    self._send_wanted(now, peer, peers)
                case m.CompareViews():
                    if self._anti_entropy is not None and contact.orchestrates:
                        self._anti_entropy.answer(peer, message)
        except ProtocolError:
            self._contacts.affords(now, peer, INVALID_COST)

    def _probed(self, now: Instant, peer: PeerId, probe: m.Probe) -> None:
        if probe.peer not in ("", self.me):
            newer = self._probing.asked(now, peer, probe)
            if newer is not None:
                self._share(now, peer, [newer])
            return
        doubted = probe.boot, probe.sequence
        if not probe.sequence or doubted > self._record.age_order:
            self._contacts.send(peer, m.ProbeAnswer())
            return
        if doubted == self._record.age_order:
            self._renew(now)
        self._send_own(now, peer)

    # --- records of others ----------------------------------------------------------------------------------

    def _records(self, now: Instant, peer: PeerId, contact: Contact, message: m.PeerRecords) -> None:
        entries: list[ViewEntry] = []
        for aged in message.records[:RECORDS_MOST]:
            if not self._contacts.affords(now, peer):
                return
            known = self.view.read(now, aged)
            entries.append(known)
            if known.record.peer == self.me:
                self._read_own(known.record)
            elif self._is_valid(now, known) and known.record.peer not in self._community.blocked:
                self._learn(now, peer, contact, known)
        if message.pass_on and entries and entries[0].record.peer == peer:
            for other in self._contacts.orchestrators:
                self._share(now, other, entries[:1])
        for lookup in self._lookups.values():
            if lookup.target == message.target:
                lookup.answered(peer, entries)

    def _learn(self, now: Instant, peer: PeerId, contact: Contact, known: ViewEntry) -> None:
        """Merge a record into the view. ``peer`` has sent it, as its own or as that of another peer."""
        who, order = known.record.peer, known.record.age_order
        own, old = who == peer, self.view.get(who)
        if own:
            known.confirmed = all(leads_to(address, contact.host) for address in known.record.addresses)
        else:
            known.confirmed = contact.orchestrates and not self.orchestrates
        proven = own or self._probing.is_refuted(known)
        if self.orchestrates and not (proven or contact.orchestrates) and (old is None or old.gone):
            if old is None or order > old.record.age_order:
                self._probing.claims.claim(now, known, peer)
            return
        change = self.view.put(known, direct=proven)
        current = self.view.get(who) or known
        if own:
            contact.known = current
            if self.orchestrates:
                self._confirm(peer, contact, current)
            else:
                current.gone_at = None
        if self._anti_entropy is not None:
            self._anti_entropy.learned(who, peer)
        for other in self._probing.learned(known, proven=proven):
            self._share(now, other, [known])
        if change is RecordChange.RIVAL:
            self._tell_of_rival(now, peer, current, known)
        if self._is_chartered(current):
            self._orchestrators[who] = current
            if change is RecordChange.CHANGED:
                self._pass_on(now, peer, current)

    def _confirm(self, peer: PeerId, contact: Contact, known: ViewEntry) -> None:
        """Acknowledge the known version of a peer's record. If it counts as dead, it sends a newer one, for the other orchestrators too."""
        if known.gone and contact.refuted == self._rounds:
            return
        contact.refuted = self._rounds if known.gone else 0
        self._contacts.send(peer, m.PeerVersions(versions=(known.version(),)))

    def _pass_on(self, now: Instant, source: PeerId, known: ViewEntry) -> None:
        """Flood the record of a new or moved orchestrator from link to link at once, because everybody must know it."""
        others = [peer for peer in self._contacts.pnodes() if peer not in (source, known.record.peer)]
        for peer in self._rng.sample(others, HELPERS) if self.orchestrates else others:
            self._share(now, peer, [known])

    def _tell_of_rival(self, now: Instant, peer: PeerId, current: ViewEntry, rival: ViewEntry) -> None:
        """Notify two processes that have the same key, over their links or through the orchestrator that knows the other one."""
        nonce = rival.record.incarnation.nonce
        if current.rival != nonce:
            current.rival = nonce
            self._share(now, current.record.peer, [rival])
            self._share(now, peer, [current])

    def _share(self, now: Instant, peer: PeerId, known: Sequence[ViewEntry], target: str = "") -> None:
        contact = self._contacts.get(peer)
        if contact is None:
            return
        trusted = [k for k in known if contact.orchestrates or k.record.peer == peer or self._is_confirmed(k)]
        records = tuple(k.aged(now) for k in trusted if self._is_valid(now, k))
        if records or target:
            self._contacts.send(peer, m.PeerRecords(records=records, target=target))

    def _is_confirmed(self, known: ViewEntry) -> bool:
        """Whether a peer's addresses are verified as its own, so that gossip may pass them on without pointing at a third party."""
        record = known.record
        return (
            known.confirmed or self._is_chartered(known) or set(record.addresses) <= set(self._registered(record.peer))
        )

    def _is_valid(self, now: Instant, known: ViewEntry) -> bool:
        """Whether a peer record has not expired, so that gossip may accept and forward it. Those of chartered orchestrators never do."""
        return now - known.born <= self._limits.record_lifetime_s or self._is_chartered(known)

    def _find(self, now: Instant, peer: PeerId, target: str) -> None:
        if target == "":
            self._share(now, peer, [k for p, k in self._orchestrators.items() if p != peer and not k.gone])
            return

        def fit(known: ViewEntry) -> bool:
            return not known.gone and known.record.peer != peer and self._is_confirmed(known)

        self._share(now, peer, self.view.closest(place_of(target), FIND_RECORDS_MOST, fit), target)

    def _send_wanted(self, now: Instant, peer: PeerId, peers: tuple[PeerId, ...]) -> None:
        if peers == (self.me,):
            self._send_own(now, peer)
            return
        known = [self.view.get(who) or self._orchestrators.get(who) for who in peers[:RECORDS_MOST]]
        self._share(now, peer, [k for k in known if k is not None and not k.gone])

    def _versions(self, now: Instant, peer: PeerId, contact: Contact, message: m.PeerVersions) -> None:
        """Handle an orchestrator's list of the record versions that it has."""
        for version in message.versions[:VERSIONS_MOST]:
            if version.peer == self.me:
                self._own_version(now, peer, contact, version)
            elif version.gone and not self.orchestrates:
                known = self.view.get(version.peer)
                if known is not None and known.record.age_order <= (version.boot, version.sequence):
                    self.view.mark_dead(now, known)
                self._probing.suspicions.pop(version.peer, None)
        if self._anti_entropy is not None:
            self._anti_entropy.compare(now, peer, message)

    # --- orchestrators --------------------------------------------------------------------------------------

    def _apply_community_changes(self, now: Instant) -> None:
        """Apply changes of the community: the charter may name other orchestrators, and peers may have been excluded."""
        community = self._community
        if community.changes == self._changes:
            return
        self._changes, self._keys = community.changes, community.orchestrators.union(community.standbys.values())
        self._orchestrators = {p: k for p, k in self._orchestrators.items() if self._is_chartered(k)}
        for peer in sorted(community.blocked & self._contacts.keys()):
            self._contacts.close(peer, "it was excluded from the community")
        for known in list(self.view):
            if known.record.peer in community.blocked:
                self.view.mark_dead(now, known)
            elif self._is_chartered(known):
                self._orchestrators[known.record.peer] = known
        for peer, contact in list(self._contacts.orchestrators.items()):
            if contact.known is not None and not self._is_chartered(contact.known):
                self._contacts.close(peer, "the charter does not name it any more")

    def _is_chartered(self, known: ViewEntry) -> bool:
        record = known.record
        named = record.role == ORCHESTRATOR and known.signed.key.hex() in self._keys
        return named and record.peer not in self._community.blocked

    def _misses_orchestrators(self) -> bool:
        return len(self._orchestrators) + self.orchestrates < len(self._keys)

    # --- other peers ----------------------------------------------------------------------------------------

    def _ask_for_peers(self) -> None:
        contacts, new = self._contacts, self._rounds <= NEW_ROUNDS
        if not contacts:
            return
        if (new or self._rounds % NEW_ROUNDS == 0) and (self._misses_orchestrators() or not contacts.orchestrators):
            contacts.send(self._rng.sample(list(contacts), 1)[0], m.FindPeers(target=""))
            if not new:
                # They may have moved while this peer was away.
                for key in sorted(self._keys):
                    self.seek(peer_of(bytes.fromhex(key)))
        if self.orchestrates:
            return
        if new or self._rounds % REFRESH_ROUNDS == 0:
            # One distance after the other, so that searches for any id can begin here. Neighbours know the close ones, but perhaps nobody
            # far away.
            distance = NEW_ROUNDS - self._rounds if new else self._rounds // REFRESH_ROUNDS % NEW_ROUNDS
            target = f"{place_of(self.me) ^ 1 << (PLACE_BITS - 1 - distance):0{PLACE_BITS // 4}x}"
            asked = list(contacts.orchestrators) if new and distance < HELPERS else contacts.pnodes()
            contacts.send(self._rng.sample(asked or list(contacts), 1)[0], m.FindPeers(target=target))

    def _search(self, now: Instant) -> None:
        for peer, lookup in list(self._lookups.items()):
            found = lookup.found
            to_ask = [] if found else lookup.to_ask(self._rounds)
            for known in to_ask:
                if known.record.peer in self._contacts:
                    self._contacts.send(known.record.peer, m.FindPeers(target=peer))
                else:
                    self._contacts.dial(now, _candidate(known))
            if found:
                self._contacts.dial(now, _candidate(found))
            if not to_ask:
                del self._lookups[peer]

    # --- our own record -------------------------------------------------------------------------------------

    def _renew(self, now: Instant, above: int = 0) -> None:
        self._record = replace(self._record, sequence=max(self._record.sequence, above) + 1)
        self._signed = sign(self._signer, RECORD, self._record.to_bytes())
        self._signed_at = now

    def _announce(self, now: Instant) -> None:
        """Sign a new record of this peer and send it to the linked peers."""
        self._renew(now)
        for peer, contact in self._contacts.items():
            if contact.orchestrates or not self.orchestrates:
                self._send_record(now, peer, contact)

    def _send_record(self, now: Instant, peer: PeerId, contact: Contact) -> None:
        """Send this process's signed peer record to a linked peer. To an orchestrator, it is resent until that acknowledges it."""
        if contact.orchestrates:
            contact.to_confirm = self._record.sequence
            contact.resends = contact.resend_in = 0
        self._send_own(now, peer)

    def _send_own(self, now: Instant, peer: PeerId, *, pass_on: bool = False) -> None:
        own = m.AgedRecord(record=self._signed, age_s=int(now - self._signed_at) + 1)
        self._contacts.send(peer, m.PeerRecords(records=(own,), pass_on=pass_on))

    def _resend_record(self, now: Instant) -> None:
        for peer, contact in self._contacts.orchestrators.items():
            if contact.to_confirm:
                contact.resend_in -= 1
                if contact.resend_in < 0:
                    contact.resends += 1
                    contact.resend_in = 2 ** min(contact.resends, 5) // 4
                    self._send_own(now, peer)
        isolated = not self._contacts.orchestrators and not self.orchestrates
        if isolated and self._contacts and self._rounds % HELPERS == 0:
            self._send_own(now, self._rng.sample(list(self._contacts), 1)[0], pass_on=True)

    def _own_version(self, now: Instant, peer: PeerId, contact: Contact, version: m.PeerVersion) -> None:
        """Handle an orchestrator's version of our own record: a confirmation, a death to refute, or another process with our key."""
        here = self._record.incarnation
        if version.gone and version.boot == here.boot:
            if version.sequence >= self._record.sequence:
                self._renew(now, above=version.sequence)
            self._send_record(now, peer, contact)
        elif version.boot == here.boot and here.nonce.startswith(version.nonce):
            if version.sequence >= contact.to_confirm:
                contact.to_confirm = 0
        elif version.boot >= here.boot:
            self._contacts.send(peer, m.WantRecords(peers=(self.me,)))  # Who else has our key?

    def _read_own(self, record: PeerRecord) -> None:
        """Report a copied home if a record with our id is from another process, which must have our key."""
        here, there = self._record.incarnation, record.incarnation
        if there.boot < here.boot or there == here or there.nonce == self._rival:
            return
        self._rival = there.nonce
        data = {
            "host": "",
            "address": ",".join(record.addresses),
            "reason": "another process runs with a copy of this home folder: start it with its own --home",
        }
        self._emit("home_copied", data)

    # --- from time to time ----------------------------------------------------------------------------------

    def _sweep(self, now: Instant) -> None:
        if now - self._signed_at > self._limits.record_renewal_s:
            self._announce(now)
        self.view.sweep(now, lambda peer: peer in self._contacts)
        self._contacts.sweep(now)
        self._probing.sweep()
        if self._anti_entropy is not None:
            self._anti_entropy.refresh(now)
        else:
            self._close_surplus(now)

    def _remember(self) -> None:
        """Persist the peers through which this one can find its community again."""
        state = self.view.changes, len(self._contacts)
        if state == self._remembered_at:
            return
        self._remembered_at = state
        linked = (c.known for c in self._contacts.values() if c.known is not None and not c.orchestrates)
        known = {k.record.peer: k for k in chain(self._orchestrators.values(), islice(linked, REMEMBERED_MOST))}
        if len(known) < REMEMBERED_MOST:
            others = self.view.closest(place_of(self.me), REMEMBERED_MOST, lambda k: not k.gone)
            known |= {k.record.peer: k for k in others}
        candidates = tuple(_candidate(k) for k in islice(known.values(), REMEMBERED_MOST) if k.record.addresses)
        if candidates and candidates != self._remembered:
            self._remembered = candidates
            self._out.append(Persist(key=REMEMBERED, data=remembered_bytes(candidates)))


def _candidate(known: ViewEntry) -> DialTarget:
    return DialTarget(peer=known.record.peer, role=known.record.role, addresses=known.record.addresses)
