"""``dcnr bench serve --gguf --only audit``: a streamed audit with a cold page cache against the same prefill in memory, in one thread."""

from __future__ import annotations

import os
import random
import time
from collections.abc import Iterator
from pathlib import Path
from statistics import median
from typing import Any, Final
from unittest.mock import patch

from dcnr.client.ports import Pretrained
from dcnr.community.trust.responses import ResponseReceipt
from dcnr.compute.inference.model_runner import Batch, load
from dcnr.compute.inference.sampler import sampling_query
from dcnr.compute.inference.streamed_model import StreamedModel
from dcnr.compute.kernels.program import Program
from dcnr.devtools.bench.harness import Figure, Testbed, alternate, figure, ratio
from dcnr.devtools.bench.processes import peak_bytes, replies
from dcnr.errors import ComputeError, Unavailable
from dcnr.ids import PeerId, sha256_of
from dcnr.model.analysis import analyse
from dcnr.model.graph import canonical_json, from_canonical_json
from dcnr.model.inference_memory import kv_capacity
from dcnr.model.requests import Ask, Sampling
from dcnr.model.rewrite import TRAINING
from dcnr.pnode.process.serving import chosen_backend
from dcnr.pnode.workers.serving.auditor import Auditor

RESPONSES, PROMPT_TOKENS, TOKENS = 8, 400, 500
STREAMED, RESIDENT = "streamed", "in memory"
_DEFINITION: Final = "definition.json"


def measure(model: Pretrained, rounds: int, responses: int = RESPONSES) -> Iterator[Figure]:
    if not hasattr(os, "posix_fadvise"):
        raise Unavailable("this benchmark empties the page cache, for which it needs Linux")
    with Testbed() as bed:
        files = {}
        (bed.folder / _DEFINITION).write_bytes(canonical_json(model.definition))
        for vnode, data in model.weights():
            files[vnode] = bed.folder / sha256_of(data)
            files[vnode].write_bytes(data)
        children = {name: bed.child(contender, name, bed.folder, files, threads=1) for name in (STREAMED, RESIDENT)}
        for child in children.values():  # This packs the weights and compiles the kernels.
            child.ask(count=1)
        runs = alternate(rounds, children, lambda name, _: [children[name].ask(count=responses)], str)
    if runs[STREAMED][0]["tokens"] != runs[RESIDENT][0]["tokens"]:
        raise ComputeError("the streamed audit has sampled other tokens than the prefill in memory")
    seconds, outside, peak = (
        {name: [run[key] for run in runs[name]] for name in runs} for key in ("seconds", "outside", "peak")
    )
    yield ratio("audit_time", seconds, f"the same {responses * TOKENS} tokens with all weights in memory", at_most=1.3)
    yield figure("audit_outside_kernels", median(outside[STREAMED]), "share", None, outside)
    yield figure("audit_memory", max(peak[STREAMED]) / 2**30, "GiB", None, peak, at_most=1.5)


def contender(name: str, folder: str, files: dict[str, str]) -> Iterator[Any]:
    """Recomputes the requested number of random responses in a child process, whose peak memory includes the packing."""
    written, backend = analyse(from_canonical_json(Path(folder, _DEFINITION).read_bytes())), chosen_backend("gguf", 1)
    settings = {"rewrites": TRAINING, "files": files, "precision": "gguf", "vocabulary": 0, "parts": (), "part": 0}
    model = StreamedModel(written, settings | {"packed_folder": folder}, backend)
    auditor, run_program, kernel_s = Auditor(model, 0), Program.__call__, list[float]()
    if name == STREAMED:
        model.pack()
    else:
        runner = load(written, settings | {"positions": kv_capacity(TOKENS)}, backend)

    def timed(program: Program, tokens: int) -> None:
        started = time.perf_counter()
        run_program(program, tokens)
        kernel_s.append(time.perf_counter() - started)

    def recompute(count: int) -> dict[str, Any]:
        audits = [auditor.accept(_response(seed, model.vocabulary)) for seed in range(count)]
        for path in Path(folder).iterdir():
            with path.open("rb") as file:
                os.fsync(file.fileno())
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)  # type: ignore[attr-defined, unused-ignore]
        kernel_s.clear()
        started = time.perf_counter()
        if name == STREAMED:
            auditor.run(audits)
        else:
            for audit in audits:
                batch = _batch(audit.ask)
                audit.tokens = [token for token, _ in runner.sample(batch, runner.forward(batch))]
        seconds, tokens = time.perf_counter() - started, [audit.tokens for audit in audits]
        return {"seconds": seconds, "outside": 1 - sum(kernel_s) / seconds, "peak": peak_bytes(), "tokens": tokens}

    with patch.object(Program, "__call__", timed):
        yield from replies(recompute)


def _response(seed: int, vocabulary: int) -> ResponseReceipt:
    text = tuple(random.Random(seed).choices(range(vocabulary), k=TOKENS))
    ask = Ask(serving="", token="", prompt=text[:PROMPT_TOKENS], max_tokens=TOKENS, sampling=Sampling(seed=seed))
    return ResponseReceipt.of(ask, PeerId(""), "", 0, text[PROMPT_TOKENS:])


def _batch(ask: Ask) -> Batch:
    rows, wanted = [(0, *each) for each in enumerate(ask.prompt[:-1])], range(PROMPT_TOKENS - 1, TOKENS - 1)
    queries = [sampling_query(ask, ask.prompt, row + 1, b"") for row in wanted]
    return Batch(frees=(), copies=(), rows=rows, wanted=wanted, queries=queries)
