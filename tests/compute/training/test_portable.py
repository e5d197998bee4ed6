"""The kernels of the portable class compute what torch's own compute, up to rounding."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest

from dcnr.model.types import CATALOGUE
from tests.compute.training.test_environment import portable_machine

pytestmark = pytest.mark.trial


@portable_machine
def test_portable_kernels_are_those_of_torch_up_to_rounding() -> None:
    most = {"float32": 2e-6, "float64": 1e-13, "bfloat16": 2e-2}
    program = [sys.executable, "-W", "error", "-m", "tests.compute.training.portable_kernels", *most]
    done = subprocess.run(program, capture_output=True, text=True, timeout=100)
    assert done.returncode == 0, done.stderr
    apart = json.loads(done.stdout)
    assert set(apart) == set(most)
    assert {
        f"{case} {dtype}": distance
        for dtype, cases in apart.items()
        for case, distance in cases.items()
        if not distance <= most[dtype]
    } == {}


@portable_machine
def test_a_placement_changes_no_bit_of_portable_kernels() -> None:
    program = (
        "from dcnr.compute.training.environment import prepare\n"
        "prepare(1, portable=True)\n"
        "import numpy as np, dcnr\n"
        "from dcnr.compute.oracle import Trainer\n"
        "from dcnr.model.recipe.recipe import Recipe\n"
        "graph = dcnr.templates.gpt(layers=3, dim=64, heads=2, vocab=64, context=16, dropout=0.1)\n"
        "tokens = np.random.default_rng(0).integers(0, 64, (16, 17))\n"
        "data = {'tokens': tokens[:, :-1], 'targets': tokens[:, 1:]}\n"
        "images = dcnr.Graph('images')\n"
        "hidden = images.conv2d(images.input('x', [2, 9, 8], 'float32'), out_channels=8, kernel_size=3, padding=1)\n"
        "hidden = images.maxpool2d(images.relu(images.groupnorm(hidden, num_groups=2)), kernel_size=2)\n"
        "hidden = images.conv1d(images.reshape(hidden, target_shape=[8, -1]), out_channels=4, kernel_size=5, groups=2)\n"
        "images.cost('ce_logits', images.linear(images.flatten(hidden), out_dim=5), target='y')\n"
        "random = np.random.default_rng(0)\n"
        "pictures = {'x': random.normal(size=(16, 2, 9, 8)).astype('float32'), 'y': random.integers(0, 5, 16)}\n"
        "def trained(graph, data, placement):\n"
        "    trainer = Trainer(graph, Recipe(steps=3), data, placement=placement)\n"
        "    trainer.run(3)\n"
        "    return trainer.state_objects()\n"
        "for graph, data in ((graph, data), (images, pictures)):\n"
        "    apart = Trainer(graph, Recipe(steps=3), data).model.order\n"
        "    placement = {vnode: str(number) for number, vnode in enumerate(apart)}\n"
        "    assert trained(graph, data, None) == trained(graph, data, placement)\n"
    )
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=100)
    assert done.returncode == 0, done.stderr


@portable_machine
@pytest.mark.trial(long=True)
def test_the_probes_of_node_types_give_their_stored_digests() -> None:
    stored = {kind.name: kind.probe.digest for kind in CATALOGUE.values() if kind.probe is not None}
    program = (
        "import sys\n"
        "from dcnr.compute.training.environment import prepare\n"
        "prepare(1, portable=True)\n"
        "from dcnr.compute.training.node_probes import probe_digest\n"
        "print(*map(probe_digest, sys.argv[1:]))\n"
    )
    printed = subprocess.check_output([sys.executable, "-c", program, *stored], text=True, timeout=100)
    assert dict(zip(stored, printed.split(), strict=True)) == stored != {}
