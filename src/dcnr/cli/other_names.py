"""Suggestions in usage errors: other tools' names for DCNR's options. Typer itself suggests similar spellings."""

from __future__ import annotations

import re
from collections.abc import Collection

OTHER_NAMES = {
    "--batch-size": ("--batch", "--train-batch-size", "--per-device-train-batch-size"),
    "--checkpoint-every": ("--save-every", "--save-steps"),
    "--clip-norm": ("--grad-clip", "--max-grad-norm"),
    "--data": ("--dataset", "--train-data", "--train-file"),
    "--epochs": ("--max-epochs", "--num-epochs", "--num-train-epochs"),
    "--eval-every": ("--eval-interval", "--eval-steps"),
    "--init-from": ("--checkpoint", "--pretrained"),
    "--listen": ("--bind", "--host", "--port"),
    "--log-dir": ("--logdir", "--output", "--output-dir", "--save-dir"),
    "--lr": ("--learning-rate",),
    "--max-tokens": ("--length", "--max-length", "--max-new-tokens"),
    "--microbatches": ("--accumulate-grad-batches", "--gradient-accumulation-steps"),
    "--output": ("--output-dir", "--output-file"),
    "--pnodes": ("--gpus", "--nnodes", "--nodes", "--nproc-per-node", "--num-workers", "--workers"),
    "--schedule": ("--lr-schedule", "--lr-scheduler", "--lr-scheduler-type", "--scheduler"),
    "--steps": ("--iterations", "--max-iters", "--max-steps", "--num-steps"),
    "--threads": ("--cpus", "--num-threads"),
    "--warmup": ("--warmup-steps",),
    "--weight-decay": ("--wd",),
}

DESTRUCTIVE = frozenset({"block", "chaos", "delete", "drain", "gc", "leave", "revoke", "stop"})
"""Commands that stop or remove something, and so are never suggested for a typo."""
_SUGGESTION = ". Did you mean "
"""Text that precedes the suggestions in Typer's message about an unknown command."""


def known_as(name: str, options: Collection[str]) -> list[str]:
    """Returns those of a command's ``options`` that other tools call ``name``, with dashes or underscores."""
    dashed = f"--{name.removeprefix('--').replace('_', '-')}"
    return [ours for ours, others in OTHER_NAMES.items() if dashed in others and ours in options]


def harmless(message: str) -> str:
    """The message about an unknown command, without suggestions of :data:`DESTRUCTIVE` ones."""
    problem, mark, suggested = message.partition(_SUGGESTION)
    names = [name for name in re.findall(r"'([\w-]+)'", suggested) if name not in DESTRUCTIVE]
    if not mark:
        return message
    return f"{problem}{mark}{', '.join(map(repr, names))}?" if names else f"{problem}."
