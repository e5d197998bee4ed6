"""Releases: who may have which name, what is deleted, what is the current one, and sessions that begin with one."""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any

import pytest

from dcnr.base.limits import Limits
from dcnr.community.membership.community import Community
from dcnr.community.trust.charter import read_charter
from dcnr.devtools.sim import community
from dcnr.devtools.sim.process import StartArguments
from dcnr.devtools.sim.releases import _added, a_release, stored, weights
from dcnr.devtools.sim.run import dataset
from dcnr.model.analysis import analyse
from dcnr.model.graph import canonical_json, json_bytes
from dcnr.model.model import Model
from dcnr.model.recipe.recipe import Recipe
from dcnr.model.rewrite import TRAINING, rewritten
from dcnr.model.templates import gpt, mlp
from dcnr.orchestrator.orchestrator import OrchestratorMachine
from dcnr.orchestrator.requests.releases import promotion
from dcnr.pnode.pnode import PNodeMachine
from dcnr.protocol import messages as m
from dcnr.protocol.session.release import (
    CURRENT,
    WEIGHTS,
    Release,
    Releases,
    description_key,
    training_key,
    weights_key,
)
from tests.scenarios.stage import Stage

RECIPE = Recipe(steps=6, batch_size=2, microbatches=1, checkpoint_every=1)
OFTEN = Limits(commit_least_s=0.01)
SOON = Limits(request_timeout_s=5.0, token_ttl_s=10.0)


def the_network() -> Model:
    """That of a stage."""
    return analyse(mlp(4, [4], 4).definition())


def upload(stage: Stage, name: str, step: int = 0) -> Release:
    """Put the weights after a step into the store."""
    objects = weights(stage.checkers.oracle, step)
    release = a_release(name, the_network(), objects)
    stage.world.store.objects.update({weights_key(one.sha256): objects[v] for v, one in release.weights.items()})
    stage.ask(m.CreateNetwork(definition=canonical_json(the_network().definition)))
    return release


def create(stage: Stage, release: Release) -> Any:
    """The last reply."""
    return stage.ask(m.CreateRelease(description=release.to_bytes()))[-1]


def names(stage: Stage, name: str = "", newest_format: int = 2) -> list[str]:
    (found,) = stage.ask(m.ListReleases(name=name, newest_format=newest_format))
    return [Release.from_bytes(entry.description).name for entry in found.releases]


def promote(stage: Stage, session: str, step: int, name: str, for_s: float = 3.0) -> Any:
    return stage.ask(m.PromoteSession(session=session, step=step, release=name), for_s=for_s)[-1]


def refused_rollback(stage: Stage, release: Release) -> str:
    (refusal,) = stage.ask(m.RollBackModel(model=release.network_name, release=release.id))
    assert refusal.kind == "Refused"
    return str(refusal.reason)


def roll_back(stage: Stage, release: Release, *, force: bool = False) -> list[str]:
    (found,) = stage.ask(m.RollBackModel(model=release.network_name, release=release.id, force=force))
    return [Release.from_bytes(entry.description).name for entry in found.releases]


def test_a_release_needs_all_its_weights_and_is_created_once() -> None:
    stage = Stage(pnodes=1, recipe=RECIPE, client_at_s=100.0)
    stage.run_for(1.0)
    release = upload(stage, "base")
    vnode, lost = next(iter(release.weights.items()))
    data = stage.world.store.objects.pop(weights_key(lost.sha256))
    refusal = create(stage, release)
    assert (refusal.kind, "missing" in refusal.reason) == ("CorruptObject", True)
    assert names(stage) == []
    stage.world.store.objects[weights_key(lost.sha256)] = data
    partial = replace(release, weights={v: one for v, one in release.weights.items() if v != vnode})
    assert f"{vnode!r} has no weights" in create(stage, partial).reason
    made = create(stage, release)
    assert made.done_bytes == made.size_bytes == release.size_bytes
    assert create(stage, release) == made
    assert names(stage) == names(stage, release.id[:8]) == names(stage, "base") == ["base"]
    assert sum(key.startswith("releases/log/") for key in stage.world.store.objects) == 1


