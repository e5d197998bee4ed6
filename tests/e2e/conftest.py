"""Real processes, each with a root folder of its own; one torch thread here as in every PNode."""

import pytest

from dcnr.compute.training.environment import prepare
from tests.fork_server import MICROBATCH_DELAY
from tests.portable import HAS_TORCH

if HAS_TORCH:
    prepare(1)


@pytest.fixture
def idling_steps(monkeypatch):
    """Like ``following.WORK_FOR_ALL``, for forked PNodes that the test starts: their steps last because they idle, not by their size."""
    monkeypatch.setenv(MICROBATCH_DELAY, "0.1")
    return {"batch_size": 12, "microbatches": 12}
