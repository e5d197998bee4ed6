"""Releases with LoRA adapters: what refers to a base, and which PNodes may serve them."""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any

import pytest

from dcnr.devtools.sim.releases import a_release
from dcnr.model.analysis import analyse
from dcnr.model.graph import canonical_json
from dcnr.model.lora import LoRA
from dcnr.model.recipe.recipe import FEATURES, LORA_INT8
from dcnr.model.recipe.release_metadata import ADAPTER, MERGED, UNMERGED, derived_origin
from dcnr.model.rewrite import TRAINING, rewritten
from dcnr.model.templates import gpt
from dcnr.orchestrator.inference.merging import must_merge
from dcnr.protocol import messages as m
from dcnr.protocol.session.release import WEIGHTS, Release, weights_key
from tests.orchestrator.test_releases import RECIPE, SOON, create, names, promote, roll_back
from tests.orchestrator.test_replicas import Bench
from tests.scenarios.stage import Stage

NETWORK = analyse(gpt(layers=1, dim=8, heads=2, vocab=90, context=40).definition())
WITHOUT_KERNELS = tuple(name for name in FEATURES if name != LORA_INT8)
ADAPTED = rewritten(NETWORK, (*TRAINING, LoRA(2).rewrite))


def upload(stage: Stage, name: str, parent: Release | None = None) -> Release:
    """Puts the weights of a base, or of an adapter that derives from ``parent``, into the store."""
    objects = {vnode: f"{name} {vnode}".encode() for vnode in (ADAPTED.adapter_vnodes if parent else ADAPTED.frozen)}
    release = a_release(name, NETWORK, objects)
    stage.world.store.objects.update({weights_key(one.sha256): objects[v] for v, one in release.weights.items()})
    if parent is None:
        return release
    origin = derived_origin(parent, adapter=True)
    return replace(release, weights={**parent.weights, **release.weights}, rewrites=ADAPTED.rewrites, origin=origin)


def with_base(**options: Any) -> tuple[Stage, Release]:
    stage = Stage(**{"pnodes": 0, "recipe": RECIPE, "client_at_s": 1000.0, "limits": SOON} | options)
    stage.run_for(3.0)
    stage.ask(m.CreateNetwork(definition=canonical_json(NETWORK.definition)))
    create(stage, base := upload(stage, "base"))
    return stage, base


def test_an_adapter_needs_exactly_the_weights_of_a_complete_release() -> None:
    stage, base = with_base()
    create(stage, adapter := upload(stage, "adapter", base))
    good = upload(stage, "native", base)
    for wrong, reason in (
        (replace(good, origin={}), "a complete release as its base"),
        (replace(good, origin={"base_id": adapter.id}), "a complete release as its base"),
        (replace(base, name="native", origin=good.origin), "needs LoRA settings"),
        (replace(good, weights={**good.weights, **upload(stage, "other").weights}), "other weights than those of its"),
        (replace(good, rewrites=(*good.rewrites, "trim_padding")), "only for sessions"),
    ):
        assert reason in create(stage, wrong).reason
    assert create(stage, good).size_bytes == good.own_bytes < good.size_bytes


def test_versions_that_would_take_an_adapter_for_its_base_refuse_it_and_still_list_the_others() -> None:
    stage, base = with_base()
    create(stage, adapter := upload(stage, "adapter", base))
    assert [json.loads(one.to_bytes())["format"] for one in (base, adapter)] == [1, 2]
    assert (names(stage), names(stage, newest_format=0)) == (["base", "adapter"], ["base"])


def test_a_base_outlives_its_adapters_and_is_where_rollbacks_end() -> None:
    stage, base = with_base()
    create(stage, first := upload(stage, "first", base))
    create(stage, second := upload(stage, "second", first))
    promote(stage, "", 0, "second")
    stage.ask(m.DeleteRelease(release=first.id))
    stage.kill(stage.orchestrator)
    stage.start(stage.orchestrator)
    stage.run_for(3.0)
    (refusal,) = stage.ask(m.DeleteRelease(release=base.id))
    assert "is the base of the adapter 'second'" in refusal.reason
    assert roll_back(stage, second) == ["base"]
    stage.ask(m.DeleteRelease(release=second.id))
    stage.run_for(SOON.request_timeout_s + SOON.token_ttl_s + 3.0)
    left = {key for key in stage.world.store.objects if key.startswith(WEIGHTS)}
    assert left == {weights_key(one.sha256) for one in base.weights.values()}


@pytest.mark.trial
def test_of_two_orchestrators_one_adds_an_adapter_or_the_other_deletes_its_base() -> None:
    outcomes = set()
    for delay_ms in range(0, 400, 20):
        stage, base = with_base(orchestrators=2)
        adding, deleting = stage.orchestrators
        request = m.CreateRelease(description=upload(stage, "adapter", base).to_bytes())
        stage.world.request(adding, request, lambda *_: None)
        stage.run_for(delay_ms / 1000)
        stage.world.request(deleting, m.DeleteRelease(release=base.id), lambda *_: None)
        stage.run_for(3.0)
        outcomes.add(tuple(names(stage)))
    assert outcomes == {(), ("base", "adapter")}


def test_a_pnode_without_kernels_serves_no_unmerged_release_so_a_new_one_is_merged() -> None:
    stage, base = with_base(pnodes=1)
    uploaded = upload(stage, "early", base)
    create(stage, early := replace(uploaded, origin={**uploaded.origin, ADAPTER: UNMERGED}))
    (pnode,) = stage.pnodes
    stage.kill(pnode)
    pnode.capabilities = replace(pnode.capabilities, features=WITHOUT_KERNELS)
    stage.start(pnode)
    stage.run_for(10.0)
    for release, form in ((early, UNMERGED), (replace(early, name="late"), MERGED)):
        assert Release.from_bytes(create(stage, release).releases[0].description).origin[ADAPTER] == form
    assert "without the native kernels" in stage.ask(m.FollowReplicas(target="early"))[-1].reason
    assert stage.ask(m.FollowReplicas(target="late"))[-1].replicas


@pytest.mark.parametrize(
    ("pnodes", "merged"),
    [
        ((), False),
        (("torch trusted asleep", "native"), True),
        (("torch trusted", "native trusted"), False),
        (("torch trusted", "native trusted small"), True),
        (("torch trusted", "native trusted small", "native"), True),
        (("torch trusted small", "native"), True),
        (("torch", "native trusted small"), True),
        (("torch", "native trusted small", "native"), False),
        (("torch small", "native trusted small"), False),
    ],
)
def test_an_adapter_is_merged_if_only_pnodes_without_kernels_could_serve_or_audit_it(
    pnodes: tuple[str, ...], merged: bool
) -> None:
    bench = Bench()
    for name in pnodes:
        features, memory_bytes = (
            WITHOUT_KERNELS if "torch" in name else tuple(FEATURES),
            1 << (20 if "small" in name else 30),
        )
        bench.join(name, operator="operator" if "trusted" in name else "", features=features, memory_bytes=memory_bytes)
        bench.effects.nodes[name].linked = "asleep" not in name
    bench.effects.community = object()
    assert must_merge(NETWORK, bench.effects) == merged
