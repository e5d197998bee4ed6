"""The name of a machine that tells nothing about its owner."""

from __future__ import annotations

import socket
import subprocess
import sys

from dcnr.base.platform.machine_name import alias
from tests.blocking_calls import no_blocking_call_on_the_loop  # noqa: F401


def test_all_processes_of_a_machine_have_the_same_one() -> None:
    script = "from dcnr.base.platform.machine_name import alias; print(alias())"
    other = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert other.stdout.strip() == alias()


def test_it_follows_from_the_host_name_and_does_not_contain_it(monkeypatch) -> None:
    monkeypatch.setattr(socket, "gethostname", lambda: "annas-laptop")
    first = alias.__wrapped__()
    assert "anna" not in first
    monkeypatch.setattr(socket, "gethostname", lambda: "container-2")
    assert alias.__wrapped__() != first
