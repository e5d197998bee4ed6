"""Checks requests against the community's charter. Without a community, everything is allowed."""

from __future__ import annotations

from dcnr.community.membership.roster import Node
from dcnr.community.trust.charter import LIMITS
from dcnr.community.trust.readers import GUEST, Privacy, Reader, may_read
from dcnr.community.trust.signatures import peer_of
from dcnr.errors import Refused
from dcnr.ids import PeerId
from dcnr.orchestrator.effects import Effects
from dcnr.protocol.session.audit_facts import AuditFacts


def forbidden(effects: Effects, network: str, dataset: str = "") -> str:
    """Why the charter forbids running this model on this dataset; '' = it is allowed, or there is no charter."""
    return "" if effects.community is None else effects.community.refuses(network, dataset)


def check_charter(effects: Effects, network: str, dataset: str = "") -> None:
    """Raises :class:`Refused` if the charter forbids this model or dataset, or has expired."""
    if reason := forbidden(effects, network, dataset):
        raise Refused(f"{reason}. A governor can add it with `dcnr charter propose`")
    expires = None if effects.community is None else effects.community.charter.expires
    if expires is not None and effects.unix_s() > expires:
        raise Refused("the charter has expired: its governors have to sign a new version, see `dcnr charter propose`")


def trusts(effects: Effects, node: Node) -> bool:
    """Whether an operator of the community certifies the PNode. Without a community, all count as trusted."""
    return effects.community is None or bool(node.operator)


def reader_of(effects: Effects, node: Node) -> Reader:
    """The standing of a PNode, which decides what it may read."""
    if effects.community is not None and effects.community.has_excluded(node.descriptor.peer, node.invite):
        return GUEST
    return Reader(trusted=trusts(effects, node), person=node.person)


def reads(effects: Effects, node: Node, privacy: Privacy) -> bool:
    """Whether a PNode may receive data of this privacy. Without a community, all may."""
    return may_read(reader_of(effects, node), privacy)


def believes_client(effects: Effects, client: str) -> bool:
    """Whether the reports of the client with this peer id count for everybody: it is a producer, or the gateway of the server, which
    has no id, or of a standby. Without a community, all do."""
    if effects.community is None or not client:
        return True
    charter = effects.community.charter
    return any(client == peer_of(bytes.fromhex(key)) for key in (*charter.producers, *charter.standbys))


def has_role(effects: Effects, client: str) -> bool:
    """Whether the client with this peer id is more than a PNode: the charter names it, or it is a command of the server."""
    if effects.community is None or believes_client(effects, client):
        return True
    charter = effects.community.charter
    return any(client == peer_of(bytes.fromhex(key)) for key in (*charter.keys, *charter.orchestrators))


def may_audit(effects: Effects, peer: PeerId, facts: AuditFacts | None = None) -> bool:
    """Whether a PNode is eligible as an auditor of pipeline stages, gradient sums or responses. ``facts``: those of the audited session,
    in which an untrusted PNode never audits again after a verdict against it."""
    node = effects.nodes.get(peer)
    if node is None or node.quarantine or effects.nodes.distrusted_s(peer):
        return False
    return facts is None or trusts(effects, node) or not facts.suspects(peer)


def lacks_trusted(effects: Effects) -> bool:
    """Whether a community has no trusted PNode connected, so that nobody trains."""
    connected = (node for node in effects.nodes.values() if node.usable)
    return effects.community is not None and all(node.operator_known and not node.operator for node in connected)


def may_serve_on_gpu(effects: Effects, node: Node) -> bool:
    """Whether a PNode has a GPU for serving, and may use it. Nobody can audit or validate a GPU's tokens."""
    return node.capabilities.serving_gpu is not None and trusts(effects, node)


def check_limit(effects: Effects, name: str, count: int) -> None:
    """Raises :class:`Refused` if ``count`` is above this limit of the charter. See :data:`~dcnr.community.trust.charter.LIMITS`."""
    most = None if effects.community is None else effects.community.charter.limits.get(name)
    if most is not None and count > most:
        raise Refused(f"the charter limits {LIMITS[name]} to {most:,}, and this would be {count:,}")
