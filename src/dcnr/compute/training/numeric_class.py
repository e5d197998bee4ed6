"""Measures the numeric class, which says which machines compute the same bits, by running test kernels on fixed inputs."""

from __future__ import annotations

import hashlib
import platform
import sys
from collections.abc import Iterator
from importlib.metadata import entry_points
from itertools import chain
from pathlib import Path

import numpy as np
import torch
from torch import Tensor
from torch.nn import functional

from dcnr.base.limits import WINDOWS_FACT
from dcnr.compute.training import optimizers
from dcnr.compute.training import portable as portable_kernels
from dcnr.compute.training.backend import NAMES
from dcnr.compute.training.library_probes import library_results, probe_input
from dcnr.compute.training.speed import GFLOPS_SIZE, gflops
from dcnr.compute.training.tensors import view
from dcnr.model.io import node_packages

_ROWS, _LENGTH, _DIM, _HEADS, _CLASSES = 2, 128, 256, 4, 512
"""Sizes of the probe model: large enough for the same blocked and vectorized code as in training, and small enough for a second."""
_SYSTEM = (WINDOWS_FACT,) if sys.platform == "win32" else ()
"""Windows has classes of its own, whatever the test kernels give: its torch has another compiler and C library."""


def measure(threads: int, portable: bool = False) -> tuple[str, tuple[str, ...], float]:
    """Returns the numeric class (a sha256), the facts that it hashes (``name=value``), and the float32 GFLOP/s, which it does not hash.

    Takes about a second. Call :func:`~dcnr.compute.training.environment.prepare` first, with the same arguments. With ``portable``, neither the CPU
    nor the versions of libraries are part of the class, only the results of the kernels, unless a package of node types is installed.
    """
    assert torch.get_num_threads() == threads, "prepare() was called with another number of threads"
    facts = _portable_facts(threads) if portable else _facts(threads)
    return hashlib.sha256("\n".join(facts).encode()).hexdigest(), facts, _gflops()


def _facts(threads: int) -> tuple[str, ...]:
    """Returns the facts that define a native numeric class. Existing sessions are verified against their hash, so they must never change."""
    return (
        *_SYSTEM,
        *_versions(),
        f"machine={platform.machine()}",
        f"cpu_vendor={cpu_vendor()}",
        f"cpu_capability={torch.backends.cpu.get_cpu_capability()}",
        f"threads={threads}",
        f"kernels={_kernels_digest()}",
    )


def _versions() -> tuple[str, ...]:
    return f"torch={torch.__version__}", f"numpy={np.__version__}", f"libc={'-'.join(platform.libc_ver())}"


def requirements() -> tuple[str, ...]:
    """Returns the installed versions of torch and numpy as pip requirements."""
    return f"torch=={torch.__version__.partition('+')[0]}", f"numpy=={np.__version__}"


def _portable_facts(threads: int) -> tuple[str, ...]:
    # The test kernels only cover what the built-in node types call.
    versioned = portable_kernels.revision() == 1 or bool(entry_points(group=node_packages.GROUP))
    lines = "".join(f"{name} {sha256}\n" for name, sha256 in kernels().items())
    return (
        f"portable={portable_kernels.revision()}",
        *_SYSTEM,
        *(_versions() if versioned else ()),
        f"threads={threads}",
        f"kernels={hashlib.sha256(lines.encode()).hexdigest()}",
    )


def kernels() -> dict[str, str]:
    """Returns the sha256 of each kernel's result on fixed inputs, by name, to find the kernel in which two machines differ."""
    results = chain(_results(), _more_results(), library_results() if portable_kernels.revision() > 1 else ())
    return {name: hashlib.sha256(_bytes(tensor)).hexdigest() for name, tensor in results}


def _bytes(tensor: Tensor) -> memoryview:
    return view(tensor.detach().contiguous())


def cpu_vendor() -> str:
    """The CPU's vendor, because libraries also choose code by vendor."""
    information = Path("/proc/cpuinfo")
    if sys.platform == "linux" and information.exists():
        for line in information.read_text(encoding="utf-8").splitlines():
            if line.startswith("vendor_id"):
                return line.partition(":")[2].strip()
    # Windows says "AMD64 Family 25 Model 33 Stepping 0, AuthenticAMD".
    return platform.processor().rpartition(", ")[2] or "unknown"


def _kernels_digest() -> str:
    digest = hashlib.sha256()
    for _, tensor in _results():
        digest.update(_bytes(tensor))
    return digest.hexdigest()


