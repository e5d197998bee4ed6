"""``dcnr bench serve --only llama-server``: a gateway whose PNode serves on llama.cpp's CPU backend, against ``llama-server`` of that build.

Both have the same Q8_0 weights and threads, and get the same HTTP requests, which are timed from start to end.
"""

from __future__ import annotations

import os
import random
import shutil
import socket
import subprocess
import time
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any, Final

from dcnr.compute.llama_cpp.admission import RACE_VARIABLE
from dcnr.compute.llama_cpp.installation import find_installation
from dcnr.devtools.bench.harness import Figure, Testbed, figure, paired_ratio, progress
from dcnr.devtools.bench.serve_gpu_network import POLL_S, THREADS, Reply, accepted_drafts, ask, await_gpu, gpu_network
from dcnr.devtools.bench.serve_llama_cpp import write_model
from dcnr.devtools.bench.serve_load import NAME
from dcnr.devtools.bench.serve_models import BenchModel
from dcnr.errors import ComputeError, Unavailable

GOAL: Final = 0.95
WORKLOADS: Final[Mapping[str, tuple[int, int, int]]] = {
    "prefill": (1, 64, 1),
    "1_sequence": (1, 1, 16),
    "8_sequences": (8, 1, 4),
}
"""The number of concurrent requests, and the tokens of each one's prompt and completion. A build without AVX computes a few tokens per second."""
_SLOTS, _SLOT_TOKENS = 8, 512
_SAMPLING: Final[dict[str, Any]] = {"temperature": 2.0, "top_k": 40, "top_p": 1.0, "min_p": 0.0, "ignore_eos": True}
"""The high temperature avoids repetitions, which DCNR would draft."""
_OWN, _BASELINE = "dcnr", "llama-server"


def against_llama_server(model: BenchModel, rounds: int) -> Iterator[Figure]:
    """Yields DCNR's relative speed in each workload. A token from an accepted draft does not count."""
    with Testbed() as bed:
        local = gpu_network(bed, 1, {RACE_VARIABLE: "0"})
        bed.client(local).add_release(model.pretrained, NAME)
        with ThreadPoolExecutor(1) as thread:  # Both sides take a minute to write their file.
            preparing = thread.submit(await_gpu, local)
            addresses = {_OWN: local.gateways[0].address, _BASELINE: _start_server(bed, model)}
            status = preparing.result()
        draw = random.Random(0)
        for name, (count, prompt_tokens, max_tokens) in WORKLOADS.items():
            speeds: dict[str, list[float]] = {side: [] for side in addresses}
            for number in progress(1 + rounds, f"{name}: round {{}}"):
                prompts = [draw.choices(range(model.vocab), k=prompt_tokens) for _ in range(count)]
                for side in sorted(addresses, reverse=number % 2 == 1):
                    accepted, started_at = accepted_drafts(local), time.perf_counter()
                    replies = _ask_all(addresses[side], prompts, max_tokens)
                    seconds = time.perf_counter() - started_at
                    if side == _OWN and not all(reply.is_from_gpu for reply in replies):
                        raise ComputeError("DCNR's own kernels have answered, expected llama.cpp's")
                    tokens = sum(reply.members["usage"]["completion_tokens"] for reply in replies)
                    tokens = prompt_tokens if max_tokens == 1 else tokens - (accepted_drafts(local) - accepted)
                    # The first round includes page faults, and the comparison of a response with the CPU's logits.
                    if number:
                        speeds[side].append(round(tokens / seconds, 2))
            against = f"tokens per second of llama-server with {THREADS} threads, over HTTP"
            value = paired_ratio(speeds[_OWN], speeds[_BASELINE])
            yield figure(f"llama_server_{name}", value, "ratio", against, speeds, at_least=GOAL, device=status)


def _ask_all(address: str, prompts: Sequence[list[int]], max_tokens: int) -> list[Reply]:
    with ThreadPoolExecutor(len(prompts)) as threads:
        return list(
            threads.map(lambda prompt: ask(address, prompt=prompt, max_tokens=max_tokens, **_SAMPLING), prompts)
        )


def _start_server(bed: Testbed, model: BenchModel) -> str:
    """Starts the ``llama-server`` of the installation that DCNR uses, and returns its address once it answers."""
    prefix, file, log = find_installation(os.environ).prefix, bed.folder / "model.gguf", bed.folder / "server.log"
    if not (program := shutil.which(_BASELINE, path=f"{prefix / 'bin'}{os.pathsep}{prefix / 'build' / 'bin'}")):
        raise Unavailable(f"the llama.cpp in {prefix} has no {_BASELINE}")
    write_model(file, model)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        host, port = listener.getsockname()
    command = [program, "--model", file, "--host", host, "--port", port, "--threads", THREADS, "--device", "none"]
    command += ["--parallel", _SLOTS, "--ctx-size", _SLOTS * _SLOT_TOKENS, "--cache-ram", 0, "--offline"]
    with log.open("wb") as output:
        server = bed.enter_context(subprocess.Popen(list(map(str, command)), stdout=output, stderr=output))
    bed.callback(server.kill)
    while server.poll() is None:
        with suppress(ConnectionError, ComputeError):  # It is loading.
            ask(f"{host}:{port}", prompt=[0], max_tokens=1)
            return f"{host}:{port}"
        with suppress(subprocess.TimeoutExpired):
            server.wait(POLL_S)
    raise ComputeError(f"{_BASELINE} has ended: {log.read_text('utf-8', 'replace').splitlines()[-1:]}")
