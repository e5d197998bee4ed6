"""Which PNodes may take part in a session. Its examples, activations, gradients and states are as private as its dataset and its initial
weights together, so every role in it asks :meth:`SessionAccess.admits`."""

from __future__ import annotations

from dcnr.base.name_lists import fewer
from dcnr.community.membership.names import invented, readable
from dcnr.community.trust.readers import PUBLIC_DATA, TRUSTED_DATA, Audience
from dcnr.community.trust.standing import WHO_READS, Standing, why_left_out
from dcnr.ids import PeerId
from dcnr.orchestrator.community.rules import reads
from dcnr.orchestrator.effects import Effects
from dcnr.protocol.session.record import Record


class SessionAccess:
    """The privacy of one session, as this orchestrator has last read it. Before that, only trusted PNodes are admitted."""

    def __init__(self, effects: Effects, record: Record) -> None:
        self._effects, self._record = effects, record
        self.standing = Standing(privacy=PUBLIC_DATA if effects.community is None else TRUSTED_DATA)
        self.is_known = effects.community is None
        """Whether ``standing`` was read from the store."""

    async def refresh(self) -> Standing:
        """Reads the session's standing from the store."""
        if self._effects.community is not None:
            self.standing = await self._effects.session_standing(self._record)
            self.is_known = True
            self._effects.on_session_privacy()
        return self.standing

    def admits(self, peer: PeerId) -> bool:
        """Whether a PNode may get anything of the session."""
        node = self._effects.nodes.get(peer)
        return node is not None and reads(self._effects, node, self.standing.privacy)

    def bars(self, peer: PeerId) -> bool:
        """Whether a PNode is known not to be admitted. Unlike one whose standing is still being read, it must leave the session."""
        node = self._effects.nodes.get(peer)
        return self.is_known and node is not None and node.operator_known and not self.admits(peer)

    def why_barred(self, peer: PeerId) -> str:
        """Tells a volunteer why the PNode is left out; '' = it is not."""
        if not self.bars(peer):
            return ""
        audience = self.standing.privacy.audience
        remedy = ". A member's page has the command that lends a computer" if audience is Audience.MEMBERS else ""
        return WHO_READS[audience] + remedy

    def left_out(self) -> str:
        """Tells a producer which connected PNodes are left out, and what would add them; '' = none is."""
        barred = [(peer, node) for peer, node in sorted(self._effects.nodes.items()) if node.usable and self.bars(peer)]
        names = [readable(node.capabilities.name) or invented(peer) for peer, node in barred]
        return why_left_out(fewer(names), self.standing) if names else ""
