"""Training maps the packed file that serves its base, and keeps activations only within its spare memory."""

import gc
import hashlib
import math
import weakref

import numpy as np
import pytest

from dcnr.compute.inference.compiler import Backend
from dcnr.compute.inference.model_runner import load
from dcnr.compute.kernels.target import find_target
from dcnr.compute.qlora.base import FrozenBase
from dcnr.errors import ComputeError
from dcnr.model import templates
from dcnr.model.analysis import analyse
from dcnr.model.rewrite import TRAINING, rewritten
from tests.compute.qlora.microbatches import (
    ALL,
    Pipeline,
    base_of,
    examples,
    model_of,
    random_weights,
    state_object,
)

pytestmark = pytest.mark.portable


SIZES = {"layers": 4, "dim": 48, "heads": 4, "vocab": 100, "context": 256}


def stored(network, weights, folder):
    files = {}
    for vnode in network.frozen:
        data = state_object(weights[vnode])
        files[vnode] = str(path := folder / hashlib.sha256(data).hexdigest())
        path.write_bytes(data)
    return files


@pytest.mark.parametrize("template", ["gpt", "llama", "published"])
def test_training_maps_the_file_that_serving_has_written(template, tmp_path):
    graph = getattr(templates, template)(**SIZES)
    written, network = analyse(graph.definition()), model_of(graph)
    files = stored(network, weights := random_weights(network), tmp_path)
    settings = {
        "precision": "int8", "parts": [], "part": 0, "positions": 64, "vocabulary": 0, "files": files,
        "rewrites": list(rewritten(written, TRAINING).rewrites), "packed_folder": str(tmp_path),
    }  # fmt: skip
    load(written, settings, Backend(target=find_target()))
    (packed,) = tmp_path.glob("*.packed")
    inode = packed.stat().st_ino

    base, expected = FrozenBase.mapped(written, network, files), base_of(network, weights)
    assert [file.stat().st_ino for file in tmp_path.glob("*.packed")] == [inode]
    assert (base.matrices.keys(), base.others.keys()) == (expected.matrices.keys(), expected.others.keys())
    for key, matrix in base.matrices.items():
        assert not matrix.arrays["weights"].flags.writeable
        assert np.array_equal(matrix.arrays["weights"], expected.matrices[key].arrays["weights"])


def test_a_stage_packs_only_its_own_weights_and_names_a_damaged_file(tmp_path):
    graph = templates.llama(**SIZES)
    written, network = analyse(graph.definition()), model_of(graph)
    files = stored(network, random_weights(network), tmp_path)
    own = {vnode: files[vnode] for vnode in ("head", "final_rmsnorm")}
    base = FrozenBase.mapped(written, network, own)
    assert ([*base.matrices], [*base.others]) == (["head.weight"], ["final_rmsnorm.weight"])
    with pytest.raises(ComputeError, match="frozen weights of VNode head cannot be read: truncated header"):
        FrozenBase(network).add("head", state_object(random_weights(network)["head"])[:20])


@pytest.mark.trial
def test_activations_are_kept_as_far_as_the_spare_memory_goes_and_freed_when_it_shrinks():
    network = model_of(templates.llama(**SIZES))
    pipeline = Pipeline(network, random_weights(network), host_of=lambda group: str(group // 9))

    def used(length, spare_bytes):
        """Returns the number of kernel groups that are recomputed, and the bytes that the first stage has touched."""
        passes = pipeline.forward(*examples([length], 256, 100), spare_bytes=spare_bytes)
        pipeline.backward(passes)
        saved = passes[0].saved
        return sum(size > 0 for size in saved.plan.group_bytes.values()), saved.slot.touched_bytes

    (recomputed, least), (none, most) = used(256, 0), used(256, ALL)
    assert (recomputed, none) == (8, 0)
    half = math.ceil((most - least) / 2)
    assert used(256, half) == (4, least + half)
    assert used(128, half)[0] == 0, "a shorter example needs less"
    assert used(256, 0) == (8, least)


def test_an_abandoned_microbatch_frees_its_memory_without_the_garbage_collector():
    network = model_of(templates.published(**SIZES))
    pipeline = Pipeline(network, random_weights(network), host_of=lambda group: str(group // 9))
    gc.disable()
    try:
        memory = weakref.ref(pipeline.forward(*examples([9], 256, 100))[0].saved.slot.memory)
        assert memory() is None
    finally:
        gc.enable()
