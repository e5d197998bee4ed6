from __future__ import annotations

import hashlib

import pytest
import torch

from dcnr.compute.training import numeric_class

pytestmark = pytest.mark.trial


@pytest.fixture(scope="module")
def measured() -> tuple[str, tuple[str, ...], float]:
    return numeric_class.measure(1)


def test_another_bit_of_a_kernel_is_another_class(
    monkeypatch: pytest.MonkeyPatch, measured: tuple[str, tuple[str, ...], float]
) -> None:
    fixed = numeric_class.probe_input

    def shifted(name, *arguments, **named):  # type: ignore[no-untyped-def]
        value = fixed(name, *arguments, **named)
        return value.nextafter(value + 1) if name == "shift" else value

    monkeypatch.setattr(numeric_class, "probe_input", shifted)
    assert numeric_class.measure(1)[0] != measured[0]


def test_the_class_of_sessions_that_exist_is_hashed_as_ever(measured: tuple[str, tuple[str, ...], float]) -> None:
    """Its facts in their order, and the kernels' results one after another without their names."""
    name, facts, gflops = measured
    assert gflops > 0
    assert name == hashlib.sha256("\n".join(facts).encode()).hexdigest()
    assert [fact.partition("=")[0] for fact in facts] == [
        "torch",
        "numpy",
        "libc",
        "machine",
        "cpu_vendor",
        "cpu_capability",
        "threads",
        "kernels",
    ]
    digest = hashlib.sha256()
    results = list(numeric_class._results())
    for _, tensor in results:
        digest.update(tensor.detach().contiguous().reshape(-1).view(torch.uint8).numpy())
    assert facts[-1] == f"kernels={digest.hexdigest()}"
    assert len(results) == 46
