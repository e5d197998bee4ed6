"""``dcnr bench chat-data``: how the cost of ``dcnr data add`` grows with the number of examples in a csv file.

Each size is added by the real command to a new orchestrator, with the tokenizer and chat template of a real model.
"""

from __future__ import annotations

import csv
import subprocess
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import psutil

from dcnr.base.platform import children
from dcnr.client.pretrained import pretrained
from dcnr.devtools.bench.harness import Figure, Testbed, figure
from dcnr.devtools.bench.processes import cpu_seconds, peak_bytes
from dcnr.errors import ComputeError

MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
ROWS = 1_000_000
CPU_RATIO_GOAL = 12
"""Goal for the CPU time of all rows, as a multiple of that of a tenth of them."""
MEMORY_GOAL_BYTES = 1 << 30
"""The memory of a community's server, on which both the command and the orchestrator may run."""
_SAMPLE_INTERVAL_S = 0.1


def measure(_rounds: int, model: str | Path = MODEL, rows: int = ROWS) -> Iterator[Figure]:
    """Yield the ratio of the CPU times of ``rows`` examples and of a tenth of them, and the peak memory of the former.

    There is only one round, which takes minutes.
    """
    tenth, whole = (_add(model, count) for count in (rows // 10, rows))
    seconds = {f"{rows} rows": whole["cpu_s"], f"{rows // 10} rows": tenth["cpu_s"]}
    ratio = sum(whole["cpu_s"].values()) / sum(tenth["cpu_s"].values())
    yield figure("chat_cpu_time", ratio, "ratio", "a tenth of the rows", seconds, at_most=CPU_RATIO_GOAL)
    peaks, against = whole["peak_bytes"], "the sum of the peaks of the command, its children and the orchestrator"
    yield figure("chat_memory", sum(peaks.values()), "bytes", against, peaks, below=MEMORY_GOAL_BYTES)


def _add(model: str | Path, rows: int) -> dict[str, dict[str, float]]:
    """Returns the CPU seconds and the peak memory of the command and of the orchestrator, for adding ``rows`` examples."""
    with Testbed() as bed:
        _write_examples(path := bed.folder / "examples.csv", rows)
        network = bed.network(0)
        bed.client(network).add_release(pretrained(model), "base")
        server = network.orchestrators[0].pid
        before_s = cpu_seconds([server])
        command_s, command_bytes = _run("data", "add", str(path), "--like", "base", "--network", network.address)
        return {
            "cpu_s": {"command": round(command_s, 2), "orchestrator": round(cpu_seconds([server]) - before_s, 2)},
            "peak_bytes": {"command": command_bytes, "orchestrator": peak_bytes(server)},
        }


def _write_examples(path: Path, rows: int) -> None:
    with path.open("w", encoding="utf-8", newline="") as file:
        table = csv.writer(file)
        table.writerow(["Question", "Answer"])
        table.writerows(
            (f"Who has boat {row:07}, and what does it cost?", f"Zoë has it until May {row % 19 + 10}, for 12 € a day.")
            for row in range(rows)
        )


def _run(*arguments: str) -> tuple[float, int]:
    """Runs a ``dcnr`` command. Returns the CPU seconds and the sum of the peak memory of its processes, as last sampled."""
    usage: dict[int, tuple[float, int]] = {}
    with psutil.Popen(children.command("dcnr.cli.main", *arguments), stdout=subprocess.DEVNULL) as command:
        while command.poll() is None:
            with suppress(psutil.Error, OSError, ValueError):  # A process has just ended.
                for process in (command, *command.children(recursive=True)):
                    _, earlier_bytes = usage.get(process.pid, (0.0, 0))
                    usage[process.pid] = cpu_seconds([process.pid]), max(earlier_bytes, peak_bytes(process.pid))
            with suppress(psutil.TimeoutExpired):
                command.wait(_SAMPLE_INTERVAL_S)
    if command.returncode:
        raise ComputeError("`dcnr data add` failed; its error is above")
    return sum(seconds for seconds, _ in usage.values()), sum(size for _, size in usage.values())
