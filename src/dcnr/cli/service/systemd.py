"""Services as systemd units of the user or of the system."""

from __future__ import annotations

import os
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

from dcnr.base.platform import processes
from dcnr.cli.service.definition import Service
from dcnr.cli.service.manager import call, user_id
from dcnr.cli.service.unit import unit_text
from dcnr.cli.show.output import warn
from dcnr.errors import Unavailable


@dataclass(frozen=True, slots=True, kw_only=True)
class Systemd:
    """The :class:`~dcnr.cli.service.manager.Manager` of systemd units."""

    system: bool
    """Whether the units belong to the system. They still run as this user, and are managed with ``sudo``."""

    def is_available(self) -> bool:
        return bool(call(*self._systemctl, "show", "--property=Version", check=False))

    def start(self, service: Service) -> None:
        try:
            self._start(service, isolated=True)
        except Unavailable:
            if self.system:
                raise
            self._start(service, isolated=False)
            warn(
                "warning: the isolated unit did not start (`dcnr service logs` says why), so the service runs with access to your "
                "files. If this system restricts user namespaces, install the service with --system"
            )

    def _start(self, service: Service, isolated: bool) -> None:
        if isolated and service.is_pnode:
            service.cache.mkdir(parents=True, exist_ok=True)  # Not every driver creates it.
        # The `install` of the Rust coreutils cannot replace a file with the contents of a pipe.
        with TemporaryDirectory() as folder:
            draft = Path(folder, _unit(service))
            draft.write_bytes(unit_text(service, user_id() if self.system else None, isolated).encode())
            call(*self._sudo, "install", "-D", "-m", "644", str(draft), str(self._file(service)))
        call(*self._sudo, *self._systemctl, "enable", _unit(service))  # This also reloads the units.
        call(*self._sudo, *self._systemctl, "restart", _unit(service))

    def stop(self, service: Service) -> None:
        if self._file(service).exists():
            call(*self._sudo, *self._systemctl, "disable", "--now", _unit(service))
            call(*self._sudo, *self._systemctl, "reset-failed", _unit(service), check=False)  # Only if it has failed.
            call(*self._sudo, "rm", str(self._file(service)))
            call(*self._sudo, *self._systemctl, "daemon-reload")

    def pid(self, service: Service) -> int:
        return int(call(*self._systemctl, "show", "--property=MainPID", "--value", _unit(service), check=False) or 0)

    def log_command(self, service: Service, lines: int, follow: bool) -> list[str]:
        unit = f"--{'unit' if self.system else 'user-unit'}={_unit(service)}"
        return [
            *self._sudo,
            "journalctl",
            unit,
            "--quiet",
            "--no-pager",
            f"--lines={lines}",
            *(["--follow"] if follow else []),
        ]

    def persist(self) -> str:
        if not self.system:
            try:
                call("loginctl", "--no-ask-password", "enable-linger")
            except Unavailable:
                return 'It only runs while you are logged in. To let it start at boot:  sudo loginctl enable-linger "$USER"'
        return "It starts at boot" + ("." if self.system else ", because lingering is enabled for your account.")

    @property
    def _systemctl(self) -> tuple[str, str]:
        return "systemctl", "--system" if self.system else "--user"

    @property
    def _sudo(self) -> list[str]:
        return ["sudo"] if self.system and not processes.is_root() else []

    def _file(self, service: Service) -> Path:
        if self.system:
            return Path("/etc/systemd/system") / _unit(service)
        return Path(os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config") / "systemd" / "user" / _unit(service)


def _unit(service: Service) -> str:
    return f"dcnr-{service.name}.service"
