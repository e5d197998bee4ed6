"""The text of a service's systemd unit. systemd.exec(5), systemd.service(5) and systemd.resource-control(5) explain the settings."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import dcnr
from dcnr.cli.service.definition import RESTART_S, STOP_S, Service
from dcnr.compute.llama_cpp.installation import own_prefix
from dcnr.errors import UsageError

_COMMON = f"""\
Type=exec
SyslogIdentifier=dcnr
Restart=on-failure
RestartSec={RESTART_S}
# 143 is SIGTERM during the start. 2 is wrong usage, such as a start after `dcnr leave`.
SuccessExitStatus=143
RestartPreventExitStatus=2
# Only the main process gets SIGTERM, because it needs its children while it hands over its work.
KillMode=mixed
TimeoutStopSec={STOP_S}
OOMPolicy=continue
UMask=0077
# MemoryDenyWriteExecute would break the kernels, which are compiled at run time. Netlink lists the network interfaces.
NoNewPrivileges=yes
LockPersonality=yes
RestrictAddressFamilies=AF_UNIX AF_INET AF_INET6 AF_NETLINK
RestrictNamespaces=yes
RestrictRealtime=yes
RestrictSUIDSGID=yes
KeyringMode=private
SystemCallArchitectures=native
SystemCallFilter=@system-service
SystemCallFilter=~@privileged
SystemCallErrorNumber=EPERM"""
_PNODE = """\
# Weights only count among siblings, so the service is beside the slices of all other programs. Before version 252, systemd ignores `idle`.
Slice=-.slice
CPUWeight=1
CPUWeight=idle
IOWeight=1
IOSchedulingClass=idle
OOMScoreAdjust=500"""
_ISOLATION = """\
ProtectSystem=strict
ProtectHome=tmpfs
PrivateTmp=yes
ProtectControlGroups=yes
ProtectHostname=yes
ProtectKernelLogs=yes
ProtectKernelModules=yes
ProtectKernelTunables=yes"""
"""Settings that need namespaces. ``ProcSubset`` is absent, because it would hide /proc/stat and /proc/meminfo."""
_WEB_PORTS = "CapabilityBoundingSet=CAP_NET_BIND_SERVICE\nAmbientCapabilities=CAP_NET_BIND_SERVICE"
"""Lets an unprivileged account bind ports 80 and 443. Only the system's manager can grant that."""
_NO_DEVICES = "PrivateDevices=yes\nProtectClock=yes"
"""Each of these settings would deny a PNode its GPU."""
_HIDDEN = ("/home", "/var/home", "/root", "/run/user", "/tmp", "/var/tmp")
"""Folders that ``ProtectHome`` and ``PrivateTmp`` replace with empty ones."""


def unit_text(service: Service, user: int | None, isolated: bool = True) -> str:
    """Returns a unit of the system that runs as the user id ``user``, or a user unit for ``None``.

    ``isolated``: include the settings that need namespaces. Raises :class:`UsageError` for a path that a unit cannot express.
    """
    # systemd refuses quotes and backslashes in the path of the executable, but not in arguments.
    command = ("/bin/sh", "-c", 'exec "$0" "$@"', *service.program, "service", "run", str(service.file))
    lines = [
        "# Written by `dcnr service install`, and again at each upgrade. Make changes with `systemctl edit`.",
        "[Unit]",
        f"Description=DCNR: dcnr {service.command}",
        "StartLimitIntervalSec=0",
        *([] if user is None else ["Wants=network-online.target", "After=network-online.target"]),
        *([] if user is None else [f"RequiresMountsFor={_quoted(service.home)} {_quoted(str(service.file))}"]),
        "\n[Service]",
        f"ExecStart={' '.join(map(_quoted, command)).replace('$', '$$')}",
        *([] if user is None else [f"User={user}"]),
        _COMMON,
        *([_PNODE] if service.has_low_priority else []),
    ]
    if isolated:
        writable = (service.home, *service.writable)
        lines += [_WEB_PORTS if service.domain and user is not None else "CapabilityBoundingSet="]
        lines += [_ISOLATION, "PrivateUsers=yes" if user is None else "ProtectProc=invisible"]
        lines += _gpu_caches(service) if service.is_pnode else [_NO_DEVICES]
        lines += [f"BindPaths={_quoted(path)}" for path in writable]
        lines += [f"BindReadOnlyPaths=-{_quoted(str(path))}" for path in _hidden_inputs(service, writable)]
    lines += ["\n[Install]", f"WantedBy={'default' if user is None else 'multi-user'}.target\n"]
    return "\n".join(lines)


def _gpu_caches(service: Service) -> list[str]:
    """Returns the settings with which GPU drivers keep their compiled shaders, which would otherwise be compiled at each load."""
    variables = {"XDG_CACHE_HOME": service.cache, "CUDA_CACHE_PATH": service.cache / "cuda"}
    return [f"Environment={_quoted(f'{name}={folder}')}" for name, folder in variables.items()]


def _hidden_inputs(service: Service, writable: tuple[str, ...]) -> list[Path]:
    """Returns the files and folders that the service reads, and that its isolation would hide."""
    python = (sys.prefix, sys.base_prefix, os.path.dirname(getattr(sys, "_base_executable", sys.executable)))
    # The folder of a program of `tools/install` has all versions, and the link to the current one.
    installation = [] if len(service.program) > 1 else [Path(service.program[0]).parents[2]]
    named: tuple[str | Path, ...] = (
        *installation,
        *python,
        Path(dcnr.__file__).parent.parent,
        service.file,
        *service.readable,
        *service.inherited_paths,
        *([own_prefix(os.environ)] if service.is_pnode else []),
    )
    paths = {form for path in named for form in (Path(path), Path(path).resolve())}
    return sorted(
        path
        for path in paths
        if any(map(path.is_relative_to, _HIDDEN))
        and not any(path.is_relative_to(other) for other in {*map(Path, writable), *paths - {path}})
    )


def _quoted(word: str) -> str:
    """Quotes a word for a unit file, and protects it from the expansion of ``%`` specifiers."""
    if not word.isprintable():
        raise UsageError(
            f"a systemd unit cannot name {word!r}: expected a path without line breaks and other unprintable characters"
        )
    return '"' + word.replace("\\", "\\\\").replace('"', '\\"').replace("%", "%%") + '"'
