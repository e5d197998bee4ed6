"""The finding of an audit that makes a session roll back, under either training strategy."""

from dataclasses import dataclass

from dcnr.ids import Instance, PeerId, Sha256
from dcnr.orchestrator.steps.commits import RestorePoint


@dataclass(frozen=True, slots=True, kw_only=True)
class WrongResult:
    """An audit's finding that a result is wrong, contradicted or uncheckable. The session rolls back to ``base``, saved before it."""

    instance: Instance
    step: int
    base: RestorePoint
    reason: str
    peer: PeerId = PeerId("")
    """The PNode whose result is wrong; empty = unknown."""
    unproven: int = 0
    """The suspect PNode's first step that no audit has confirmed; the rollback goes before it if it can. 0 = no earlier one."""
    evidence: Sha256 = Sha256("")
    counted: int = 0
    """The first step that may have wrong results, if it is before ``step``."""
    suspect: PeerId = PeerId("")
    """The PNode that was convicted, or that a trusted one has contradicted; empty = none."""
