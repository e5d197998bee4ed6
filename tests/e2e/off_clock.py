"""``dcnr`` with a wall clock that is off by the seconds in :data:`OFF`, and by the size of the file in :data:`BEHIND`."""

from __future__ import annotations

import os
import time

from dcnr.cli.main import main as run

OFF = "PYTEST_CLOCK_OFF_S"
"""With this beginning of its name, the variable does not ask for other servers than those from which all processes are forked."""
BEHIND = "PYTEST_CLOCK_BEHIND"
"""The clock is one day behind for each byte of this file, so that a test can set it while the process runs."""


def main() -> None:
    off_s, real_s = float(os.environ.get(OFF, "0")), time.time
    behind = os.environ.get(BEHIND)
    time.time = lambda: real_s() + off_s - (86400 * os.stat(behind).st_size if behind else 0)
    run()
