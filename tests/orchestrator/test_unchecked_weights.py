"""A release's unchecked steps belong to its own checkpoint, whatever its session does later."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from dcnr.cli.verification import session as verification
from dcnr.errors import Refused, UnknownName
from dcnr.model.graph import json_bytes
from dcnr.orchestrator.session.corrections import _due_rollback
from dcnr.orchestrator.unchecked_weights import UncheckedWeights, copy_of
from dcnr.protocol import messages as m
from dcnr.protocol.session.audit_facts import ENDLESS, VERDICTS_MOST, AuditFacts, LoggedVerdict
from dcnr.protocol.session.log import Base, SessionState
from dcnr.protocol.session.record import InitialCheckpoint
from dcnr.protocol.session.release import Release, Releases

IN_A_COMMUNITY = SimpleNamespace(community=object())
CONVICTION = LoggedVerdict(step=150, target=0, doubted_from=1, reason="", suspect="liar", index=1, pending=False)


def session(id, init=None, **facts):
    return SimpleNamespace(id=id, record=SimpleNamespace(init=init), state=SessionState(audits=AuditFacts(**facts)))


def weights_of(owners):
    state = Releases()

    def find(name):
        if name not in owners:
            raise UnknownName(name)
        return owners[name]

    async def append(do, **fields):
        state.take(json_bytes({"do": do, **fields}))
        return True

    return UncheckedWeights(IN_A_COMMUNITY, SimpleNamespace(find=find), state, {}, append)


async def released_before_a_verdict():
    """Release v1 has step 100 of session a, which a verdict then rolls back to its beginning."""
    owners = {"a": session("a")}
    weights = weights_of(owners)
    await weights.record("v1", *copy_of(owners["a"], Base(step=100, manifest="old")))
    owners["a"] = session("a", verdicts=(CONVICTION,))
    return weights, owners


def unchecked(*entries, marked=(), verdicts=()):
    """The steps of a release of step 10, which was made at log index 7."""
    weights = weights_of({"s": session("s", verdicts=verdicts)})
    checkpoint = {"session": "s", "step": 10, "manifest": "own", "index": 7, "parent": ""}
    for entry in ({"do": "audited", "weights": "v1", "unchecked": marked, "checkpoint": checkpoint}, *entries):
        weights.state.take(json_bytes(entry))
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


@pytest.mark.parametrize("source", ["release", "checkpoint"])
async def test_a_late_conviction_reaches_earlier_weights_and_their_descendants_and_outlasts_its_session(source):
    key, init = "of-a", InitialCheckpoint(session="a", step=100, manifest="of-a")
    if source == "release":
        key, init = "v1", Release.source.fget(SimpleNamespace(id="v1", manifest=SimpleNamespace(sha256="other")))
    owners = {"a": session("a"), "b": session("b", init)}
    weights = weights_of(owners)
    await weights.record(key, *copy_of(owners["a"], Base(step=100, manifest="of-a")))
    await weights.record("v2", *copy_of(owners["b"], Base(step=5, manifest="of-b")))
    assert not weights.of_release("v2")

    verdict = LoggedVerdict(step=510, target=400, doubted_from=50, reason="", suspect="liar", index=1, pending=False)
    owners["a"] = session("a", verdicts=(verdict,), unchecked=((50, 400),))
    (steps,) = weights.of_release("v2")
    assert (steps.session, steps.manifest, steps.first, steps.last) == ("a", "of-a", 50, 100)
    await weights.outlast(owners["a"])
    del owners["a"]
    assert weights.of_release("v2") == (steps,)
    with pytest.raises(Refused, match=r"session verify a.*train again"):
        weights.check("v2", [steps])


@pytest.mark.parametrize(("last", "target"), [(60, None), (ENDLESS, 400)])
def test_old_unsettled_steps_never_cost_the_oldest_checkpoint(last, target):
    commits = tuple(Base(step=step, manifest=str(step)) for step in (400, 500))
    state = SessionState(commits=commits, audits=AuditFacts(unsettled=((50, last),)))
    due = _due_rollback(
        SimpleNamespace(state=state, effects=IN_A_COMMUNITY, recipe=SimpleNamespace(checkpoint_every=100))
    )
    assert (due and due.target) == target


def test_finished_verdicts_are_bounded_and_still_reach_the_oldest_release():
    facts = AuditFacts()
    for step in range(8, 100):
        suspect = "other" if step == 9 else "liar"
        verdict = LoggedVerdict(
            step=step, target=step - 1, doubted_from=step, reason="why", suspect=suspect, index=step
        )
        facts = facts.with_verdict(verdict)
        assert facts.pending == [verdict]
        facts = facts.rolled_back(step - 1)
    assert [verdict.reason for verdict in facts.verdicts] == [""] * (VERDICTS_MOST + 1)
    assert facts.suspects("other")
    assert unchecked(verdicts=facts.verdicts) == [(8, 10)]


@pytest.mark.parametrize(("recomputed", "left"), [("same", []), ("other", [(1, 100)])])
async def test_a_verification_clears_a_discarded_checkpoint_if_its_replacement_has_the_same_weights(recomputed, left):
    weights, owners = await released_before_a_verdict()
    owner, hashes = owners["a"], {"old": "same", "new": recomputed}

    async def read(manifest):
        return SimpleNamespace(step=100, states={"v": SimpleNamespace(sha256=hashes[manifest])})

    async def update_audits(change):
        pass

    owner.state = replace(owner.state, commits=(Base(step=100, manifest="new"),))
    owner.commits, owner.log = SimpleNamespace(read=read), SimpleNamespace(update_audits=update_audits)
    owner.status = "finished"
    await weights.verified(m.RecordVerification(session="a", first=1, manifests=("new",)), owner)
    assert [(steps.first, steps.last) for steps in weights.of_release("v1")] == left


async def test_a_verification_names_the_checkpoint_that_replaces_a_discarded_one(monkeypatch):
    weights, _ = await released_before_a_verdict()
    valid = tuple(Base(step=step, manifest=f"new-{step}") for step in (50, 100))
    log = SimpleNamespace(state=SessionState(authority=("signed",)), valid=valid)
    monkeypatch.setattr(verification, "ReplayedLog", lambda session: log)
    net = SimpleNamespace(releases=lambda: [SimpleNamespace(unchecked=weights.of_release("v1"))])
    (commit,) = verification._unchecked_commits(net, SimpleNamespace(session="a", entries=(), commits=()))
    assert commit.manifest == "new-100"


async def promote(weights, id):
    await weights.append("add", release=id, unix_s=0)
    await weights.append("promote", release=id, model="m", **weights.accepted(SimpleNamespace(id=id)))


@pytest.mark.parametrize(
    "later", [{"verdicts": (CONVICTION,)}, {"verdicts": (replace(CONVICTION, target=140),), "unchecked": ((1, 140),)}]
)
async def test_steps_that_are_condemned_after_a_promotion_warn_and_are_not_tolerated(later):
    init = Release.source.fget(SimpleNamespace(id="v1", manifest=SimpleNamespace(sha256="other")))
    owners = {"a": session("a"), "b": session("b", init)}
    weights = weights_of(owners)
    await weights.record("v1", *copy_of(owners["a"], Base(step=100, manifest="of-a")))
    await weights.record("v2", *copy_of(owners["b"], Base(step=5, manifest="of-b")))
    await promote(weights, "v1")
    assert not weights.warnings()
    owners["a"] = session("a", **later)
    assert "steps 1 to 100 of session a" in weights.warnings()[0]
    for id in ("v1", "v2"):
        with pytest.raises(Refused, match="steps 1 to 100 of session a"):
            weights.check(id, weights.of_release(id))


async def test_promoted_steps_are_tolerated_in_later_checkpoints_until_a_verdict_discards_them():
    owners = {"a": session("a", unchecked=((10, 20), (150, 160)))}
    weights = weights_of(owners)
    await weights.record("v1", *copy_of(owners["a"], Base(step=100, manifest="100")))
    await promote(weights, "v1")
    weights.check("v2", copy_of(owners["a"], Base(step=140, manifest="140"))[1])
    with pytest.raises(Refused, match=r"computed in steps 150 to 160 of session a\."):
        weights.check("v2", copy_of(owners["a"], Base(step=200, manifest="200"))[1])
    owners["a"] = session("a", unchecked=((10, 20),), verdicts=(replace(CONVICTION, target=15),))
    with pytest.raises(Refused, match=r"computed in steps 16 to 20 of session a\."):
        weights.check("v2", copy_of(owners["a"], Base(step=140, manifest="again"))[1])


async def test_marks_follow_their_session_into_a_continued_store():
    weights, owners = await released_before_a_verdict()
    owners["a"] = owners["continued"] = session("continued", verdicts=(CONVICTION,))
    await weights.outlast(owners["continued"])
    owners.clear()
    assert [(steps.first, steps.last) for steps in weights.of_release("v1")] == [(1, 100)]