def _results() -> Iterator[tuple[str, Tensor]]:
    """Yields the named outputs and gradients of training's operations on fixed inputs, whose hash is part of the numeric class."""
    for dtype in (torch.float32, torch.float64):
        yield from _block(dtype)
        yield f"adamw {NAMES[dtype]}", _adamw_step(dtype)
    # Its optimizer computes in float32.
    yield from _block(torch.bfloat16)
    # Muon orthogonalises in bf16.
    left, right = (probe_input(name, (_DIM, _DIM), torch.float32).bfloat16() for name in ("left", "right"))
    yield "product bfloat16", left @ right
    yield "sum and product bfloat16", torch.addmm(left, left, right.T, beta=0.5, alpha=2.0)


def _more_results() -> Iterator[tuple[str, Tensor]]:
    """Yields further results in which CPUs may differ: elementwise functions, and matmul shapes with specialized kernels."""
    for dtype in (torch.float32, torch.float64):
        source = probe_input("left", (_DIM, _DIM), dtype)
        for name in ("cos", "exp", "sigmoid", "sin", "tanh"):
            yield f"{name} {NAMES[dtype]}", getattr(torch, name)(source)
        for name in ("log", "rsqrt", "sqrt"):
            yield f"{name} {NAMES[dtype]}", getattr(torch, name)(source.abs() + 0.1)
        yield f"silu {NAMES[dtype]}", functional.silu(source)
        yield f"softmax {NAMES[dtype]}", torch.softmax(source, dim=-1)
        yield f"logsumexp {NAMES[dtype]}", torch.logsumexp(source, dim=-1)
        yield f"rms_norm {NAMES[dtype]}", functional.rms_norm(source, (_DIM,))
        yield f"sum {NAMES[dtype]}", source.sum(dim=0)
        yield f"linear of one row {NAMES[dtype]}", functional.linear(source[:1], source)
        yield f"small product {NAMES[dtype]}", source[:64, :32].contiguous() @ source[:32, :48].contiguous()
        yield f"odd product {NAMES[dtype]}", source[:33, :255].contiguous() @ source[:255, :17].contiguous()


def _block(dtype: torch.dtype) -> Iterator[tuple[str, Tensor]]:
    """Yields the named outputs and gradients of a small transformer block on fixed inputs, to fingerprint this machine's kernels."""
    inputs: dict[str, Tensor] = {}

    def fixed(name: str, *shape: int, std: float = 0.05) -> Tensor:
        inputs[name] = probe_input(name, shape, dtype, std).requires_grad_()
        return inputs[name]

    source = fixed("source", _ROWS, _LENGTH, _DIM, std=1.0)
    gain, shift = fixed("gain", _DIM), fixed("shift", _DIM)
    q, k, v = (fixed(name, _DIM, _DIM) for name in "qkv")
    up, bias, down = fixed("up", 2 * _DIM, _DIM), fixed("bias", 2 * _DIM), fixed("down", _CLASSES, 2 * _DIM)
    normed = functional.layer_norm(source, (_DIM,), gain, shift)
    query, key, value = (
        functional.linear(normed, weight).view(_ROWS, _LENGTH, _HEADS, _DIM // _HEADS).transpose(1, 2)
        for weight in (q, k, v)
    )
    mixed = functional.scaled_dot_product_attention(query, key, value, is_causal=True).transpose(1, 2)
    hidden = functional.gelu(functional.linear(mixed.reshape(_ROWS, _LENGTH, _DIM), up, bias))
    logits = functional.linear(hidden, down).view(-1, _CLASSES)
    targets = torch.arange(logits.shape[0]) % _CLASSES
    loss = functional.cross_entropy(logits, targets, reduction="sum")
    outputs = {"layer_norm": normed, "attention": mixed, "gelu": hidden, "linear": logits, "cross_entropy": loss}
    for name, tensor in outputs.items():
        yield f"{name} {NAMES[dtype]}", tensor
    for name, tensor in zip(inputs, torch.autograd.grad(loss, tuple(inputs.values())), strict=True):
        yield f"gradient of {name} {NAMES[dtype]}", tensor


def _adamw_step(dtype: torch.dtype) -> Tensor:
    parameter = probe_input("parameter", (_DIM, _DIM), dtype)
    optimizer = torch.optim.AdamW([parameter], lr=1e-3, fused=True)
    for step in range(2):
        parameter.grad = probe_input(f"gradient{step}", (_DIM, _DIM), dtype)
        optimizers.step(optimizer)
    return parameter


def _gflops() -> float:
    left, right = (probe_input(name, (GFLOPS_SIZE, GFLOPS_SIZE), torch.float32) for name in ("left", "right"))
    return gflops(lambda: left @ right)
