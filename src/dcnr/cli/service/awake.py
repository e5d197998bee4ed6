"""Tells whether a new service can keep its machine awake. Its PNode makes the test, because polkit allows a terminal more than a service."""

from __future__ import annotations

import re
import threading
import time
from pathlib import Path

from dcnr.cli.connection import START_MOST_S
from dcnr.cli.service.definition import Service
from dcnr.cli.service.detached import POLL_S
from dcnr.cli.service.lifecycle import MANAGERS
from dcnr.cli.service.manager import call
from dcnr.cli.show.output import say, warn
from dcnr.pnode.awake import awake_option
from dcnr.pnode.process import settings
from dcnr.runtime.home.totals import Totals, has_current_status

_STRICT_SYSTEMD = 257
"""First version of systemd in which an inhibitor also binds the programs of its own account, such as the desktop."""


def report_sleep_test(service: Service) -> None:
    """Waits for the test of a PNode that is to keep its machine awake, and prints the result."""
    home = Path(service.home)
    chosen = settings.load(home)
    option = awake_option(settings.parse_limits(chosen))
    if not option or "group" in chosen:
        return
    deadline = time.monotonic() + START_MOST_S
    while not has_current_status(home):
        if time.monotonic() > deadline or not MANAGERS[service.manager].pid(service):
            warn(f"warning: the PNode has not tested {option} yet. If that fails, `dcnr limits` shows the remedy")
            return
        threading.Event().wait(POLL_S)
    if warning := Totals.load(home).warning:
        warn(f"warning: {warning}")
    else:
        say(f"The system allows {option}. Leave a laptop's lid open: closing it still puts the machine to sleep.")
    version = re.match(r"systemd (\d+)", call("systemctl", "--version", check=False))
    if version and int(version[1]) < _STRICT_SYSTEMD:
        warn(
            f"With {version[0]}, your own desktop may override {option}: turn off its automatic suspend on mains power."
        )
