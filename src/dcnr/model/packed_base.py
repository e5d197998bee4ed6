"""The names of the files with packed weights, and the weight files that are not needed beside the packed form of a
whole base."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from dcnr.ids import Sha256, VNodeId, sha256_of
from dcnr.model.kv_cache_support import matrices_of, precision_for, serving_bytes
from dcnr.model.lora import INT8
from dcnr.model.model import Model, VNodeInfo
from dcnr.model.rewrite import SERVING, TRAINING, rewritten
from dcnr.model.weight_formats import OBJECT, PACKED, WEIGHT_FORMATS


@dataclass(frozen=True, slots=True, kw_only=True)
class PackedBase:
    """The packed file of a whole int8 or GGUF base, which replicas, auditors and training share."""

    name: str
    size_bytes: int
    replaces: frozenset[Sha256]
    """The weight files that have only matrices. Whoever maps the packed file does not read them."""


def packed_rewrites(written: Model, merged: Model | None = None) -> tuple[str, ...]:
    """The rewrites that name a model's packed weights: those of a ``merged`` adapter, or else the same for all that use
    the base."""
    if merged is not None:
        return merged.rewrites
    return () if written.gguf else rewritten(written, TRAINING).rewrites


def packed_name(
    written: Model, rewrites: Sequence[str], files: Mapping[VNodeId, str], vnodes: Sequence[str], precision: str
) -> str:
    """Names the packed weights of ``vnodes``, or of one matrix, by a hash of all that they depend on. ``rewrites``:
    from :func:`packed_rewrites`. ``files``: the names of the weight files."""
    format = WEIGHT_FORMATS[precision]
    facts = [format.known_answer, format.layout, written.id, rewrites, sorted(files.items()), vnodes]
    return sha256_of(json.dumps(facts).encode()) + PACKED


def served_form(written: Model, trained: Model) -> Model:
    """Returns the model whose matrices the training of ``trained`` maps."""
    return rewritten(written, [name for name in SERVING if name in trained.rewrites])


def packed_vnodes(served: Model) -> list[VNodeId]:
    """The VNodes in the packed file of a whole model: those that its logits depend on, in order."""
    needed = served.upstream([served.results[0].node_id])
    return [vnode for vnode in served.order if vnode in needed]


def whole_base(written: Model, served: Model, objects: Mapping[VNodeId, Sha256]) -> PackedBase:
    """Describes the packed file of the model ``written``, as ``served``. ``objects``: all its weights, without an
    adapter."""
    precision, vnodes = precision_for(written, INT8), packed_vnodes(served)
    files = {vnode: f"{sha256}{OBJECT}" for vnode, sha256 in objects.items()}
    packed = {vnode for vnode in vnodes if _has_only_matrices(served.vnodes[vnode])}
    still_read = {sha256 for vnode, sha256 in objects.items() if vnode not in packed}
    return PackedBase(
        name=packed_name(written, packed_rewrites(written), files, vnodes, precision),
        size_bytes=serving_bytes(served, precision)[0],
        replaces=frozenset(objects.values()) - still_read,
    )


def _has_only_matrices(info: VNodeInfo) -> bool:
    in_matrices = {name for names in matrices_of(info) for name in names}
    return all(spec.name in in_matrices for spec in info.parameters)
