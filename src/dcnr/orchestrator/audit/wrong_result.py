"""The finding of an audit that makes a session roll back, under either training strategy."""

from dataclasses import dataclass

from dcnr.ids import Instance, PeerId, Sha256
from dcnr.orchestrator.steps.commits import RestorePoint


@dataclass(frozen=True, slots=True, kw_only=True)
class WrongResult:
    """A proven wrong result, or one of two contradictory ones. ``base``: the newest restore point before the audited steps."""

    instance: Instance
    step: int
    base: RestorePoint
    reason: str
    peer: PeerId = PeerId("")
    """The PNode whose result is wrong; empty = unknown."""
    unproven: int = 0
    """The first step since which this PNode took part without an audit; 0 = none before the audited steps."""
    evidence: Sha256 = Sha256("")
    counted: int = 0
    """The first step that may have wrong results, if it is before ``step``."""
