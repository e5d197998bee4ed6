"""Checks requests against the community's charter. Without a community, everything is allowed."""

from __future__ import annotations

from dcnr.errors import Refused
from dcnr.membership.roster import Node
from dcnr.orchestrator.effects import Effects
from dcnr.trust.charter import LIMITS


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


def validates_responses(effects: Effects) -> bool:
    """Whether the charter forbids releasing tokens of untrusted PNodes before their audit."""
    return effects.community is not None and effects.community.charter.validate_responses


def check_limit(effects: Effects, name: str, count: int) -> None:
    """Raises :class:`Refused` if ``count`` is above this limit of the charter. See :data:`~dcnr.trust.charter.LIMITS`."""
    most = None if effects.community is None else effects.community.charter.limits.get(name)
    if most is not None and count > most:
        raise Refused(f"the charter limits {LIMITS[name]} to {most:,}, and this would be {count:,}")
