"""Authorization of the commands that a PNode receives in a community."""

from __future__ import annotations

from collections.abc import Callable, Collection

from dcnr.community.membership.community import Community
from dcnr.ids import DatasetId, Epoch, NetworkId, PeerId, SessionId, is_temporary
from dcnr.protocol import messages as m

_OF_PEERS = (m.TensorFrame, m.FrameAck, m.PartData)
"""Message types that any member of the community may send. All others are commands, which only orchestrators may send."""
_OF_STANDBYS = (
    *(m.ServeModel, m.EndServing, m.AuditAnswer, m.FetchPiece, m.NotPassed),
    *(m.Orchestrators, m.CommunityNews, m.Quarantined),
)
"""The commands that a standby may send: those that serve releases, and the news that it has copied."""


class Authority:
    """Checks that a command comes from an orchestrator of the charter, and that such an orchestrator has signed the ``Acquire`` entry of a
    new epoch. Otherwise anybody could stop a session by inventing an epoch. ``orchestrators`` returns the connected ones."""

    def __init__(self, community: Community | None, orchestrators: Callable[[], Collection[PeerId]]) -> None:
        self._community = community
        self._orchestrators = orchestrators
        self._known: dict[SessionId, tuple[Epoch, str]] = {}
        """Per session, the newest epoch whose signed ``Acquire`` log entry this PNode has verified, and the key that signed it."""

    def refuses(self, peer: PeerId, message: m.Message) -> str:
        """Returns why a message is unauthorized and must be ignored; '' = it is authorized."""
        community = self._community
        if community is None or isinstance(message, _OF_PEERS):
            return ""
        if peer not in self._orchestrators():
            return "it is not an orchestrator of this community"
        if self.is_standby(peer) and not isinstance(message, _OF_STANDBYS):
            return "it is a standby, which may only serve models"
        if not isinstance(message, m.Tickets | m.Withdraw | m.Guard | m.Adopt | m.Contribute) or is_temporary(
            message.session
        ):
            return ""
        session, epoch = message.session, message.epoch
        if self._known.get(session, (Epoch(0), ""))[0] >= epoch:
            return ""  # The fence decides about old epochs.
        key = community.commands(message.authority, session, epoch)
        if not key:
            return f"no orchestrator of the charter has signed entry {epoch} of the log of session {session}"
        self._known[session] = epoch, key
        return ""

    def is_standby(self, peer: PeerId | None) -> bool:
        return self._community is not None and peer in self._community.standbys

    def store_orchestrators(self) -> list[PeerId]:
        """Returns the connected orchestrators that are no standbys."""
        return [peer for peer in self._orchestrators() if not self.is_standby(peer)]

    def forbids(self, network: NetworkId, dataset: DatasetId) -> str:
        """Returns why the charter forbids training this model on this dataset; '' = it is allowed, or there is no charter."""
        return "" if self._community is None else self._community.refuses(network, dataset)

    def key(self, session: SessionId) -> str:
        """Returns the key of the orchestrator that signed the newest verified epoch of a session; '' without a community."""
        return self._known.get(session, (Epoch(0), ""))[1]

    def void(self, keys: Collection[str]) -> list[SessionId]:
        """Forgets the epochs signed by orchestrators that have left the charter (``keys`` remain). Returns the affected sessions."""
        void = [session for session, (_, key) in self._known.items() if key not in keys]
        for session in void:
            del self._known[session]
        return void
