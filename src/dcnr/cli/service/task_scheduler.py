"""Services as tasks of Windows' Task Scheduler. A task starts the watchdog, because the Task Scheduler restarts no program that has failed."""

from __future__ import annotations

import subprocess
from html import escape
from pathlib import Path

import psutil

from dcnr.cli.service.definition import Service
from dcnr.cli.service.detached import Detached
from dcnr.cli.service.manager import call
from dcnr.cli.show.output import warn

_NORMAL, _BELOW_NORMAL = 4, 7
"""Priorities of the Task Scheduler, which also apply to I/O and memory."""
# Without administrator rights, the trigger must name the user, and the task can only run in that user's session. By default, a task ends
# after 72 hours and on battery. The watchdog's lock prevents a second instance; the Task Scheduler would count one that is just exiting.
_TASK = """\
<?xml version="1.0" encoding="UTF-16"?>
<Task version="1.3" xmlns="http://schemas.microsoft.com/windows/2004/02/mit/task">
  <RegistrationInfo><Description>DCNR: dcnr {command}. `dcnr service uninstall` ends and removes it.</Description></RegistrationInfo>
  <Triggers><LogonTrigger><UserId>{user}</UserId></LogonTrigger></Triggers>
  <Principals>
    <Principal id="Author"><UserId>{user}</UserId><LogonType>InteractiveToken</LogonType><RunLevel>LeastPrivilege</RunLevel></Principal>
  </Principals>
  <Settings>
    <MultipleInstancesPolicy>Parallel</MultipleInstancesPolicy>
    <DisallowStartIfOnBatteries>false</DisallowStartIfOnBatteries>
    <StopIfGoingOnBatteries>false</StopIfGoingOnBatteries>
    <ExecutionTimeLimit>PT0S</ExecutionTimeLimit>
    <Priority>{priority}</Priority>
  </Settings>
  <Actions Context="Author"><Exec><Command>"{program}"</Command><Arguments>{arguments}</Arguments></Exec></Actions>
</Task>
"""


class TaskScheduler(Detached):
    """The :class:`~dcnr.cli.service.manager.Manager` of tasks in the user's session."""

    def start(self, service: Service) -> None:
        program, arguments = Path(service.program[0]), [*service.program[1:], "service", "watch", str(service.file)]
        task = _TASK.format(
            command=service.command,
            user=escape(_user()),
            priority=_BELOW_NORMAL if service.has_low_priority else _NORMAL,
            program=escape(str(program.with_stem(f"{program.stem}w"))),  # dcnrw and pythonw open no console.
            arguments=escape(subprocess.list2cmdline(arguments)),
        )
        file = service.file.with_name("task.xml")
        file.write_bytes(task.encode("utf-16"))
        call("schtasks", "/Create", "/TN", _name(service), "/XML", str(file), "/F")
        call("schtasks", "/Run", "/TN", _name(service))

    def stop(self, service: Service) -> None:
        super().stop(service)  # `schtasks /End` would kill it without a handover.
        call("schtasks", "/Delete", "/TN", _name(service), "/F", check=False)  # It may not exist.
        if call("schtasks", "/Query", "/TN", _name(service), check=False):
            warn(f"warning: Windows has refused to delete the task {_name(service)}: delete it in the Task Scheduler")

    def persist(self) -> str:
        return "It starts whenever you sign in. If the firewall asks about Python, allow private networks."


def _user() -> str:
    return psutil.Process().username()  # DOMAIN\name


def _name(service: Service) -> str:
    """The name of a service's task. All users of a machine share one namespace."""
    return "-".join(("dcnr", service.name, *_user().split("\\")[-1:]))
