"""Services as launchd agents on macOS. launchd starts the watchdog, because it neither rotates logs nor tells exit codes apart."""

from __future__ import annotations

import plistlib
from pathlib import Path

from dcnr.cli.service.definition import RESTART_S, STOP_S, Service
from dcnr.cli.service.detached import LOG, Detached
from dcnr.cli.service.manager import call, user_id


class Launchd(Detached):
    """The :class:`~dcnr.cli.service.manager.Manager` of agents in the user's login session."""

    def start(self, service: Service) -> None:
        agent = {
            "Label": _file(service).stem,
            "ProgramArguments": [*service.program, "service", "watch", str(service.file)],
            "RunAtLoad": True,
            "KeepAlive": {"SuccessfulExit": False},
            "ThrottleInterval": RESTART_S,
            "ExitTimeOut": STOP_S,
            "Umask": 0o077,
            "StandardErrorPath": str(service.file.with_name(LOG)),
            # launchd throttles the processor and I/O of a "Standard" job, whatever its niceness.
            "ProcessType": "Standard" if service.has_low_priority else "Interactive",
            **({"Nice": 19, "LowPriorityIO": True} if service.has_low_priority else {}),
        }
        _file(service).parent.mkdir(parents=True, exist_ok=True)
        _file(service).write_bytes(plistlib.dumps(agent))
        _file(service).chmod(0o644)  # launchd refuses a file that others can write.
        call("launchctl", "bootstrap", f"gui/{user_id()}", str(_file(service)))

    def stop(self, service: Service) -> None:
        super().stop(service)  # `launchctl bootout` does not wait for the process.
        call("launchctl", "bootout", f"gui/{user_id()}/{_file(service).stem}", check=False)  # It may not be loaded.
        _file(service).unlink(missing_ok=True)

    def persist(self) -> str:
        return "It starts whenever you log in."


def _file(service: Service) -> Path:
    return Path.home() / "Library" / "LaunchAgents" / f"dcnr.{service.name}.plist"
