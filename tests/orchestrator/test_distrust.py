"""The end of a PNode's distrust."""

from dcnr.orchestrator.community.distrust import Distrust
from tests.orchestrator.test_replicas import Bench


def test_the_end_of_one_contradiction_is_reported_while_another_one_lasts() -> None:
    effects, expired = Bench().effects, []
    distrust = Distrust(effects, lambda peer, begins: None, on_expired=expired.append)
    first, second = (f"community/ledger/distrusted/liar.{name}.{int(effects.unix_s()) + 60}" for name in "ab")
    distrust.take([first, second])
    assert not expired
    distrust.take([f"{first}.cleared"])
    assert (expired, effects.nodes.contradicted) == (["liar"], {"b": {"liar"}})
