"""The wait before a session uses a PNode again that has refused its ticket."""

from types import SimpleNamespace

import pytest

from dcnr.base.limits import Limits
from dcnr.orchestrator.session.placing import _Backoff
from tests.orchestrator.test_replicas import Bench

LONG_S = Limits().recover_wait_s


@pytest.mark.parametrize(
    ("needed_bytes", "freed_bytes", "wait_s", "is_guess"),
    [(100, 90, 1, False), (100, 1, 3, True), (100, 0, LONG_S, False), (None, 90, LONG_S, False)],
)
def test_the_wait_depends_on_the_memory_that_has_become_free(needed_bytes, freed_bytes, wait_s, is_guess):
    effects = Bench().effects
    effects.limits, began_at = Limits(), effects.now
    node = SimpleNamespace(memory_free_bytes=10, pulse=SimpleNamespace(heard_at=began_at))
    backoff = _Backoff(effects, node, room_bytes=10, needed_bytes=needed_bytes, short_s=3.0, jitter=1.0)
    node.memory_free_bytes += freed_bytes
    effects.now = node.pulse.heard_at = began_at + 1
    while not backoff.may_retry(node):
        effects.now += 1
    assert (effects.now - began_at, backoff.is_guess) == (wait_s, is_guess)
