"""Releases in the simulated store."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from dcnr.devtools.sim.compute import Oracle, State
from dcnr.ids import sha256_of
from dcnr.model.analysis import analyse
from dcnr.model.graph import canonical_json, json_bytes
from dcnr.model.model import Model
from dcnr.model.recipe.dataset import TokenizerRef
from dcnr.model.rewrite import TRAINING, rewritten
from dcnr.model.templates import gpt
from dcnr.protocol.session.release import Release, WeightsObject, description_key, entry_key, weights_key

SERVED: Final = ("answers one", "answers two")
"""Names of the releases that the inference clients use. The first one is the current one."""


def weights(oracle: Oracle, step: int = 0) -> dict[str, bytes]:
    """The weights after a step as objects of the store, by VNode."""
    states = oracle.state(step)
    return {vnode: State(vnode=vnode, weights=states[vnode], version=0).to_bytes() for vnode in oracle.kernels.stateful}


def a_release(name: str, model: Model, objects: Mapping[str, bytes], tokenizer: TokenizerRef | None = None) -> Release:
    return Release(
        name=name,
        tokenizer=tokenizer,
        network=model.id,
        network_name=model.definition.name,
        rewrites=rewritten(model, TRAINING).rewrites,
        weights={
            vnode: WeightsObject(sha256=sha256_of(data), size_bytes=len(data))  # type: ignore[misc]
            for vnode, data in objects.items()
        },
    )


def stored(name: str, model: Model, oracle: Oracle, number: int, tokenizer: TokenizerRef | None) -> dict[str, bytes]:
    """Return the store objects of a release with a session's initial weights. ``number``: its index in the release log.

    For LoRA it is the base model, and the adapters follow from the seed.
    """
    adapters = oracle.model.adapter_vnodes
    objects = {vnode: data for vnode, data in weights(oracle).items() if vnode not in adapters}
    return _added(a_release(name, model, objects, tokenizer), model, objects, number)


def of_real_size(name: str, model: Model, prefix: str, tokenizer: TokenizerRef | None) -> dict[str, bytes]:
    """Return the store objects of the store's first release, which claims two bytes a parameter. Its weights begin with ``prefix``."""
    counts = {v: sum(p.elements for p in info.parameters) for v, info in rewritten(model, TRAINING).vnodes.items()}
    objects: dict[str, bytes] = {vnode: f"{prefix} {vnode}".encode() for vnode, count in counts.items() if count}
    release = a_release(name, model, objects, tokenizer)
    sized = {vnode: replace(each, size_bytes=2 * counts[vnode]) for vnode, each in release.weights.items()}
    return _added(replace(release, weights=sized), model, objects, 1)


def served(number: int) -> dict[str, bytes]:
    """Return the store objects of :data:`SERVED`, whose entries in the release log start at ``number``. Nobody reads their weights."""
    model = analyse(gpt(layers=1, dim=4, heads=1, vocab=50, context=40).definition())
    stored: dict[str, bytes] = {}
    for name in reversed(SERVED):
        objects: dict[str, bytes] = {
            vnode: f"{name} {vnode}".encode()
            for vnode, info in rewritten(model, TRAINING).vnodes.items()
            if info.parameters
        }
        release = a_release(name, model, objects)
        stored |= _added(release, model, objects, number)
        number += 1
    promoted = {"do": "promote", "release": release.id, "model": release.network_name}
    return stored | {entry_key(number): json_bytes(promoted)}


def _added(release: Release, model: Model, objects: Mapping[str, bytes], number: int) -> dict[str, bytes]:
    return {
        f"networks/{model.id}/definition.json": canonical_json(model.definition),
        **{weights_key(one.sha256): objects[vnode] for vnode, one in release.weights.items()},
        description_key(release.id): release.to_bytes(),
        entry_key(number): json_bytes({"do": "add", "release": release.id, "unix_s": 0.0}),
    }
