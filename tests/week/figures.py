"""Computes a run's figures, and compares them with their goals."""

from itertools import pairwise
from statistics import median

import numpy as np

from tests.e2e.small_server import MEMORY_BYTES

BASELINE = "idle answers"
"""The phase in which the PNode does nothing but answer the member."""
FIRST_TOKEN_GOAL, SPEED_GOAL = 1.5, 0.8


def speed_between_answers(begun, ended, questions, training):
    """Returns the steps per second of one step while no question was open; ``None`` if it was too short to tell.

    Whatever it has computed during answers is deducted, by its share of the processor time in the samples ``training``.
    """

    def processor_s(start, end):
        before, after = np.interp((start, end), *zip(*training, strict=True))
        return float(after - before)

    total_s = processor_s(begun, ended)
    free_s, computed_s = ended - begun, total_s
    for question in questions:
        start, end = max(question.begun, begun), min(question.ended, ended)
        if start < end:
            free_s -= end - start
            computed_s -= processor_s(start, end)
    return computed_s / total_s / free_s if computed_s > 0 and free_s > 0 else None


def peak_bytes(journal, machine):
    return max((sum(getattr(phase, machine).values()) for phase in journal.phases), default=0)


def failures(journal, memory_mib):
    """The missed goals that fail a run. Ratios of time do not, because they depend on what else the machine does."""
    found = [f"{question.phase}: {question.error}" for question in journal.questions if question.error]
    for machine, limit in (("pnode", memory_mib << 20), ("server", MEMORY_BYTES)):
        if not 0 < (peak := peak_bytes(journal, machine)) <= limit:
            found.append(f"the {machine} has used {peak >> 20} of {limit >> 20} MiB")
    return found


def describe(phase):
    """A phase's duration and peaks in one line."""
    processes = ", ".join(f"{name.split()[1]} {size >> 20}" for name, size in phase.pnode.items())
    return (
        f"{phase.duration_s:5.0f} s   server {sum(phase.server.values()) >> 20:4} MiB   "
        f"PNode {sum(phase.pnode.values()) >> 20:4} MiB   {processes}"
    )


def report(journal, memory_mib, *, enforced):
    """All figures so far. ``enforced``: the server has run in a cgroup."""
    questions = journal.questions
    answered = [question for question in questions if not question.error]
    tokens = [question.prompt_tokens for question in answered]
    intervals = [later.begun - earlier.begun for earlier, later in pairwise(questions)]
    rate = f", one every {median(intervals):.0f} s (median)" if intervals else ""
    server = f"{peak_bytes(journal, 'server') >> 20} MiB, {'in a' if enforced else 'without a'} cgroup"
    during = _overlapping(answered, *journal.notes.get("session", (0, 0)))
    idle = [question for question in answered if question.phase == BASELINE]
    rows = [
        ("figure", "goal", "measured"),
        ("questions that are answered", "all", f"{len(answered)} of {len(questions)}{rate}"),
        ("their prompt tokens", "", f"{median(tokens):.0f} (median)" if tokens else "not measured"),
        ("the PNode's summed PSS", f"<= {memory_mib} MiB", f"{peak_bytes(journal, 'pnode') >> 20} MiB"),
        ("first token during training, against without", f"<= {FIRST_TOKEN_GOAL}", _first_token(during, idle)),
        ("training between answers, against undisturbed", f">= {SPEED_GOAL}", _speed(journal)),
        ("the server's anonymous memory", f"<= {MEMORY_BYTES >> 20} MiB", server),
    ]
    lines = [f"{phase.name:20}{describe(phase)}" for phase in journal.phases]
    lines += [f"{'all':20}{sum(phase.duration_s for phase in journal.phases):5.0f} s", ""]
    lines += [f"{figure:48}{goal:14}{measured}" for figure, goal, measured in rows]
    return "\n".join(lines)


def _overlapping(questions, begun, ended):
    return [question for question in questions if begun < question.ended and question.begun < ended]


def _first_token(during, idle):
    if not (during and idle):
        return "not measured"
    waits = [question.first_token_s for question in during]
    idle_s = median(question.first_token_s for question in idle)
    return (
        f"{median(waits) / idle_s:.2f}: {median(waits):.1f} s against {idle_s:.1f} s (medians of {len(during)} and "
        f"{len(idle)}); the slowest {max(waits):.1f} s"
    )


def _speed(journal):
    disturbed, undisturbed = journal.notes.get("speeds", (None, None))
    begun, ended, _ = journal.notes.get("steps", (0, 0, 0))
    if not (disturbed and undisturbed and _overlapping(journal.questions, begun, ended)):
        return "not measured"
    return (
        f"{disturbed / undisturbed:.2f}: a step in {1 / disturbed:.0f} s against {1 / undisturbed:.0f} s; "
        f"with the answers {ended - begun:.0f} s"
    )
