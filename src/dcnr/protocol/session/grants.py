"""Upload grants: tokens with which a session's owner lets one PNode store exactly what is planned at another one.

Every PNode of a session has its token, so that token only allows reading. A grant names one gradient shard, or the number and size of one
host's states in a peer snapshot. It is signed with the secret that the receiver has told its orchestrators when it registered.
"""

from __future__ import annotations

import hmac
from dataclasses import astuple, dataclass, field

from dcnr.errors import Refused
from dcnr.ids import PeerId, SessionId, Sha256, sha256_of
from dcnr.protocol.session import tokens

READ_ONLY = "/read"
"""End of the scope of a session's token. PNodes of 0.6.0 accept uploads under a token without it."""
STEPS_VALID = 3
"""Steps by which a grant may differ from the newest one that its receiver has seen. At most two steps are open at a time."""
_PREFIX = "uploads/"
_TOKENS = 2


@dataclass(frozen=True, slots=True, kw_only=True)
class Grant:
    """Permission for one sender to store up to ``objects`` objects with ``size_bytes`` in total at one PNode."""

    session: SessionId
    instance: int
    step: int
    sender: str
    """The :func:`sender_name` of the PNode that uploads."""
    sha256: Sha256 = Sha256("")
    """Hash of the gradient shard; '' = the states of a peer snapshot, whose hashes are not known in advance."""
    objects: int = 1
    size_bytes: int

    def token(self, secret: bytes) -> str:
        """Returns the grant as a token for the PNode with this secret."""
        return tokens.mint(secret, _PREFIX + "/".join(map(str, astuple(self))), 0.0)

    @staticmethod
    def of(token: str, secret: bytes) -> Grant:
        """Parses a token. Raises :class:`Refused` unless it is a grant for the PNode with this secret."""
        tokens.check(secret, token, _PREFIX.rstrip("/"), 0.0)
        try:
            _, session, instance, step, sender, sha256, objects, size_bytes = token.partition("|")[0].split("/")
            return Grant(
                session=SessionId(session),
                instance=int(instance),
                step=int(step),
                sender=sender,
                sha256=Sha256(sha256),
                objects=int(objects),
                size_bytes=int(size_bytes),
            )
        except ValueError as error:
            raise Refused("malformed upload grant") from error


def sender_name(peer: PeerId) -> str:
    """Returns a short name of a PNode without the separators of a token."""
    return sha256_of(peer.encode())[:16]


@dataclass(slots=True, kw_only=True)
class _Admitted:
    """A session whose objects other PNodes may read and store."""

    tokens: tuple[str, ...] = ()
    newest: tuple[int, int] = (0, 0)
    """The highest (instance, step) of the session's grants so far."""
    used: dict[Grant, dict[Sha256, int]] = field(default_factory=dict)
    """For each valid grant that was presented, the bytes that have arrived of each object."""
    expired: list[Sha256] = field(default_factory=list)


class AccessControl:
    """Decides who may read and store which objects at a PNode. Sessions are the names of folders, so shards have one of their own."""

    def __init__(self, secret: bytes) -> None:
        self._secret = secret
        self.sessions: dict[SessionId, _Admitted] = {}

    def admit(self, session: SessionId, token: str) -> None:
        """Performs :class:`~dcnr.protocol.machine.Admit`. The previous token stays valid, for use after a takeover."""
        if not token:
            self.sessions.pop(session, None)
            return
        admitted = self.sessions.setdefault(session, _Admitted())
        admitted.tokens = (*(known for known in admitted.tokens if known != token), token)[-_TOKENS:]

    def may_read(self, session: SessionId, token: str) -> bool:
        known = self.sessions[session].tokens if session in self.sessions else ()
        return any(hmac.compare_digest(each.encode(), token.encode()) for each in known)

    def begin(self, session: SessionId, sha256: Sha256, token: str) -> Grant:
        """Authorizes an upload, and returns its grant. Raises :class:`Refused`."""
        admitted = self.sessions.get(session)
        if self.may_read(session, token):
            raise Refused(f"the owner of session {session} has ordered no upload of {sha256[:12]} to this PNode")
        if admitted is None or not token.startswith(_PREFIX):
            raise Refused(f"the token is not valid for states of session {session} here")
        grant = Grant.of(token, self._secret)
        if grant.session != session or grant.sha256 not in ("", sha256):
            raise Refused(f"the upload grant is for another object than {sha256[:12]} of session {session}")
        if (grant.instance, grant.step) > admitted.newest:
            admitted.newest = grant.instance, grant.step
            self._expire(admitted)
        if _is_current(grant, admitted):
            admitted.used.setdefault(grant, {})
        self.count(grant, sha256, 0)
        return grant

    def count(self, grant: Grant, sha256: Sha256, size_bytes: int) -> None:
        """Records that an object reaches ``size_bytes`` with its next chunk. Raises :class:`Refused` if the grant does not cover that."""
        if not self.is_valid(grant):
            raise Refused(f"the upload grant for step {grant.step} has expired")
        used = self.sessions[grant.session].used
        sizes = used[grant] | {sha256: max(used[grant].get(sha256, 0), size_bytes)}
        if len(sizes) > grant.objects or sum(sizes.values()) > grant.size_bytes:
            raise Refused(f"the upload exceeds its grant of {grant.objects} objects with {grant.size_bytes} bytes")
        used[grant] = sizes

    def is_valid(self, grant: Grant) -> bool:
        """Whether a grant that was presented has not expired since."""
        return grant.session in self.sessions and grant in self.sessions[grant.session].used

    def take_expired(self, session: SessionId) -> list[Sha256]:
        """Returns, once, the gradient shards whose grants have expired. They must be deleted, because their sender may have uploaded
        them again after the owner had them deleted."""
        admitted = self.sessions[session]
        expired, admitted.expired = admitted.expired, []
        return expired

    @staticmethod
    def _expire(admitted: _Admitted) -> None:
        before = [grant.sha256 for grant in admitted.used if grant.sha256]
        admitted.used = {grant: sizes for grant, sizes in admitted.used.items() if _is_current(grant, admitted)}
        valid = {grant.sha256 for grant in admitted.used}
        admitted.expired += (sha256 for sha256 in before if sha256 not in valid)


def _is_current(grant: Grant, admitted: _Admitted) -> bool:
    """Whether a grant is close to the newest one. After a rollback, the newest one has a higher instance and a lower step."""
    return abs(grant.step - admitted.newest[1]) <= STEPS_VALID
