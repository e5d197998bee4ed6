"""Which PNodes may take part in a session. Its examples, activations, gradients and states are as private as its dataset and its initial
weights together, so every role in it asks :meth:`SessionAccess.admits`."""

from __future__ import annotations

from collections.abc import Collection

from dcnr.ids import PeerId
from dcnr.model.types import fewer
from dcnr.orchestrator.community.rules import reads
from dcnr.orchestrator.effects import Effects
from dcnr.session.record import Record
from dcnr.trust.readers import PUBLIC_DATA, TRUSTED_DATA, Audience
from dcnr.trust.standing import Standing

_WHO_READS = {
    Audience.MEMBERS: "only trusted machines and those of members may read its dataset or weights",
    Audience.TRUSTED: "the charter keeps the documents in its dataset or weights on trusted machines",
}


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
        return self.standing

    def admits(self, peer: PeerId) -> bool:
        """Whether a PNode may get anything of the session."""
        node = self._effects.nodes.get(peer)
        return node is not None and reads(self._effects, node, self.standing.privacy)

    def bars(self, peer: PeerId) -> bool:
        """Whether a PNode is known not to be admitted. Unlike one whose standing is still being read, it must leave the session."""
        node = self._effects.nodes.get(peer)
        return self.is_known and node is not None and node.operator_known and not self.admits(peer)

    async def wait_for_standings(self, peers: Collection[PeerId]) -> None:
        """Returns when it is known whose these PNodes are, and whether they are trusted."""
        effects = self._effects
        while effects.community is not None and any(
            peer in effects.nodes and not effects.nodes[peer].operator_known for peer in peers
        ):
            await effects.pause(effects.limits.store_retry_s)

    def why_barred(self, peer: PeerId) -> str:
        """Tells a volunteer why the PNode is left out; '' = it is not."""
        if not self.bars(peer):
            return ""
        audience = self.standing.privacy.audience
        remedy = ". A member's page has the command that lends a computer" if audience is Audience.MEMBERS else ""
        return _WHO_READS[audience] + remedy

    def left_out(self) -> str:
        """Tells a producer which connected PNodes are left out, and what would add them; '' = none is."""
        barred = [(peer, node) for peer, node in sorted(self._effects.nodes.items()) if node.usable and self.bars(peer)]
        if not barred:
            return ""
        names = ", ".join(fewer([node.capabilities.name or peer[:12] for peer, node in barred]))
        text = f"it leaves out {names}, because {_WHO_READS[self.standing.privacy.audience]}"
        if self.standing.can_be_public:
            them = "it" if len(barred) == 1 else "them"
            text += f". --public would add {them}, and so does `dcnr data publish {self._record.dataset[:12]}`"
        return text
