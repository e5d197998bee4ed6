"""Runs the cases of ``dcnr bench serve`` that time whole responses of real PNodes, with SmolLM2-1.7B-Instruct or a GGUF file.

The case ``validation`` alone uses a smaller model, whose short steps make the round trips of its audits count most.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Iterator, Sequence
from pathlib import Path
from typing import Final

from dcnr.compute.formats import read_pretrained
from dcnr.devtools.bench.harness import Figure, Testbed
from dcnr.devtools.bench.serve_drafts import answer, drafts, overhead, stages
from dcnr.devtools.bench.serve_models import model_folder, open_gguf
from dcnr.devtools.bench.serve_pools import Pools
from dcnr.devtools.bench.serve_prefill import prefill, turns, up
from dcnr.devtools.bench.serve_signing import signing
from dcnr.devtools.bench.serve_validation import MODEL as VALIDATED_MODEL
from dcnr.devtools.bench.serve_validation import validation
from dcnr.errors import ComputeError, DCNRError

MODEL: Final = "HuggingFaceTB/SmolLM2-1.7B-Instruct"
CASES: Final = {case.__name__: case for case in (prefill, drafts, overhead, stages, turns, up, signing, validation)}
GGUF_CASES: Final = {case.__name__: case for case in (drafts, overhead, answer)}


def measure(
    names: Sequence[str], rounds: int, gguf: Path | None = None, baseline: Path | None = None
) -> Iterator[Figure]:
    name = VALIDATED_MODEL if list(names) == [validation.__name__] else MODEL
    model = open_gguf(gguf).pretrained if gguf else read_pretrained(model_folder(name))
    with Testbed() as bed:
        yield from run(Pools(folder=bed.folder, model=model, gguf=gguf, baseline=baseline), names, rounds)


def run(pools: Pools, names: Sequence[str], rounds: int) -> Iterator[Figure]:
    """Yields the figures of each case as they are measured. If cases fail, :class:`ComputeError` is raised after the others have run."""
    failed = []
    for name in names:
        figures = (GGUF_CASES if pools.gguf else CASES)[name](pools, rounds)
        try:
            with asyncio.Runner() as runner:
                while line := runner.run(_next(figures)):
                    yield line
        except (DCNRError, OSError) as error:
            failed.append(name)
            yield {"case": name, "failed": str(error) or type(error).__name__}
    if failed:
        raise ComputeError(f"these cases have failed: {', '.join(failed)}")


async def _next(figures: AsyncGenerator[Figure]) -> Figure | None:
    return await anext(figures, None)
