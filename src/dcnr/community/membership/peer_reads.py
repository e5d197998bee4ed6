"""Decides to whom a PNode gives the objects that it keeps: states, gradient shards, retained tensors, and pieces of weights.

A token only shows that its holder was told it once. So a PNode also asks :func:`~dcnr.community.trust.readers.may_read`, with the present standings
that its orchestrators announce.
"""

from __future__ import annotations

from dcnr.community.trust.charter import Charter
from dcnr.community.trust.readers import GUEST, PUBLIC_DATA, TRUSTED_DATA, Privacy, Reader, documents_privacy, may_read
from dcnr.errors import Refused
from dcnr.ids import SHARED, PeerId, SessionId
from dcnr.protocol import messages as m
from dcnr.protocol.session.pieces import is_public_token, piece_in


class PeerReads:
    """A PNode's knowledge of who may read what."""

    def __init__(self) -> None:
        self._readers: dict[str, Reader] | None = None
        """The standing of machines, by their ids or those of their invites; ``None`` = no orchestrator has announced them."""
        self._sessions: dict[PeerId, dict[SessionId, Privacy]] = {}
        """The privacy of sessions, by the orchestrator that has announced it."""

    def hear(self, orchestrator: PeerId, rights: m.ReadRights) -> None:
        self._readers = {machine.subject: machine.reader for machine in rights.machines}
        self._sessions[orchestrator] = {listed.session: listed.privacy for listed in rights.sessions}

    def check(self, charter: Charter, peer: PeerId, invite: str, key: str, token: str) -> None:
        """Raises :class:`Refused` if the machine that has joined with ``invite`` may not read an object. The token is not verified."""
        if self._readers is None:
            return
        reader = self._readers.get(peer) or self._readers.get(invite, GUEST)
        if not any(may_read(reader, privacy) for privacy in self._privacies(charter, key, token)):
            raise Refused(f"machine {peer[:12]} may not read {key}")

    def _privacies(self, charter: Charter, key: str, token: str) -> list[Privacy]:
        """The privacy of an object. A session has several while a former owner's announcement is outdated."""
        if piece_in(key) is not None:
            return [PUBLIC_DATA if is_public_token(token) else TRUSTED_DATA]
        session = SessionId(key.removeprefix("sessions/").partition("/")[0].removesuffix(SHARED))
        announced = [sessions[session] for sessions in self._sessions.values() if session in sessions]
        return announced or [documents_privacy(charter)]
