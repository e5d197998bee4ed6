"""`dcnr doctor --compute` finds machines that do not always compute the same."""

from __future__ import annotations

import pytest

from dcnr.cli.doctor.computing import CoreReport, examine, judge

SOUND = CoreReport(rounds=10, kernels={"sum": "a", "product": "b"}, memory_bytes=100, memory_changed=0)


@pytest.mark.trial
def test_a_sound_machine_has_no_faults() -> None:
    found = examine(0.5, 2, 256 << 20)
    assert found.faults == ()
    assert found.results >= 2, "of each process"
    assert found.memory_bytes == 128 << 20


def test_every_kind_of_fault_is_named() -> None:
    flaky = CoreReport(rounds=10, kernels=SOUND.kernels, changed={"sum": 3}, memory_bytes=100, memory_changed=2)
    odd = CoreReport(rounds=10, kernels={"sum": "a", "product": "x"}, memory_bytes=100, memory_changed=0)
    found = judge([SOUND, flaky, odd, SOUND])
    assert found.faults == (
        "kernel sum gave another result 3 times (process 2)",
        "memory had changed 2 times (process 2)",
        "kernel product gave another result than usual in process 3",
    )
    assert (found.results, found.memory_bytes) == (80, 400)
    assert judge([SOUND, SOUND]).faults == ()
