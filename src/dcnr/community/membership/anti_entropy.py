"""Anti-entropy between orchestrators, which keeps their views of the community equal. Each numbers the changes of its view. In every round
it asks another one for the changes since the last answer, and fetches the records that it misses."""

from __future__ import annotations

from dcnr.base.limits import Limits
from dcnr.community.membership.contacts import Contacts
from dcnr.community.membership.identity import PeerRecord
from dcnr.community.membership.probing import Probing
from dcnr.community.membership.rng import SeededRandom
from dcnr.community.membership.view import View, ViewEntry
from dcnr.ids import PeerId
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Instant

RECORDS_MOST = 50
"""Most peer records in one message."""
VERSIONS_MOST = 500
WAIT_ROUNDS = 5
"""Rounds before a missing record is fetched from another orchestrator: most peers send theirs to every orchestrator themselves."""


class AntiEntropy:
    """One orchestrator's side of the anti-entropy protocol. ``record``: its own peer record."""

    def __init__(
        self, *, record: PeerRecord, view: View, contacts: Contacts, probing: Probing, limits: Limits, rng: SeededRandom
    ) -> None:
        self._me = record.peer
        self._name = record.incarnation.nonce
        """Id of this orchestrator's membership table. It changes at a restart, which tells others that its change numbers begin anew."""
        self._view = view
        self._contacts = contacts
        self._probing = probing
        self._limits = limits
        self._rng = rng
        self._rounds = 0
        self._seen: dict[PeerId, tuple[str, int]] = {}
        """Sync cursor per other orchestrator: the id of its membership table, and the number of its last change that was seen here."""
        self._missing: dict[PeerId, tuple[PeerId, int]] = {}
        """Per peer whose newest record this orchestrator lacks: the orchestrator to fetch it from, and the gossip round in which to."""

    def run_round(self) -> None:
        self._rounds += 1
        others = self._contacts.orchestrators
        if others:
            peer = list(others)[self._rounds % len(others)]
            view, after = self._seen.get(peer, ("", 0))
            self._contacts.send(peer, m.CompareViews(view=view, after=after))
        self._fetch()

    def answer(self, peer: PeerId, message: m.CompareViews) -> None:
        after = message.after if message.view == self._name else 0
        changed = self._view.changed_after(after, VERSIONS_MOST)
        if changed:
            versions = tuple(known.version() for known in changed)
            until = changed[-1].change
            self._contacts.send(peer, m.PeerVersions(versions=versions, view=self._name, after=after, until=until))

    def compare(self, now: Instant, peer: PeerId, message: m.PeerVersions) -> None:
        """Compare the record versions of another orchestrator with this view, and note which records to fetch."""
        view, seen = self._seen.get(peer, ("", 0))
        if message.view and message.after > (seen if message.view == view else 0):
            return  # An answer in between was lost.
        for version in message.versions[:VERSIONS_MOST]:
            if version.peer != self._me:
                self._compare(now, peer, version)
        if message.view:
            self._seen[peer] = message.view, message.until

    def _compare(self, now: Instant, peer: PeerId, version: m.PeerVersion) -> None:
        who, order = version.peer, (version.boot, version.sequence)
        known = self._view.get(who)
        if version.gone:
            if known is None or known.gone or order < known.record.age_order:
                return
            if who in self._contacts:
                # It is alive. Its next record will convince the other orchestrator, too.
                self._contacts.send(who, m.PeerVersions(versions=(version,)))
            else:
                self._probing.suspect(now, known, peer)
        elif (
            known is None or _is_rival(known, version) or (who not in self._contacts and order > known.record.age_order)
        ):
            self._missing.setdefault(who, (peer, self._rounds + WAIT_ROUNDS))

    def _fetch(self) -> None:
        asked: dict[PeerId, list[PeerId]] = {}
        for who, (peer, due) in list(self._missing.items()):
            if peer not in self._contacts:
                del self._missing[who]
            elif due <= self._rounds:
                asked.setdefault(peer, []).append(who)
        for peer, peers in asked.items():
            for first in range(0, min(len(peers), VERSIONS_MOST), RECORDS_MOST):
                self._contacts.send(peer, m.WantRecords(peers=tuple(peers[first : first + RECORDS_MOST])))

    def learned(self, who: PeerId, source: PeerId) -> None:
        """Note that ``source`` has sent the record of ``who``, which need not be fetched any more."""
        if who == source or self._missing.get(who, ("", 0))[0] == source:
            self._missing.pop(who, None)

    def refresh(self, now: Instant) -> None:
        """Schedule fetching, from a random other orchestrator, the records of peers that are not linked here and overdue for renewal."""
        others = list(self._contacts.orchestrators)
        for known in self._view if others else ():
            stale = not known.gone and now - known.born > 1.25 * self._limits.record_renewal_s
            if stale and known.record.peer not in self._contacts:
                self._missing[known.record.peer] = self._rng.sample(others, 1)[0], self._rounds


def _is_rival(known: ViewEntry, version: m.PeerVersion) -> bool:
    """Whether ``version`` shows an unreported second process with the same key and boot counter as the peer ``known``: a copied home."""
    here = known.record.incarnation
    return here.boot == version.boot and not any(nonce.startswith(version.nonce) for nonce in (here.nonce, known.rival))