def test_models_sessions_and_releases_cannot_have_the_same_name() -> None:
    stage = Stage(pnodes=1, recipe=RECIPE, client_at_s=100.0)
    stage.run_for(1.0)
    create(stage, upload(stage, "base"))
    other = create(stage, upload(stage, "base", step=1))
    assert other.reason == "name: 'base' is the name of a release, choose another one"
    network = the_network()
    for name, reason in ((network.definition.name, "the name of a model"), (network.id[:6], "the beginning of an id")):
        for asked in (network.id, ""):
            (refusal,) = stage.ask(m.PrepareRelease(name=name, network=asked))
            assert reason in refusal.reason
    (refusal,) = stage.ask(m.PrepareRelease(name="base", network=""))
    assert "the name of another release" in refusal.reason
    assert stage.ask(m.PrepareRelease(name="free", network="")) == [m.ReleasePrepared(token="")]
    (refusal,) = stage.ask(m.PrepareRelease(name=CURRENT, network=network.id))
    assert "always means" in refusal.reason
    model = analyse(replace(mlp(4, [5], 4).definition(), name="base"))
    session = m.CreateSession(
        network=network.id, dataset=dataset(0).id, recipe=json_bytes(RECIPE.to_json()), nonce="n", name="base"
    )
    for request in (m.CreateNetwork(definition=canonical_json(model.definition)), session):
        (refusal,) = stage.ask(request)
        assert refusal.reason == other.reason


def test_a_session_uses_the_weights_of_its_release_where_they_are() -> None:
    """A PNode is lost before the first checkpoint, so the session begins with them again."""
    recipe = replace(RECIPE, checkpoint_every=0)
    stage = Stage(pnodes=2, recipe=recipe, init_from="base", limits=SOON)
    objects = stored("base", the_network(), stage.checkers.oracle, 1, None)
    stage.world.store.objects.update(objects)
    stage.run_until("orchestrator tells: step_done step=1")
    own = {
        key.rpartition("/")[2]
        for key in stage.world.store.objects
        if key.startswith("sessions/") and "/objects/" in key
    }
    assert not own & {key.rpartition("/")[2] for key in objects}
    stage.kill(stage.pnodes[0])
    stage.run_until("log 3: Rollback")
    stage.run_to_end()
    assert stage.client.ended == "finished"

    (found,) = stage.ask(m.ListReleases(name="base"))
    release = Release.from_bytes(found.releases[0].description)
    assert found.releases[0].used_by == (stage.session,)
    (refusal,) = stage.ask(m.DeleteRelease(release=release.id))
    assert (refusal.kind, stage.session in refusal.reason) == ("Refused", True)
    other = a_release("other", the_network(), weights(stage.checkers.oracle) | {"output": b"{}"})
    stage.world.store.objects[weights_key(other.weights["output"].sha256)] = b"{}"  # type: ignore[index]
    create(stage, other)
    stage.ask(m.ControlSession(session=stage.session, action="delete"))
    assert stage.ask(m.DeleteRelease(release=release.id)) == [m.ReleaseDeleted(release=release.id)]
    assert stage.ask(m.DeleteRelease(release=release.id)) == [m.ReleaseDeleted(release=release.id)]
    stage.run_for(SOON.request_timeout_s + SOON.token_ttl_s + 3.0)
    left = {key for key in stage.world.store.objects if key.startswith(WEIGHTS)}
    assert left == {weights_key(one.sha256) for one in other.weights.values()}
    assert names(stage) == ["other"]


