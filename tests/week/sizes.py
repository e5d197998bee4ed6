"""All that differs between the real week and a scaled one."""

import math
from dataclasses import dataclass

from dcnr.base.limits import LIMITS
from dcnr.cli.planning.proposal import week_bytes
from dcnr.compute.llm.model_files import ModelFiles, open_model
from tests.week.texts import BROAD_QUESTION, QUESTION

PROPOSED, PROPOSED_MEMORY_MIB = "HuggingFaceTB/SmolLM3-3B", 5120
"""What `dcnr init` proposes for the tutorial's laptop."""
MIB = 1 << 20
STEPS = 2
LONGEST_EXAMPLE_TOKENS = 1024


@dataclass(frozen=True, slots=True, kw_only=True)
class Size:
    model: ModelFiles
    memory_mib: int
    """The limit of the founder's PNode."""
    threads: int
    question: str
    """What the member keeps asking. The documents of this size must have excerpts for it."""
    question_every_s: float
    least_gap_s: float
    """Time after a slow answer in which the member does not ask, so that training advances."""
    requested: dict
    """Options of the second session (``short_training.py``), which must last until the volunteer was audited and the server is lost."""
    step_pause_s: float
    """Idle time in each step of that session until the club is restored, with which it needs fewer steps."""
    patience_s: float
    """Longest wait for an answer or a pair of them."""


def real(name):
    opened, _ = open_model(name, "")
    return Size(
        model=opened,
        memory_mib=PROPOSED_MEMORY_MIB if name == PROPOSED else math.ceil(week_bytes(opened.model) / MIB),
        threads=2,
        question=BROAD_QUESTION,
        # A smaller model's step would end between two questions.
        question_every_s=60 if name == PROPOSED else 10,
        least_gap_s=20 if name == PROPOSED else 5,
        requested={"steps": 8},
        step_pause_s=0,
        patience_s=1800,
    )


def tiny(folder):
    opened, _ = open_model(folder, "")
    # The headroom for the PNode's own process would have room for a second tiny model, but not for a real one.
    memory_bytes = week_bytes(opened.model) - LIMITS.pnode_overhead_bytes
    assert memory_bytes < 2 * LIMITS.serving_overhead_bytes, "a second serving process would fit"
    return Size(
        model=opened,
        memory_mib=math.ceil(memory_bytes / MIB),
        threads=1,
        question=QUESTION,
        question_every_s=2,
        least_gap_s=1,
        requested={"steps": 36, "lr": 1e-5},  # At a usual rate, the model would stop reciting.
        step_pause_s=4,
        patience_s=120,
    )
