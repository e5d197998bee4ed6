"""``dcnr bench mixed``: false accusations and detected errors in the audits of sessions with ``--exact mixed``.

One process trains small models, and records its gradient sums. Processes with other kernels, and one with the emulated GPU, follow its
weights, recompute each sum, and measure the distance as an auditor does.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from dcnr.cli.show.output import warn
from dcnr.compute.training.environment import prepare
from dcnr.devtools.bench.harness import Figure, Testbed, figure
from dcnr.devtools.bench.processes import compute
from dcnr.devtools.bench.tolerance import CLASSES, OLD, PORTABLE, RECORD

GPU = "emulated:order"
AUDITORS = (PORTABLE, OLD, GPU)
MODELS = ("gpt", "llama", "lora", "fitted")
STEPS_PER_ROUND = 70
DETECTED = 0.99
"""Share of audits that must find a scaled gradient."""


def measure(rounds: int) -> Iterator[Figure]:
    """Yield the figures of about 3,400 audits per round."""
    yield from figures(measured(STEPS_PER_ROUND * rounds))


def measured(steps: int, models: Sequence[str] = MODELS, auditors: Sequence[str] = AUDITORS) -> list[dict[str, Any]]:
    """Return the ``distance`` of each audit as a multiple of the tolerance, with its ``model`` and the ``scaling`` of the gradient."""
    lines: list[dict[str, Any]] = []
    with Testbed() as bed:
        for name in (RECORD, *auditors):
            warn(f"computing: {name}")
            lines += compute(
                _audit, name, bed.folder, steps, models, portable=name == PORTABLE, kernels=CLASSES.get(name)
            )
    return lines


def figures(lines: Sequence[Mapping[str, Any]]) -> Iterator[Figure]:
    """Compute the benchmark's figures from the audits that :func:`measured` returns."""
    honest = [line for line in lines if not line["scaling"]]
    models = list(dict.fromkeys(line["model"] for line in lines))
    against = f"{len(honest)} audits of {len(models)} models by other kernels and an emulated GPU"
    accused = sum(line["accused"] for line in honest)
    yield figure("false_accusations", accused, f"of {len(honest)}", against, {}, at_most=0)
    discarded = sum(line["distance"] > 1 for line in honest)
    yield figure("honest_sums_discarded", discarded, f"of {len(honest)}", against, {})
    largest = {model: [max(one["distance"] for one in honest if one["model"] == model)] for model in models}
    yield figure("largest_distance", max(largest.values())[0], "of the tolerance", against, largest)
    for model in models:
        found: dict[float, list[bool]] = {}
        for line in lines:
            if line["scaling"] and line["model"] == model:
                found.setdefault(line["scaling"], []).append(line["distance"] > 1)
        shares = {scaling: sum(each) / len(each) for scaling, each in sorted(found.items())}
        smallest = min((scaling for scaling, share in shares.items() if share >= DETECTED), default=0.0)
        text = (
            f"the smallest tried scaling of a gradient, with right losses, that {DETECTED:.0%} of audits find; 0 = none"
        )
        samples = {str(scaling): [round(share, 3)] for scaling, share in shares.items()}
        yield figure(f"detected_scaling_{model}", smallest, "more than the right gradient", text, samples)


def _audit(name: str, folder: str, steps: int, models: Sequence[str]) -> Iterator[dict[str, Any]]:
    """In a child process: record the sums of each model, or audit them as the auditor ``name``."""
    prepare(1, portable=name == PORTABLE)
    from dcnr.devtools.bench.mixed_sums import Sums

    for model in models:
        sums = Sums(model, folder, steps, GPU if name == GPU else "")
        if name == RECORD:
            sums.record()
        else:
            yield from ({"model": model, "auditor": name, **line} for line in sums.audit(scaled=name != GPU))