@pytest.mark.trial
def test_a_running_session_is_promoted_and_the_model_rolled_back() -> None:
    recipe = replace(RECIPE, steps=400)
    stage = Stage(pnodes=2, recipe=recipe, limits=OFTEN, compute_s=0.02)
    stage.run_till(lambda: len(stage.checkers.state.commits) > 1)
    step = stage.checkers.state.newest().step
    stage.slow_store(0.1)  # Newer checkpoints replace this one before it is copied.
    first = promote(stage, stage.session, step, "first")
    stage.slow_store(0.002)
    (entry,) = first.releases
    release = Release.from_bytes(entry.description)
    assert (entry.promoted, entry.current) == (True, True)
    recipe = release.origin["recipe"]
    assert release.origin == {
        "session": stage.session,
        "step": step,
        "data": "simulated",
        "examples": 50,
        "recipe": recipe,
    }
    assert Recipe.from_bytes(str(recipe).encode()).steps == 400
    assert {v: one.sha256 for v, one in release.weights.items()} == {
        v: one.sha256 for v, one in a_release("", the_network(), weights(stage.checkers.oracle, step)).weights.items()
    }
    assert promote(stage, stage.session, step, "first").releases == (entry,)
    assert "no checkpoint of step 999" in promote(stage, stage.session, 999, "second").reason
    newer = stage.checkers.state.newest().step
    second = Release.from_bytes(promote(stage, stage.session, newer, "second").releases[0].description)
    assert names(stage, CURRENT) == ["second"]
    (refusal,) = stage.ask(m.DeleteRelease(release=second.id))
    assert "is the current one of model" in refusal.reason
    assert roll_back(stage, second) == roll_back(stage, second) == ["first"]
    assert names(stage, CURRENT) == ["first"]
    assert promote(stage, "", 0, "second").releases[0].current
    assert roll_back(stage, second) == ["first"]
    assert "--force" in refused_rollback(stage, release)
    assert names(stage, CURRENT) == ["first"]
    assert roll_back(stage, release, force=True) == []
    (refusal,) = stage.ask(m.ListReleases(name=CURRENT))
    assert refusal.kind == "UnknownName"


@pytest.mark.parametrize(("origin", "shown"), [({"hub": "somebody/base"}, "base"), ({}, "")])
def test_pnodes_and_clients_learn_the_name_under_which_a_model_was_imported(origin: dict[str, str], shown: str) -> None:
    stage = Stage(pnodes=1, recipe=RECIPE, init_from="base")
    objects = weights(stage.checkers.oracle)
    release = replace(a_release("base", the_network(), objects), origin=origin)
    stage.world.store.objects.update(_added(release, the_network(), objects, 1))
    stage.run_until("orchestrator tells: step_done step=1")
    ((name, _),) = stage.pnodes[0].machine.activity().hosted.values()
    assert name == (shown or release.network_name)
    stage.run_to_end()
    stage.kill(stage.orchestrator)
    stage.start(stage.orchestrator)
    stage.run_for(3.0)
    (found,) = stage.ask(m.SessionQuery(session=""))
    assert [(info.model_name, info.init_release) for info in found.sessions] == [(shown, "base")]


def tuned_from_base(model: str = "") -> tuple[Stage, Release, Release]:
    """A stage whose only promoted release, "tuned", was trained from "base". ``model``: another name for the model of "base"."""
    stage = Stage(pnodes=1, recipe=RECIPE, init_from="base", limits=SOON)
    network = analyse(replace(the_network().definition, name=model)) if model else the_network()
    stage.world.store.objects.update(stored("base", network, stage.checkers.oracle, 1, None))
    stage.run_to_end()
    tuned = Release.from_bytes(promote(stage, stage.session, 6, "tuned").releases[0].description)
    return stage, a_release("base", network, weights(stage.checkers.oracle)), tuned


@pytest.mark.parametrize("model", ["", "imported"])
def test_the_first_rollback_returns_to_the_release_with_which_the_session_began(model: str) -> None:
    stage, base, tuned = tuned_from_base(model)
    stage.ask(m.ControlSession(session=stage.session, action="delete"))
    assert roll_back(stage, tuned) == roll_back(stage, tuned) == names(stage, CURRENT) == ["base"]
    assert "it was not trained from a release" in refused_rollback(stage, base)
    # Any orchestrator that reads the log has a current release after every entry.
    entries = [data for key, data in sorted(stage.world.store.objects.items()) if key.startswith("releases/log/")]
    state, currents = Releases(), []
    for entry in entries:
        state.take(entry)
        currents.append(state.current)
    assert all(currents[currents.index(tuned.id) :])
    assert state.promoted == {base.network_name: [base.id]}


def test_a_rollback_does_not_take_another_release_with_the_name_of_a_deleted_base() -> None:
    stage, base, tuned = tuned_from_base()
    stage.ask(m.ControlSession(session=stage.session, action="delete"))
    stage.ask(m.DeleteRelease(release=base.id))
    assert isinstance(create(stage, upload(stage, "base", step=1)), m.ReleaseProgress)
    assert "not trained from a release that still exists" in refused_rollback(stage, tuned)
    assert names(stage, CURRENT) == ["tuned"]


