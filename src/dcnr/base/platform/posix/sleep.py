"""Keeps a Linux or macOS machine from sleeping, through the program of the operating system for that."""

from __future__ import annotations

import json
import platform
import shlex
import subprocess
import sys
from contextlib import suppress

_INHIBIT = "systemd-inhibit", "--what=sleep", "--mode=block", "--who=DCNR", "--why=Computing for a community"
_POLKIT_ACTION = "org.freedesktop.login1.inhibit-block-sleep"
_POLKIT_REFUSALS = "denied", "authentication"
"""Words of logind's errors "Access denied" and "Interactive authentication required"."""
_BY_HAND = "Turn off automatic sleep in the system's power settings instead"
_TEST_S = 5.0
"""Longest wait for the system's answer to a test. logind and polkit need a fraction of a second."""


class SleepInhibitor:
    """Holds a sleep inhibitor while it is on. The inhibitor runs ``cat`` on a pipe, so it also ends if this process is killed."""

    def __init__(self) -> None:
        self._process: subprocess.Popen[str] | None = None
        self.problem = ""
        """Why the machine cannot be kept awake; '' = no reason is known. The next attempt follows when it is turned on again."""

    def turn(self, on: bool) -> None:
        """Takes or releases the inhibitor, and notices if it has failed. Call it regularly."""
        process = self._process
        if process is not None and (not on or process.poll() is not None):
            self._process = None
            process.kill()
            self.problem = _failure(process.communicate()[1], process.returncode)
        if not on:
            self.problem = ""
        elif self._process is None and not self.problem:
            self._process, self.problem = _start()


def refusal() -> str:
    """Takes an inhibitor for a moment. Returns why that has failed, with the remedy; '' = it has not. It blocks."""
    process, problem = _start()
    if process is not None:
        with process:
            with suppress(subprocess.TimeoutExpired):
                error = process.communicate(timeout=_TEST_S)[1]  # It closes the pipe, which ends `cat`.
                problem = _failure(error, process.returncode) if process.returncode else ""
            process.kill()
    return problem


def _start() -> tuple[subprocess.Popen[str] | None, str]:
    """Returns the process of a new inhibitor, or the reason why there is none."""
    if "microsoft" in platform.release().lower():
        return None, "WSL cannot keep Windows awake: change the power settings of Windows"
    command = ("caffeinate", "-i") if sys.platform == "darwin" else _INHIBIT
    try:
        process = subprocess.Popen(
            [*command, "cat"],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            encoding="utf-8",
        )
    except OSError as error:
        return None, f"{command[0]} cannot be run: {error.strerror}. {_BY_HAND}"
    return process, ""


def _failure(error: str, status: int) -> str:
    """Describes the end of an inhibitor that has printed ``error``, and the remedy."""
    needs_permission = any(word in error.lower() for word in _POLKIT_REFUSALS)
    remedy = _polkit_remedy() if needs_permission else _BY_HAND
    return f"the sleep inhibitor has ended: {error.strip().rstrip('.') or status}. {remedy}"


def _polkit_remedy() -> str:
    import psutil

    user = psutil.Process().username()
    applies = f'action.id == "{_POLKIT_ACTION}" && subject.user == {json.dumps(user)}'
    rule = f"polkit.addRule(function(action, subject) {{ if ({applies}) return polkit.Result.YES; }});"
    file = f"/etc/polkit-1/rules.d/50-dcnr-{user}.rules"
    return f"Allow the polkit action for this account:  echo {shlex.quote(rule)} | sudo tee {shlex.quote(file)}"
