"""``dcnr bench tolerance``: how differently machines round, and which wrong results an auditor of another numeric class still detects.

One child process trains models and records the inputs and outputs of their segments in one more step. The others have kernels for older
CPUs: they compute the same segments from the same inputs, and compare.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from statistics import fmean, variance
from typing import Any

from dcnr.compute.training.environment import prepare
from dcnr.devtools.bench.harness import Figure, Testbed, short_figure
from dcnr.devtools.bench.processes import compute
from dcnr.model import templates
from dcnr.model.builder import Graph
from dcnr.runtime.local.forks import FORK_SERVERS

RECORD, PORTABLE, OLD, WIDER = "record", "portable", "SSE4.1", "a higher precision"
CLASSES: Mapping[str, Mapping[str, str]] = {
    PORTABLE: {},
    WIDER: {},
    OLD: {"ATEN_CPU_CAPABILITY": "default", "ONEDNN_MAX_CPU_ISA": "SSE41", "MKL_CBWR": "COMPATIBLE"},
}
"""Numeric classes that this machine can imitate, with the variables that limit its instruction set. With a higher precision, the
difference is the complete rounding error of a result, whatever the kernels: that of two machines is rarely larger than both of theirs."""
PRECISIONS = ("float64", "float32", "bf16")
TRAINED_STEPS: Mapping[str, int] = {"deep": 2, "wide": 2, "llama": 2, "images": 5, "fitted": 60}
"""Training steps of each model before it is measured. The last model then fits its data, so that its loss is small."""
RESULTS, TENSORS = 1_000_000, 8
"""Number of simulated audits, and of tensors that each compares."""
DETECTED = 0.99


def measure(rounds: int) -> list[Figure]:
    """Return, for each precision, the largest rounding difference, the false accusations, and the smallest errors that audits detect."""
    return figures(measured(rounds))


def measured(
    rounds: int,
    networks: Sequence[str] = tuple(TRAINED_STEPS),
    precisions: Sequence[str] = PRECISIONS,
    classes: Sequence[str] = tuple(CLASSES),
) -> list[dict[str, Any]]:
    """Return the deviation of each tensor that a segment sends, in each numeric class. ``rounds``: the number of microbatches."""
    lines: list[dict[str, Any]] = []
    with Testbed() as bed, FORK_SERVERS.hold():
        for name in (RECORD, *classes):
            arguments = name, networks, precisions, bed.folder, rounds
            lines += compute(_compare, *arguments, portable=name == PORTABLE, kernels=CLASSES.get(name))
    return lines


def figures(lines: Sequence[Mapping[str, Any]]) -> list[Figure]:
    """Compute the benchmark's figures from the deviations that :func:`measured` returns."""
    import numpy as np

    draw = np.random.default_rng(0)
    found = []
    for precision in PRECISIONS:
        of = [line for line in lines if line["precision"] == precision]
        error, tolerance, slope = (np.array([line[key] for line in of]) for key in ("error", "tolerance", "slope"))
        share = error / tolerance
        # A tensor differs by about as much in every microbatch. The simulated results vary as much as the measured ones.
        kinds: defaultdict[tuple[Any, ...], list[float]] = defaultdict(list)
        for line, value in zip(of, share, strict=True):
            kinds[line["network"], line["class"], line["parts"], line["forward"], line["edge"]].append(value)
        spread = math.sqrt(fmean([variance(values) for values in kinds.values() if len(values) > 1] or [0.0]))
        wrong = np.zeros(RESULTS, dtype=bool)
        for _ in range(TENSORS):
            wrong |= draw.choice(share, RESULTS) + spread * draw.standard_normal(RESULTS) > 1
        usual = tolerance == tolerance.min()
        room = np.maximum(tolerance**2 - error**2, 0.0)[usual]
        scaled = np.sqrt(slope[usual] ** 2 + room) - slope[usual]
        against = f"{precision}: {len(of)} tensors of {len(TRAINED_STEPS)} models; other kernels: {', '.join(CLASSES)}"
        simulated = (
            f"{precision}: {RESULTS} simulated audits of {TENSORS} tensors, which differ as the measured ones do"
        )
        for name, value, unit, text, goal in (
            ("largest_difference", share.max(), "of the tolerance", against, None),
            ("false_accusations", int(wrong.sum()), f"of {RESULTS}", simulated, 0),
            ("detected_factor", np.quantile(scaled, DETECTED), "more than the right result", against, None),
            ("detected_noise", np.quantile(np.sqrt(room), DETECTED), "of the right result", against, None),
        ):
            line = short_figure(f"{name}_{precision}", value, unit, text, goal=None, holds=None, at_most=goal)
            found.append(line | {"value": float(f"{value:.4g}")})
    return found


# --- a measured process --------------------------------------------------------------------------------------


def _network(name: str, precision: str) -> Any:
    match name:
        case "deep":
            return templates.gpt(layers=12, dim=48, heads=4, vocab=256, context=32, precision=precision)
        case "wide":
            return templates.gpt(layers=1, dim=512, heads=8, vocab=256, context=16, precision=precision)
        case "llama":
            return templates.llama(layers=2, dim=128, heads=8, vocab=256, context=64, precision=precision)
        case "fitted":
            return templates.mlp(64, [256] * 4, 10, cost="ce_logits", precision=precision)
        case _:
            graph = Graph(name, precision)
            x = graph.input("x", [3, 16, 16], "float64" if precision == "float64" else "float32", column="x")
            for channels in (16, 32, 64):
                x = graph.conv2d(x, out_channels=channels, kernel_size=3, padding=1)
                x = graph.maxpool2d(graph.relu(graph.groupnorm(x, num_groups=4)), kernel_size=2)
            graph.cost("ce_logits", graph.linear(graph.flatten(x), out_dim=10), target="y", id="loss")
            return graph


def _compare(
    name: str, networks: Sequence[str], precisions: Sequence[str], folder: str, microbatches: int
) -> Iterator[dict[str, Any]]:
    """Record the segments of each model, or recompute them in the numeric class ``name`` and yield their deviations."""
    prepare(1, portable=name == PORTABLE)
    from dcnr.devtools.bench.tolerance_segments import Segments

    for precision in precisions:
        for network in networks:
            kept = Path(folder) / f"{network} {precision}"
            if name == WIDER and precision == PRECISIONS[0]:
                continue
            computed = PRECISIONS[PRECISIONS.index(precision) - 1] if name == WIDER else precision
            models = _network(network, precision), _network(network, computed)
            segments = Segments(*models, kept, TRAINED_STEPS[network], microbatches)
            if name == RECORD:
                segments.record()
                continue
            for line in segments.compare():
                yield {"network": network, "precision": precision, "class": name, **line}