def test_a_rollback_does_not_change_the_current_release_of_another_model() -> None:
    stage, base, tuned = tuned_from_base("imported")
    create(stage, replace(base, name="other"))
    promote(stage, "", 0, "other")
    assert "would replace the current release of another model" in refused_rollback(stage, tuned)


def test_a_rollback_does_not_promote_what_the_charter_forbids(monkeypatch: pytest.MonkeyPatch) -> None:
    stage, _, tuned = tuned_from_base()
    monkeypatch.setattr(promotion, "limits_loss", lambda effects: True)
    assert "only checkpoints of sessions can be promoted" in refused_rollback(stage, tuned)


def test_two_orchestrators_give_a_name_once() -> None:
    stage = Stage(pnodes=1, recipe=RECIPE, client_at_s=100.0, orchestrators=2)
    stage.run_for(3.0)
    releases = [upload(stage, "base", step) for step in (0, 1)]
    stage.run_for(10.0)
    replies: list[Any] = []
    for process, release in zip(stage.orchestrators, releases, strict=True):
        request = m.CreateRelease(description=release.to_bytes())
        stage.world.request(process, request, lambda reply, last: replies.append(reply) if last else None)
    stage.run_for(3.0)
    assert sorted(type(reply).__name__ for reply in replies) == ["Refusal", "ReleaseProgress"]
    assert names(stage) == ["base"]


def test_a_release_that_answers_questions_is_not_deleted() -> None:
    stage = Stage(pnodes=0, recipe=RECIPE, client_at_s=100.0)
    stage.run_for(1.0)
    network = analyse(gpt(layers=1, dim=8, heads=2, vocab=90, context=40).definition())
    stateful = [vnode for vnode, info in rewritten(network, TRAINING).vnodes.items() if info.parameters]
    release = a_release("words", network, dict.fromkeys(stateful, b"{}"))
    stage.world.store.objects.update({weights_key(one.sha256): b"{}" for one in release.weights.values()})
    stage.ask(m.CreateNetwork(definition=canonical_json(network.definition)))
    assert isinstance(create(stage, release), m.ReleaseProgress)
    (untrained,) = stage.ask(m.FollowReplicas(target=network.id))
    assert (untrained.kind, untrained.reason.endswith("or name a release of it: 'words'")) == ("NotFound", True)
    assert isinstance(stage.ask(m.FollowReplicas(target="words"))[0], m.Replicas)
    (refusal,) = stage.ask(m.DeleteRelease(release=release.id))
    assert refusal.reason == "release 'words' is in use: it serves inference requests"


def test_no_weights_are_deleted_while_a_release_cannot_be_read() -> None:
    stage = Stage(pnodes=1, recipe=RECIPE, client_at_s=100.0, limits=SOON)
    stage.run_for(1.0)
    release = upload(stage, "base")
    other = replace(release, name="other")
    for each in (release, other):
        create(stage, each)
    stage.kill(stage.orchestrator)
    description = stage.world.store.objects.pop(description_key(other.id))
    stage.start(stage.orchestrator)
    stage.run_for(2.0)
    stage.ask(m.DeleteRelease(release=release.id))
    stage.run_for(SOON.request_timeout_s + 3.0)
    stage.world.store.objects[description_key(other.id)] = description
    assert names(stage) == ["other"]
    assert {weights_key(one.sha256) for one in other.weights.values()} <= stage.world.store.objects.keys()


def test_a_full_store_is_reported_to_whoever_promotes() -> None:
    stage = Stage(pnodes=1, recipe=RECIPE)
    stage.run_to_end()
    stage.world.store.read_only = True
    refusal = promote(stage, stage.session, 6, "tuned", stage.limits.create_patience_s + 5.0)
    assert (refusal.kind, "the store takes no writes" in refusal.reason) == ("StoreUnavailable", True)
    stage.world.store.read_only = False
    assert promote(stage, stage.session, 6, "tuned").releases[0].current


