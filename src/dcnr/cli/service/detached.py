"""Services without a service manager: a detached watchdog process restarts the command after failures and rotates its output."""

from __future__ import annotations

import logging
import logging.handlers
import os
import shutil
import subprocess
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import IO

from dcnr.base.platform import children, processes, waits
from dcnr.base.platform.durable import open_file
from dcnr.cli.service.definition import RESTART_S, STOP_S, THIS_VERSION, Service, load
from dcnr.cli.show.output import EXIT_USAGE
from dcnr.runtime.home.home_lock import lock_home, named_user

LOG = "output.log"
"""Name of the file with the service's output, beside its definition."""
POLL_S = 0.1
_LOG_BYTES = 1 << 20
"""Size at which the output is rotated. One older file is kept; the home has the complete log."""


class Detached:
    """The :class:`~dcnr.cli.service.manager.Manager` that needs nothing of the system."""

    def start(self, service: Service) -> None:
        with open_file(service.file.with_name(LOG), "ab") as log:
            subprocess.Popen(
                [*service.program, "service", "watch", str(service.file)],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd="/",
                **processes.detached_options(),
            )

    def stop(self, service: Service) -> None:
        if not (pid := self.pid(service)):
            return
        deadline = time.monotonic() + STOP_S
        with suppress(ProcessLookupError):
            processes.request_stop(pid)
            while self.pid(service):
                if time.monotonic() > deadline:
                    processes.kill_group(pid)
                threading.Event().wait(POLL_S)

    def pid(self, service: Service) -> int:
        return named_user(service.file.parent)

    def log_command(self, service: Service, lines: int, follow: bool) -> list[str]:
        options = ["--follow"] if follow else []
        return children.command("dcnr.cli.service.tail", service.file.with_name(LOG), lines, *options)

    def persist(self) -> str:
        return "No service manager is used, so it does not start by itself after a reboot: `dcnr service restart NAME` starts it."


def watch(file: Path) -> None:
    """Runs the service that ``file`` defines until a stop request, until it ends successfully, or until it reports wrong usage."""
    lock_home(file.with_name("lock"))
    log = open_log(file.with_name(LOG))
    child: subprocess.Popen[str] | None = None
    stopping = False

    def stop(number: int) -> None:
        nonlocal stopping
        if child is None or child.poll() is not None:
            raise SystemExit(0)
        if not stopping:  # A second request would interrupt the handover.
            with suppress(ProcessLookupError):
                processes.request_stop(child.pid)
        stopping = True

    def record(output: IO[str]) -> None:
        for line in output:
            log.emit(logging.makeLogRecord({"msg": line}))

    processes.on_stop(stop, interrupt=False)
    while True:
        child = _start(file)
        # On Windows, a stop request interrupts neither a read nor a wait.
        reader = threading.Thread(target=record, args=(child.stdout,), daemon=True)
        reader.start()
        while reader.is_alive():
            reader.join(waits.WAIT_SLICE_S)
        code = child.wait()
        if stopping or code in (0, EXIT_USAGE, 128 + processes.TERMINATE, -processes.TERMINATE):
            return
        if not load(file).proven:
            return  # The command that waits for the first start reports the failure.
        log.emit(logging.makeLogRecord({"msg": f"ended with status {code}; next start in {RESTART_S} s\n"}))
        for _ in range(round(RESTART_S / POLL_S)):
            threading.Event().wait(POLL_S)


def _start(file: Path) -> subprocess.Popen[str]:
    """Starts a service's command in this process's group, so that it is killed together with the watchdog."""
    options = processes.child_options(os.environ | {"PYTHONIOENCODING": "utf-8"})
    options.update(process_group=None, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    command = [*THIS_VERSION, "service", "run", str(file)]
    child = subprocess.Popen(command, encoding="utf-8", errors="replace", **options)
    processes.bind_to_parent(child.pid)
    return child


def open_log(file: Path) -> logging.Handler:
    """Returns a handler that appends messages to a file as they are, and rotates it."""
    log = logging.handlers.RotatingFileHandler(file, maxBytes=_LOG_BYTES, backupCount=1, encoding="utf-8")
    log.terminator, log.rotator = "", _rotate
    return log


def _rotate(log: str, older: str) -> None:
    """Copies and empties the log. It is also the watchdog's standard error, and Windows cannot rename such an open file."""
    shutil.copyfile(log, older)
    os.truncate(log, 0)
