"""The interface of what starts and stops services, and the calls of its command-line tools."""

from __future__ import annotations

import subprocess
import sys
from typing import Protocol

from dcnr.base.platform.shell import quote
from dcnr.cli.service.definition import Service
from dcnr.errors import Unavailable


class Manager(Protocol):
    """A service manager. Its methods raise :class:`Unavailable` if its tools fail."""

    def start(self, service: Service) -> None:
        """Registers a service that does not run, and starts it."""

    def stop(self, service: Service) -> None:
        """Ends a service, waits until it has ended, and removes what :meth:`start` has registered."""

    def pid(self, service: Service) -> int:
        """Returns the id of the service's first process; 0 = it does not run."""

    def log_command(self, service: Service, lines: int, follow: bool) -> list[str]:
        """Returns the command line that prints the last ``lines`` of the service's output."""

    def persist(self) -> str:
        """Lets services survive a reboot where that is possible, and returns a sentence that says when they start."""


def call(*command: str, check: bool = True) -> str:
    """Runs a program and returns its output. If it fails, raises :class:`Unavailable`, or returns '' without ``check``."""
    encoding = "oem" if (sys.platform, command[0]) == ("win32", "schtasks") else "utf-8"
    try:
        done = subprocess.run(command, input="", capture_output=True, encoding=encoding, errors="replace", check=True)
        return done.stdout.strip()
    except (subprocess.CalledProcessError, FileNotFoundError) as error:
        if not check:
            return ""
        reason = error.strerror if isinstance(error, OSError) else error.stderr.strip()
        raise Unavailable(f"`{' '.join(map(quote, command))}` has failed: {reason}") from error


def user_id() -> int:
    """The numeric id of this user, by which systemd and launchd know the account."""
    import psutil

    if sys.platform == "win32":
        raise Unavailable("Windows has no numeric user ids")
    return psutil.Process().uids().real
