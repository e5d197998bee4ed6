"""Shows the warning of a new service's PNode that the community's model does not fit within its disk limit."""

from __future__ import annotations

import threading
import time
from pathlib import Path

from dcnr.base.platform.durable import read_file
from dcnr.cli.service.definition import Service
from dcnr.cli.service.detached import POLL_S
from dcnr.cli.service.lifecycle import MANAGERS
from dcnr.cli.show.output import warn
from dcnr.pnode.process import settings
from dcnr.runtime.home.home_cleanup import DISK_WARNING

_PATIENCE_S = 10.0
"""Time for a PNode that has started to register, and to ask for the model."""


def report_disk_check(service: Service) -> None:
    """Waits until the PNode of ``dcnr join`` has compared its limit with the model, unless it finds no orchestrator."""
    home, deadline = Path(service.home), time.monotonic() + _PATIENCE_S
    file = home / DISK_WARNING
    if "group" in settings.load(home):
        return
    while not (file.exists() and file.stat().st_mtime >= (home / "lock").stat().st_mtime):
        if time.monotonic() > deadline or not MANAGERS[service.manager].pid(service):
            return
        threading.Event().wait(POLL_S)
    if warning := read_file(file).decode():
        warn(f"warning: {warning}")
