"""The findings about ballots that a standby sees in its mirror."""

from dcnr.config import LIMITS
from dcnr.ids import Incarnation
from dcnr.machine import Tick
from dcnr.orchestrator.community.distrust import LEDGER_PREFIX
from dcnr.orchestrator.inference import withheld
from dcnr.orchestrator.orchestrator import OrchestratorMachine
from dcnr.orchestrator.standby.role import StandbyRole
from dcnr.session.standby import DISTRUSTED
from tests.orchestrator.test_people import Orchestrator
from tests.transport.community import CHARTER, ORCHESTRATOR, community

LIAR = "a" * 32


def distrusted_by_standby(*keys):
    """The PNodes that a standby with these keys in its mirror distrusts, and the keys that it stores for that."""
    standby = Orchestrator(objects := {})
    standby._machine = OrchestratorMachine(
        role=StandbyRole(saved_age=None, copy_of="store"),
        peer="f" * 32,
        incarnation=Incarnation(boot=1, nonce="standby"),
        addresses=("standby:1",),
        secret=bytes(32),
        limits=LIMITS,
        seed=1,
        community=community(CHARTER),
        signer=ORCHESTRATOR,
    )
    objects.update(dict.fromkeys(keys, b""))
    standby.answer(0, Tick())
    standby.run_for(10.0)
    return list(standby._machine._effects.nodes.distrusted), [key for key in objects if key.startswith(DISTRUSTED)]


def test_a_standby_distrusts_a_ballots_liar_after_the_stores_distrust_has_expired():
    distrusted, stored = distrusted_by_standby(f"{withheld.PREFIX}1.{LIAR}.proven.evidence")
    assert (distrusted, len(stored)) == ([LIAR], 1)


def test_a_withdrawn_distrust_is_not_renewed_from_a_stale_finding():
    response, far_future = "b" * 32, 10**12
    keys = f"{withheld.PREFIX}1.{LIAR}.{response}.distrust", f"{LEDGER_PREFIX}{LIAR}.{response}.{far_future}.cleared"
    assert distrusted_by_standby(*keys) == ([], [])
