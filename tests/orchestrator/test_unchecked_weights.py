"""A release's unchecked steps belong to its own checkpoint, whatever its session does later."""

from types import SimpleNamespace

from dcnr.model.graph import json_bytes
from dcnr.orchestrator.unchecked_weights import UncheckedWeights
from dcnr.session.audit_facts import AuditFacts, LoggedVerdict
from dcnr.session.log import SessionState
from dcnr.session.release import Releases


def unchecked(*entries, marked=(), verdicts=()):
    """The steps of a release of step 10, which was made at log index 7."""
    state = Releases()
    for entry in ({"do": "audited", "weights": "v1", "unchecked": marked, "index": 7}, *entries):
        state.take(json_bytes(entry))
    owner = SimpleNamespace(state=SessionState(audits=AuditFacts(verdicts=verdicts)))
    described = {"v1": SimpleNamespace(origin={"session": "s", "step": 10}, base_id="")}
    weights = UncheckedWeights(None, SimpleNamespace(find=lambda name: owner), state, described, None)
    return [(steps.first, steps.last) for steps in weights.of_release("v1")]


def test_a_verification_clears_only_its_steps_of_its_checkpoints():
    marked = [{"session": "s", "manifest": "own", "first": 1, "last": 10}]
    verified = {"do": "verified", "first": 5, "last": 10}
    assert unchecked(verified | {"manifests": ["own"]}, marked=marked) == [(1, 4)]
    assert unchecked(verified | {"manifests": ["recomputed"]}, marked=marked) == [(1, 10)]


def test_only_a_later_verdict_marks_a_release():
    def verdict(index):
        return LoggedVerdict(step=12, target=6, doubted_from=7, reason="", suspect="liar", index=index, pending=False)

    assert unchecked(verdicts=(verdict(8),)) == [(7, 10)]
    assert unchecked(verdicts=(verdict(7),)) == []
