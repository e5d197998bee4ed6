"""What a later version adds takes few files, and changes nothing for the models that do not use it."""

import json
import logging
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import torch
from safetensors.numpy import save_file

import dcnr.compute.inference.layers
import dcnr.compute.kernels.formats
from dcnr.base.limits import LIMITS
from dcnr.compute.inference.engine import Engine
from dcnr.compute.inference.layers import kernel_family
from dcnr.compute.inference.model_runner import load
from dcnr.compute.inference.serving_class import find_backend
from dcnr.compute.oracle import Trainer
from dcnr.compute.training import portable
from dcnr.compute.training.library_probes import library_results
from dcnr.compute.training.node_probes import probe_digest
from dcnr.errors import ComputeError
from dcnr.model import compatibility, types
from dcnr.model.analysis import analyse
from dcnr.model.builder import Graph
from dcnr.model.inference_memory import CacheCost, cache_cost
from dcnr.model.kv_cache_support import serving_bytes
from dcnr.model.recipe.recipe import Recipe
from dcnr.model.released import RELEASED
from dcnr.model.templates import llama
from dcnr.model.weight_formats import WEIGHT_FORMATS
from dcnr.protocol.messages import Ask, Sampling
from tests.compute.inference.texts import module_of, text_of, weights_of
from tests.extensions.catalogue import ROW_MAJOR, RUNNING_SUM, SOFTSIGN

HERE = Path(__file__).parent
LLAMA = llama(layers=1, dim=32, heads=2, vocab=50, context=24).definition()
RELEASED_CLASSES = {"int8": "f4a903751bc3", "fp16": "c1d4f8ee5d71", "float32": "4eab95d3a70f"}
"""The fingerprints with which 0.2 and 0.3 serve Llama."""


@pytest.fixture
def later(monkeypatch):
    for package in (dcnr.compute.inference.layers, dcnr.compute.kernels.formats):
        monkeypatch.setattr(package, "__path__", [*package.__path__, str(HERE / package.__name__.rpartition(".")[2])])
    monkeypatch.setitem(WEIGHT_FORMATS, ROW_MAJOR.name, ROW_MAJOR)

    def add(kind):
        for table in (types._types, types._by_any_name):
            monkeypatch.setitem(table, kind.name, kind)

    add(SOFTSIGN)
    add(RUNNING_SUM)
    return add


def model_with(kind):
    graph = Graph(kind)
    x = graph.embedder(graph.input("tokens", [24], "int64"), vocab_size=50, dim=40)
    logits = graph.linear(getattr(graph, kind)(graph.linear(x, out_dim=40)), out_dim=50)
    graph.output("logits", logits)
    graph.cost("ce_logits", logits, target="targets")
    return graph.definition()


def served(definition, folder, precision="float32"):
    """The model as a serving process loads it."""
    by_vnode = {}
    for key, array in weights_of(definition).items():
        vnode, name = key.split(".", 1)
        by_vnode.setdefault(vnode, {})[f"param.{name}"] = array
    for vnode, arrays in by_vnode.items():
        save_file(arrays, folder / vnode)
    files = {vnode: str(folder / vnode) for vnode in by_vnode}
    settings = {"files": files, "precision": precision, "packed_folder": str(folder), "positions": 640}
    settings |= {"rewrites": (), "vocabulary": 0, "parts": (), "part": 0}
    return load(analyse(definition), settings, find_backend(precision, 1))


def assert_logits_of_training(runner, definition, slot=0):
    text = text_of(definition, 24)
    rows = [(slot, position, token) for position, token in enumerate(text)]
    logits = np.concatenate([runner.decoder.step(part)[0] for part in (rows[:9], rows[9:10], rows[10:])])
    with torch.no_grad():
        expected = module_of(definition)(torch.tensor([text]))[0]
    np.testing.assert_allclose(logits, expected, rtol=1e-4, atol=1e-4)


@pytest.mark.trial
def test_a_kernel_family_changes_the_class_of_no_other_model(later, tmp_path):
    assert {name: served(LLAMA, tmp_path, name).serving_class for name in RELEASED_CLASSES} == RELEASED_CLASSES
    runner = served(model_with("softsign"), tmp_path)
    assert_logits_of_training(runner, model_with("softsign"))
    # This digest has no fact of the CPU, so the kernel has run natively.
    assert runner.serving_class == "a98d7cb59d48"


