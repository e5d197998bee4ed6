"""How many machines and cores the microbatches of a data-parallel step can occupy, and what would occupy the idle ones."""

from __future__ import annotations

from collections.abc import Collection

from dcnr.model.recipe.recipe import Recipe


def idle_cores(recipe: Recipe, threads: Collection[int]) -> str:
    """Says that fewer microbatches than cores leave some idle, and names the remedies; '' = there are enough. ``threads``: the number of
    microbatches that each PNode can compute at once."""
    count, batch, cores = recipe.microbatches, recipe.batch_size, sum(threads)
    if count >= cores:
        return ""
    idle = f"{cores - count} of {cores} {'PNodes' if recipe.int8_base else 'cores'}"
    if count < len(threads) and not recipe.int8_base:
        idle += f", and at least {len(threads) - count} of {len(threads)} PNodes,"
    remedies = []
    if batch > count:
        finer = next(number for number in range(min(cores, batch), batch + 1) if batch % number == 0)
        remedies.append(f"--microbatches {finer} occupies {'all' if finer >= cores else finer} with the same batch")
    if batch < cores:
        remedies.append(f"--batch-size {cores} --microbatches {cores} occupies all, with fewer and larger steps")
    if count < max(threads):
        remedies.append("--parallel pipeline lets all threads of a PNode share a microbatch")
    stay = "stays" if cores - count == 1 and (count >= len(threads) or recipe.int8_base) else "stay"
    microbatches = "microbatches" if count > 1 else "microbatch"
    cause = f"a step has {count} {microbatches} and each has one {'PNode' if recipe.int8_base else 'thread'}"
    return f"{idle} {stay} idle, because {cause}: {'; '.join(remedies)}"
