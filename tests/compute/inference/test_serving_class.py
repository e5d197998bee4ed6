"""The known-answer test at start, and the serving classes that follow from it."""

import functools
import importlib
import sys
from dataclasses import replace

import pytest

from dcnr.base.installation import extra_command
from dcnr.compute.inference import serving_class as classes
from dcnr.compute.inference.serving_class import find_backend, serving_class
from dcnr.compute.kernels import binding, target
from dcnr.model.weight_formats import WEIGHT_FORMATS
from tests.compute.inference.test_equal_bits import KNOWN_ANSWERS, model_of

pytestmark = pytest.mark.portable


LLAMA = model_of("llama")


@pytest.mark.trial
def test_each_precision_has_one_class_for_all_threads():
    found = [
        {serving_class(LLAMA, precision, find_backend(precision, threads)) for threads in (1, 3)}
        for precision in WEIGHT_FORMATS
    ]
    assert found == [{known} for known in KNOWN_ANSWERS.values()]
    assert len(set(KNOWN_ANSWERS.values())) == len(KNOWN_ANSWERS)
    assert KNOWN_ANSWERS.keys() >= {"int8", "fp16", "float32"}
    assert find_backend("int8", 3).target is not None


def test_a_machine_that_computes_one_other_bit_falls_back_and_says_why(monkeypatch):
    monkeypatch.setattr("dcnr.compute.inference.layers.base_attention.QK_EPS", 2e-6)
    backend = find_backend("int8", 2)
    assert (backend.target, backend.threads) == (None, 2)
    assert "known-answer test of the family base in int8" in backend.fallback
    assert f"expected {KNOWN_ANSWERS['int8']}" in backend.fallback


@pytest.mark.parametrize(("precision", "activations"), [("int8", "float32"), ("fp16", "int16")])
def test_a_format_whose_dtypes_do_not_fit_its_packing_is_refused(monkeypatch, precision, activations):
    monkeypatch.setitem(WEIGHT_FORMATS, precision, replace(WEIGHT_FORMATS[precision], activation_dtype=activations))
    assert "takes int8 weights with int16 activations" in find_backend(precision, 1).fallback


def test_an_llvmlite_with_another_api_leads_to_the_fallback(monkeypatch):
    monkeypatch.delattr("llvmlite.binding.create_new_module_pass_manager")
    monkeypatch.setattr(target, "_cache_folder", None)
    monkeypatch.setattr(binding, "_compiled", binding._compiled.__wrapped__)
    assert "this version of llvmlite does not fit" in find_backend("int8", 1).fallback


def test_without_llvmlite_the_fallback_says_what_to_install(monkeypatch):
    monkeypatch.setattr(target, "_llvm", target._llvm.__wrapped__)
    monkeypatch.setattr(classes, "find_target", target.find_target.__wrapped__)
    monkeypatch.setattr(importlib, "import_module", lambda name: __import__("no_such_package"))
    # Windows has other quotes, and its Python may have no pip.
    command = extra_command("light") if sys.platform == "win32" else "pip install 'llvmlite"
    assert command in find_backend("int8", 1).fallback


def test_torch_has_a_class_for_each_cpu():
    fallback, native = find_backend("int8", 1, "pentium"), find_backend("int8", 1)
    found = {serving_class(LLAMA, "int8", backend, cpu) for backend in (fallback, native) for cpu in "ab"}
    assert len(found - {KNOWN_ANSWERS["int8"]}) == 4


@pytest.mark.trial
def test_cached_machine_code_gives_the_known_answer_and_a_damaged_file_is_replaced(monkeypatch, tmp_path):
    optimized, optimize = [], target.optimize
    monkeypatch.setattr(target, "_cache_folder", tmp_path / "kernels")
    monkeypatch.setattr(target, "optimize", lambda *arguments: optimized.append(optimize(*arguments)))

    def compiled_by_a_new_process():
        optimized.clear()
        monkeypatch.setattr(binding, "_compiled", functools.cache(binding._compiled.__wrapped__))
        assert find_backend("int8", 1).fallback == ""
        return len(optimized)

    count = compiled_by_a_new_process()
    files = sorted((tmp_path / "kernels").iterdir())
    assert count == len(files) > 10
    whole = files[0].read_bytes()
    files[0].write_bytes(whole[:-1])
    assert compiled_by_a_new_process() == 1
    assert files[0].read_bytes() == whole