def test_a_release_that_is_added_again_keeps_its_weights() -> None:
    """Its weights were about to be deleted with the old one."""
    stage = Stage(pnodes=1, recipe=RECIPE, client_at_s=100.0, limits=SOON)
    stage.run_for(1.0)
    release = upload(stage, "base")
    create(stage, release)
    stage.ask(m.DeleteRelease(release=release.id))
    stage.run_for(SOON.request_timeout_s - 1.5)
    stage.ask(m.PrepareRelease(name="base", network=release.network), for_s=0.1)
    stage.slow_store(0.1)
    made = stage.ask(m.CreateRelease(description=release.to_bytes()), for_s=20.0)[-1]
    stage.slow_store(0.002)
    assert isinstance(made, m.ReleaseProgress)
    stage.run_for(2 * SOON.token_ttl_s)
    assert {weights_key(one.sha256) for one in release.weights.values()} <= stage.world.store.objects.keys()
    stage.kill(stage.orchestrator)
    stage.start(stage.orchestrator)
    stage.run_for(2.0)
    assert names(stage) == ["base"]


def test_a_checkpoint_is_promoted_while_its_former_release_is_removed() -> None:
    """Another orchestrator deletes the weights, of which some were already found."""
    stage = Stage(pnodes=2, recipe=replace(RECIPE, checkpoint_every=0), limits=SOON, orchestrators=2)
    stage.run_to_end()
    first = Release.from_bytes(promote(stage, stage.session, 6, "wrong").releases[0].description)
    roll_back(stage, first, force=True)
    stage.ask(m.DeleteRelease(release=first.id), stage.orchestrators[1])
    stage.run_for(SOON.request_timeout_s - 1.2)
    stage.slow_store(0.1)
    second = Release.from_bytes(promote(stage, stage.session, 6, "right", 9.0).releases[0].description)
    stage.slow_store(0.002)
    stage.run_for(SOON.token_ttl_s)
    assert second.weights == first.weights
    assert {weights_key(one.sha256) for one in second.weights.values()} <= stage.world.store.objects.keys()


def test_a_session_begins_with_a_release_whose_model_another_orchestrator_has_registered() -> None:
    stage = Stage(pnodes=1, recipe=RECIPE, client_at_s=100.0, orchestrators=2)
    stage.run_for(3.0)
    assert isinstance(create(stage, upload(stage, "base")), m.ReleaseProgress)
    model = analyse(replace(the_network().definition, name="other"))
    session = m.CreateSession(
        network=model.id, dataset=dataset(0).id, recipe=json_bytes(RECIPE.to_json()), nonce="n", init_from="base"
    )
    for request, reply in (
        (m.CreateNetwork(definition=canonical_json(model.definition)), m.NetworkCreated),
        (session, m.SessionCreated),
    ):
        assert isinstance(stage.ask(request, stage.orchestrators[1])[-1], reply)


class Members(Stage):
    """Two PNodes of different trusted operators, or of one."""

    def __init__(self, operators: int) -> None:
        super().__init__(pnodes=2, recipe=replace(RECIPE, steps=3))
        self.world.store.objects.update(community.certificates([pnode.peer for pnode in self.pnodes[:operators]]))

    def _orchestrator(self, start: StartArguments) -> OrchestratorMachine:
        return OrchestratorMachine(
            peer=start.peer,
            incarnation=start.incarnation,
            addresses=(start.address,),
            secret=start.secret,
            limits=self.limits,
            seed=start.seed,
            **community.orchestrator(start),
        )

    def _pnode(self, start: StartArguments) -> PNodeMachine:
        return PNodeMachine(
            peer=start.peer,
            incarnation=start.incarnation,
            capabilities=start.capabilities,
            bootstrap=("orchestrator:50050",),
            fence=start.fence,
            limits=self.limits,
            seed=start.seed,
            **community.member(start),
        )