def test_a_family_that_fails_its_known_answer_test_affects_only_its_models(later, tmp_path, monkeypatch, caplog):
    wrong = replace(kernel_family("softsign"), known_answer="000000000000")
    monkeypatch.setattr("dcnr.compute.inference.layers.softsign.FAMILY", wrong)
    monkeypatch.setattr("dcnr.compute.inference.model_runner._load_torch", lambda backend: "this CPU")
    with caplog.at_level(logging.WARNING):
        runner = served(model_with("softsign"), tmp_path)
    assert runner.decoder.backend.target is None
    assert "expected 000000000000" in caplog.text
    assert_logits_of_training(runner, model_with("softsign"))
    assert served(LLAMA, tmp_path).serving_class == RELEASED_CLASSES["float32"]


def test_a_weight_format_is_a_row_and_a_packing(later, tmp_path):
    for _ in ("packed", "mapped from the cache file"):
        runner = served(LLAMA, tmp_path, ROW_MAJOR.name)
        assert runner.serving_class == ROW_MAJOR.known_answer
        assert_logits_of_training(runner, LLAMA)


def test_state_per_sequence_is_counted_and_starts_as_zeros_in_each_use_of_a_slot(later, tmp_path):
    definition = model_with("running_sum")
    stateless = serving_bytes(analyse(model_with("softsign")), "int8")
    assert serving_bytes(analyse(definition), "int8") == stateless
    assert cache_cost(analyse(definition), "int8") == CacheCost(position=0, sequence=40 * 4)
    runner = served(definition, tmp_path)
    for slot in (0, 1, 0):
        runner.decoder.kv_cache.free(slot)
        assert_logits_of_training(runner, definition, slot)


def test_requests_with_a_common_prefix_do_not_share_state_per_sequence(later, tmp_path):
    runner = served(model_with("running_sum"), tmp_path)
    engine = Engine(slots=range(runner.slots), kv_tokens=640, context=24, limits=LIMITS, stateful=runner.stateful)
    ask = Ask(serving="", token="", prompt=tuple(range(12)), max_tokens=6, sampling=Sampling(seed=3), logprobs=1)

    def responses(count):
        found = {number: [] for number in range(count)}
        for number in found:
            engine.add_request(number, ask)
        while engine.ready:
            for number, chunk in engine.step(runner)[1]:
                found[number] += chunk.logprobs
        return list(found.values())

    (alone,) = responses(1)
    assert len(alone) == 6
    assert responses(6) == [alone] * 6


def test_a_probe_concerns_only_the_models_with_its_type(later, monkeypatch):
    def train(definition):
        tokens = np.array([text_of(definition, 24)])
        return list(
            Trainer(
                definition, Recipe(steps=1, batch_size=1, microbatches=1), {"tokens": tokens, "targets": tokens}
            ).run(1)
        )

    model = model_with("softsign")
    needs = [compatibility.needed([analyse(each)]) for each in (LLAMA, model)]
    later(replace(SOFTSIGN, probe=replace(SOFTSIGN.probe, digest=probe_digest("softsign"))))
    assert [needed <= set(compatibility.offered()) for needed in needs] == [True, False]
    monkeypatch.setattr(portable, "revision", lambda: portable.REVISION)
    assert train(model)
    later(SOFTSIGN)
    assert train(LLAMA)
    with pytest.raises(ComputeError, match="the portable probe of node type 'softsign' gave"):
        train(model)


def test_the_probes_that_name_the_portable_class_are_frozen():
    stored = json.loads((HERE.parents[1] / "docs/reference/numeric/amd-epyc-25-1.json").read_text())["kernels"]
    assert {name for name, _ in library_results()} <= set(stored)


def test_each_later_built_in_type_has_a_probe():
    covered = {*RELEASED, "conv1d", "conv2d", "groupnorm", "maxpool2d", "avgpool2d"}
    without = {
        kind.name for kind in types.CATALOGUE.values() if not kind.package and (kind.probe is None or kind.probe.keys)
    }
    assert without == covered & set(types.CATALOGUE)
