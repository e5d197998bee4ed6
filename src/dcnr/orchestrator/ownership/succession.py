"""Fences a lost store against its promoted mirror, so that their histories stay apart (:mod:`dcnr.protocol.session.lineage`).

An orchestrator of the continued store announces the continuation to PNodes, and withdraws the sessions of the lost store from them. PNodes
pass the statement on, and an orchestrator of the lost store that hears it exits.
"""

from __future__ import annotations

from collections.abc import Callable

from dcnr.community.membership.identity import is_signed, peer_of, sign
from dcnr.community.trust.takeover import is_restore, replacement_of
from dcnr.ids import Epoch, Instance, LogIndex, SessionId
from dcnr.model.graph import json_bytes
from dcnr.orchestrator.effects import Effects
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Exit
from dcnr.protocol.session.lineage import STATEMENT, SUPERSEDED, Lineage, refusal, stores_in
from dcnr.protocol.session.log import Entry, Kind

LAST_EPOCH = 1 << 48
"""An epoch above that of any log entry, for fencing a session whose log's end may be lost."""


class Succession:
    """Announces that this store is a mirror that replaced a lost one, or exits if its own mirror has replaced it. ``store``: its URL."""

    def __init__(self, effects: Effects, lineage: Lineage, store: str, *, writes_store: bool = True) -> None:
        self.lineage = lineage
        self._effects = effects
        self._store = store
        self._writes_store = writes_store
        self._community = "" if effects.community is None else effects.community.id
        self.statement: tuple[m.Signed, ...] = ()
        """The statement for PNodes that this store has replaced a lost one, whose mirror it was; empty otherwise."""
        if lineage.continued:
            body, signer = lineage.statement(self._community), effects.signer
            unsigned = m.Signed(body=body, key=b"", signature=b"")
            self.statement = (unsigned if signer is None else sign(signer, STATEMENT, body),)
        self._superseded = False

    def when_sure(self, begin: Callable[[], None]) -> None:
        """Calls ``begin`` when the store may be written. If its mirror may have replaced it, PNodes first get time to say so."""
        self._end_if_taken_over()
        if self._superseded:
            return
        if self.lineage.unsure:
            self._effects.after(self._effects.limits.ask_peers_s, lambda: None if self._superseded else begin())
        else:
            begin()

    def heard(self, statements: tuple[m.Signed, ...]) -> None:
        """Exits if a PNode brings a statement that a mirror has replaced this store. In a community, an orchestrator must have signed it."""
        if not statements:
            return
        statement, community = statements[0], self._effects.community
        if set(self.lineage.stores[-1:]).isdisjoint(stores_in(statement.body, self._community)[:-1]):
            return
        if community is None or (
            statement.key.hex() in community.charter.orchestrators and is_signed(statement, STATEMENT, community.verify)
        ):
            self.end()

    def charter_changed(self) -> None:
        """Exits if a standby or a restored server has taken over in place of this store."""
        self.tell_standbys()
        self._end_if_taken_over()

    def _end_if_taken_over(self) -> None:
        if not self._writes_store:
            return  # A standby whose takeover has lost cannot mark its mirror. It ends when it restarts as the store.
        community, signer = self._effects.community, self._effects.signer
        if community is None or signer is None:
            return
        if version := replacement_of(community.charters, signer.key.hex()):
            successor = "restored server" if is_restore(community.charters, version.charter) else "standby"
            self.end(
                f"store {self._store} is not written any more, because a {successor} has taken over, by {version} of the charter. "
                + self._directions(version.charter.orchestrators, successor)
            )

    def _directions(self, successors: tuple[str, ...], kind: str) -> str:
        """Tells the user of a replaced store where the new one is, and how to take part again. ``successors``: its orchestrators' keys."""
        peers = {peer_of(bytes.fromhex(key)) for key in successors}
        addresses = ",".join(each for one in self._effects.standbys if one.peer in peers for each in one.direct)
        place = f"at {addresses}" if addresses else f"on that {kind}'s machine"
        return (
            f"The community's store is now {place}. Run `dcnr invite` there, because older invites may only name this store. "
            "With the new invite, `dcnr join INVITE` or `dcnr standby INVITE --home NEW_FOLDER` lets this machine take part again, "
            "and other commands take it as --network INVITE"
        )

    def tell_standbys(self) -> None:
        """Sends the charters to the linked standbys after a takeover. One may have taken over too, and only a link's dialer sees charters."""
        community = self._effects.community
        if community is not None and any(one.charter.takeover for one in community.charters.versions):
            for peer in community.standbys:
                self._effects.send(peer, m.CommunityNews(charters=community.charters.envelopes, blocked=(), revoked=()))

    def end(self, reason: str = "") -> None:
        """Exits because a copy has replaced this store, after noting that in the store for later starts, if possible."""
        if self._superseded:
            return
        self._superseded = True
        effects = self._effects

        def leave(_: object = None) -> None:
            effects.out.append(Exit(code=1, reason=reason or refusal(self._store, self.lineage.mirror)))

        effects.flows.start(effects.write(SUPERSEDED, json_bytes({"reason": reason} if reason else {})), leave)
        effects.after(effects.limits.answer_within_s, leave)

    def withdrawal(self, session: SessionId) -> m.Withdraw:
        """The ``Withdraw`` that ends a lost store's session on a PNode, whose fence then refuses all orchestrators of that store."""
        effects = self._effects
        entry = Entry(
            index=LogIndex(LAST_EPOCH),
            kind=Kind.ACQUIRE,
            author=effects.author,
            epoch=Epoch(LAST_EPOCH),
            nonce="",
            body={},
            session=session,
        )
        return m.Withdraw(
            session=session,
            epoch=entry.epoch,
            before=Instance(LAST_EPOCH),
            forget_snapshots=True,
            authority=effects.signed(entry).authority,
        )