@pytest.mark.parametrize(
    ("operators", "limit", "reason"),
    [
        (2, 10**9, ""),
        (
            2,
            0,
            "the charter limits the validation loss of a promoted checkpoint, in thousandths, to 0, and this would be",
        ),
        (1, 10**9, "when PNodes of two trusted operators have computed the same one: found a loss of"),
    ],
)
def test_a_limited_validation_loss_counts_when_two_operators_agree(
    operators: int, limit: int, reason: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    charter = replace(read_charter(community.CHARTER), limits={"validation": limit})
    monkeypatch.setattr(community, "CHARTER", charter.to_bytes())
    stage = Members(operators)
    stage.run_to_end()
    reply = stage.ask(m.PromoteSession(session=stage.session, step=3, release="mine"), for_s=20.0)[-1]
    if reason:
        assert reason in reply.reason
        return
    assert reply.releases[0].current
    monkeypatch.setattr(Community, "charter", replace(charter, limits={"validation": 0}))
    for session, step in (("", 0), (stage.session, 3)):
        assert "to 0, and this would be" in promote(stage, session, step, "mine").reason


@pytest.mark.parametrize("change", ["name", "weights", "generation", "origin"])
def test_a_malformed_release_is_refused(change: str) -> None:
    stage = Stage(pnodes=1, recipe=RECIPE, client_at_s=100.0)
    stage.run_for(1.0)
    release = upload(stage, "base")
    wrong: dict[str, Any] = {"name": 5, "weights": {}, "generation": [1], "origin": {"a": [1]}}
    if change == "weights":
        description = release.to_bytes().replace(next(iter(release.weights.values())).sha256.encode(), b"../../beat")
    else:
        description = release.to_bytes().replace(
            json_bytes({change: getattr(release, change)})[1:-1], json_bytes({change: wrong[change]})[1:-1]
        )
    assert description != release.to_bytes()
    (refusal,) = stage.ask(m.CreateRelease(description=description))
    assert (refusal.kind, "malformed release" in refusal.reason) == ("ProtocolError", True)


def test_what_is_kept_about_a_session_or_release_goes_with_it_and_other_provenance_stays() -> None:
    stage, base, tuned = tuned_from_base()
    kept = Release.from_bytes(promote(stage, stage.session, 6, "kept").releases[0].description)
    machine, objects = stage.orchestrator.machine, stage.world.store.objects
    (before,) = stage.ask(m.GetProvenance(release="kept"))
    assert json.loads(objects[training_key(kept.id)])["machines"].keys() == {stage.pnodes[0].peer}
    machine._clients.targets._fixed_source(the_network(), tuned)
    assert stage.session in machine._effects.nodes.computed_for
    stage.ask(m.ControlSession(session=stage.session, action="delete"))
    for release in (base, tuned):
        assert stage.ask(m.DeleteRelease(release=release.id)) == [m.ReleaseDeleted(release=release.id)]
    stage.run_for(SOON.request_timeout_s + SOON.token_ttl_s + 3.0)
    assert machine._effects.nodes.computed_for == machine._clients.targets._fixed == {}
    assert list(machine._clients.releases.described) == [kept.id]
    assert [key for key in objects if key.startswith("releases/training/")] == [training_key(kept.id)]
    assert json.loads(stage.ask(m.GetProvenance(release="kept"))[0].json) == json.loads(before.json)
    stage.kill(stage.orchestrator)
    stage.start(stage.orchestrator)
    stage.run_for(2.0)
    assert json.loads(stage.ask(m.GetProvenance(release="kept"))[0].json) == json.loads(before.json)


def test_a_checkpoint_that_is_released_again_while_its_release_is_deleted_has_its_training_record() -> None:
    stage, _, tuned = tuned_from_base()
    roll_back(stage, tuned)
    stage.ask(m.DeleteRelease(release=tuned.id))
    assert Release.from_bytes(promote(stage, stage.session, 6, "tuned").releases[0].description) == tuned
    stage.run_for(SOON.request_timeout_s + SOON.token_ttl_s + 3.0)
    assert training_key(tuned.id) in stage.world.store.objects


def test_deletions_that_new_releases_keep_postponing_leave_no_flow_each() -> None:
    stage = Stage(pnodes=1, recipe=RECIPE, client_at_s=200.0, limits=replace(SOON, token_ttl_s=30.0))
    stage.run_for(1.0)
    flows = []
    for step in range(6):
        release = upload(stage, f"v{step}", step)
        create(stage, release)
        assert stage.ask(m.DeleteRelease(release=release.id)) == [m.ReleaseDeleted(release=release.id)]
        stage.run_for(SOON.request_timeout_s + 1.0)
        flows.append(len(stage.orchestrator.machine.flows))
    assert min(flows[3:]) <= max(flows[:2])
    stage.run_for(stage.limits.token_ttl_s)
    assert not [key for key in stage.world.store.objects if key.startswith(WEIGHTS)]
