"""The findings about ballots that a standby sees in its mirror."""

from dcnr.config import LIMITS
from dcnr.ids import Incarnation
from dcnr.machine import Tick
from dcnr.orchestrator.inference import withheld
from dcnr.orchestrator.orchestrator import OrchestratorMachine
from dcnr.orchestrator.standby.role import StandbyRole
from dcnr.session.standby import DISTRUSTED
from tests.orchestrator.test_people import Orchestrator
from tests.transport.community import CHARTER, ORCHESTRATOR, community


def test_a_standby_distrusts_a_ballots_liar_after_the_stores_distrust_has_expired():
    liar = "a" * 32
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
    objects[f"{withheld.PREFIX}1.{liar}.proven.evidence"] = b""
    standby.answer(0, Tick())
    standby.run_for(10.0)
    assert liar in standby._machine._effects.nodes.distrusted
    assert sum(key.startswith(DISTRUSTED) for key in objects) == 1
