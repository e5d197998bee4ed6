"""``dcnr doctor --compute``: a stress test. Faulty memory, overclocking and heat show as results that occasionally differ.

As the main module it is a worker process. One runs on each core, so that the machine gets as warm as in training.
"""

from __future__ import annotations

import hashlib
import sys
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from typing import Any

from dcnr.base.installation import has_torch
from dcnr.compute.training.environment import prepare
from dcnr.runtime.process.child import json_lines
from dcnr.runtime.process.compute_child import started

_MEMORY_SHARE = 0.5
"""Share of the available memory that is tested; the rest is left to the machine's owner."""
_BLOCK_BYTES = 64 << 20
_WRITING_SHARE = 0.25
"""Share of the test's duration for filling the memory. Reading it back at the end takes less."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CoreReport:
    """Results of the stress test's worker process on one core."""

    rounds: int
    kernels: dict[str, str]
    """Hash of each kernel's first result in the stress test, by kernel name, for comparison with the other cores."""
    changed: dict[str, int] = field(default_factory=dict)
    """How often each kernel's result in the stress test differed from its first one on this core; any count means a fault."""
    memory_bytes: int
    memory_changed: int
    """Number of times that a block of memory was read back with other bytes than were written."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StressResult:
    results: int
    """Number of kernel results that the hardware stress test has computed and compared, on all cores together."""
    memory_bytes: int
    faults: tuple[str, ...]


def judge(workers: Sequence[CoreReport]) -> StressResult:
    """Combines the stress test's reports of all cores, and lists as faults all results that varied on a core or between cores."""
    faults = []
    for number, worker in enumerate(workers, 1):
        faults += [
            f"kernel {name} gave another result {count} times (process {number})"
            for name, count in worker.changed.items()
        ]
        if worker.memory_changed:
            faults.append(f"memory had changed {worker.memory_changed} times (process {number})")
    for name in workers[0].kernels:
        if len(counted := Counter(worker.kernels[name] for worker in workers)) > 1:
            usual = counted.most_common(1)[0][0]
            others = [str(n) for n, worker in enumerate(workers, 1) if worker.kernels[name] != usual]
            faults.append(f"kernel {name} gave another result than usual in process {', '.join(others)}")
    return StressResult(
        results=sum(len(worker.kernels) * worker.rounds for worker in workers),
        memory_bytes=sum(worker.memory_bytes for worker in workers),
        faults=tuple(faults),
    )


def examine(seconds: float, cores: int, memory_bytes: int) -> StressResult:
    """Stress-test ``cores`` cores and up to half of ``memory_bytes`` for ``seconds``, to find faults. Raises :class:`ComputeError`."""
    arguments = seconds, int(memory_bytes * _MEMORY_SHARE / cores)
    with ExitStack() as stack:
        outputs = [
            stack.enter_context(started("a computing process", __name__, arguments, 1, False)) for _ in range(cores)
        ]
        return judge([CoreReport(**report) for lines in outputs for report in lines])


def _native_kernels() -> dict[str, str]:
    """Returns the digests of the known-answer tests of serving and training, which are what a machine without torch computes."""
    from dcnr.compute.inference import serving_class
    from dcnr.compute.inference.compiler import Backend
    from dcnr.compute.kernels.target import find_target
    from dcnr.compute.qlora.engine import KernelEngine
    from dcnr.compute.qlora.known_answer import known_answer
    from dcnr.model.weight_formats import DEFAULT_FORMAT

    backend = Backend(target=find_target())
    return {
        "of serving": serving_class.known_answer(DEFAULT_FORMAT.name, backend),
        "of training": known_answer(KernelEngine(backend)),
    }


@json_lines
def main() -> Iterator[dict[str, Any]]:
    seconds, memory_bytes = float(sys.argv[1]), int(sys.argv[2])
    if has_torch():
        prepare(1, portable=False)
        from dcnr.compute.training.numeric_class import kernels
    else:
        kernels = _native_kernels
    import numpy as np

    begun = time.monotonic()
    blocks: list[memoryview] = []
    written: list[bytes] = []
    while (len(blocks) + 1) * _BLOCK_BYTES <= memory_bytes and time.monotonic() - begun <= seconds * _WRITING_SHARE:
        words: Any = np.random.Philox(key=len(blocks)).random_raw(_BLOCK_BYTES // 8)
        blocks.append(memoryview(words))
        written.append(hashlib.sha256(blocks[-1]).digest())
    end = begun + seconds * (1 - _WRITING_SHARE)
    first, changed = kernels(), Counter[str]()
    rounds, memory_changed = 1, 0
    while time.monotonic() < end:
        hashes = kernels()
        changed.update(name for name, sha256 in hashes.items() if sha256 != first[name])
        if blocks:
            at = rounds % len(blocks)
            memory_changed += hashlib.sha256(blocks[at]).digest() != written[at]
        rounds += 1
    memory_changed += sum(
        hashlib.sha256(block).digest() != sha256 for block, sha256 in zip(blocks, written, strict=True)
    )
    yield {
        "rounds": rounds,
        "kernels": first,
        "changed": dict(changed),
        "memory_bytes": len(blocks) * _BLOCK_BYTES,
        "memory_changed": memory_changed,
    }


if __name__ == "__main__":
    main()
