"""Adapters that are trained on an int8 base have the same bits on every CPU, with any threads, checkpointing and parallelism.

The digests are stored. ``python -m tests.compute.qlora.test_equal_bits`` adds the missing ones. A stored one never changes: audits and
``session verify`` depend on these bits.
"""

import json
import os
import platform
import subprocess
import sys
from dataclasses import replace
from functools import cache
from pathlib import Path

import pytest

from dcnr.compute.qlora.engines import int8_engines
from dcnr.model import templates
from dcnr.model.graph import canonical_json
from dcnr.model.lora import LoRA
from dcnr.model.recipe.hyperparameters import with_home_links
from tests.aarch64 import CPUS, aarch64_python
from tests.compute.formats.tiny_models import TINY
from tests.compute.inference.test_equal_bits import CONFIGS, IN_CI, TEMPLATES, graph_of
from tests.compute.kernels.running import RUNNABLE
from tests.compute.qlora.sessions import ALL, RECIPE, Session, digest
from tests.portable import HAS_TORCH

pytestmark = pytest.mark.portable

NAMES = [*CONFIGS, *TINY, *(f"template {name}" for name in TEMPLATES)]
FILE = Path(__file__).with_name("digests.json")
DIGESTS = json.loads(FILE.read_text())
LENGTH = 75
ROOT = Path(__file__).parents[3]
SOME = 600_000
"""Spare bytes with which some kernel groups keep their activations, and others do not."""


@cache
def session_of(name):
    if name in CONFIGS or name in TINY:
        graph = graph_of(name, LENGTH)
    else:
        options = {"dropout": 0.1} if name == "template gpt" else {}
        make = getattr(templates, name.removeprefix("template "))
        graph = make(layers=2, dim=96, heads=4, vocab=333, context=LENGTH, **options)
    return Session(graph.definition())


def in_another_process(python, names):
    """Returns the architecture and the digests of a process that must not import torch."""
    done = subprocess.run(
        [*python, "-m", "tests.compute.qlora.sessions"],
        input=b"\n".join(canonical_json(session_of(name).definition) for name in names),
        cwd=ROOT,
        env=os.environ | {"PYTHONPATH": str(ROOT / "src")},
        capture_output=True,
        timeout=1500,
        check=False,
    )
    assert done.returncode == 0, done.stderr.decode()
    return done.stdout.decode().split()


def test_every_family_and_template_has_a_digest():
    assert sorted(DIGESTS) == sorted(NAMES)
    assert len(set(DIGESTS.values())) == len(DIGESTS)


@pytest.mark.trial
@pytest.mark.parametrize(
    "name",
    [
        pytest.param(n, marks=() if n == "template gpt" else pytest.mark.trial(long=n not in ("gpt2", "gemma3_text")))
        for n in NAMES
    ],
)
def test_threads_checkpointing_and_parallelism_change_no_bit(name):
    session = session_of(name)
    found = {
        "one machine": session.data_parallel(int8_engines(1)),
        "some activations kept": session.data_parallel(int8_engines(2), spare_bytes=SOME),
        "group": session.data_parallel(int8_engines(3), hosts=("a", "", "b"), spare_bytes=ALL),
    }
    if HAS_TORCH:  # The harness of pipelines passes torch tensors between its stages.
        from tests.compute.qlora.stages import Stages

        found |= {
            "one stage": Stages(session, int8_engines(4), "a", ALL).trained(),
            "two stages": Stages(session, int8_engines(1), "ab", SOME).trained(),
            "many segments": Stages(session, int8_engines(1), "abcabcabc").trained(),
        }
    assert {how: digest(objects) for how, objects in found.items()} == dict.fromkeys(found, DIGESTS[name])


@pytest.mark.trial
@pytest.mark.parametrize("name", IN_CI)
def test_the_kernels_of_the_newer_families_keep_their_bits(name):
    assert digest(session_of(name).data_parallel(int8_engines(2))) == DIGESTS[name]


@pytest.mark.parametrize("target", [name for name in RUNNABLE if name != "native"])
@pytest.mark.parametrize("name", [pytest.param(n, marks=pytest.mark.trial(long=n != "template gpt")) for n in NAMES])
def test_the_instruction_set_changes_no_bit(name, target):
    assert digest(session_of(name).data_parallel(int8_engines(2, target))) == DIGESTS[name]


@pytest.mark.trial
@pytest.mark.parametrize("target", RUNNABLE)
def test_the_bits_of_home_links_depend_on_no_machine(target):
    session = Session(
        session_of("template gpt").definition,
        with_home_links(replace(RECIPE, steps=5, lora=LoRA(3, 6, base_precision="int8"))),
    )
    hosts = ("a", "") if target == "native" else ("",)
    assert digest(session.data_parallel(int8_engines(2, target), hosts=hosts)) == "b73980aad1b3"


@pytest.mark.trial
def test_contributors_and_updaters_import_no_torch():
    assert in_another_process([sys.executable], ["qwen3"]) == [platform.machine(), DIGESTS["qwen3"]]


@pytest.mark.timeout(1500)
@pytest.mark.parametrize(
    ("names", "level"),
    [
        pytest.param(["template gpt"], "i8mm", marks=pytest.mark.trial, id="one"),
        *(pytest.param(NAMES, level, marks=pytest.mark.trial(long=True), id=f"all-{level}") for level in CPUS),
    ],
)
def test_aarch64_has_the_same_bits(names, level):
    """One model is enough to run every kernel, because the process begins with the known-answer test."""
    assert in_another_process(aarch64_python(level), names) == ["aarch64", *(DIGESTS[name] for name in names)]


if __name__ == "__main__":
    found = {name: DIGESTS.get(name) or digest(session_of(name).data_parallel(int8_engines(1))) for name in NAMES}
    FILE.write_text(json.dumps(found, indent=2) + "\n")
