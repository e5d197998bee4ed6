"""Installs, restarts and removes services, whichever manager runs them."""

from __future__ import annotations

import shutil
import sys
import threading
import time
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import psutil

from dcnr.base.platform import files, processes
from dcnr.cli.connection import START_MOST_S, running_networks
from dcnr.cli.service.definition import STOP_S, Service, installed, load, program
from dcnr.cli.service.detached import POLL_S, Detached
from dcnr.cli.service.launchd import Launchd
from dcnr.cli.service.manager import Manager, call
from dcnr.cli.service.systemd import Systemd
from dcnr.cli.service.task_scheduler import TaskScheduler
from dcnr.cli.show.output import say, warn
from dcnr.community.membership.invite import is_invite
from dcnr.errors import Unavailable
from dcnr.runtime.home.home import community_of
from dcnr.runtime.home.home_lock import last_user, user_of
from dcnr.runtime.process.state import orchestrator_store
from dcnr.runtime.store.reserve import release_if_full

MANAGERS: dict[str, Manager] = {
    "systemd-user": Systemd(system=False),
    "systemd-system": Systemd(system=True),
    "launchd": Launchd(),
    "task-scheduler": TaskScheduler(),
    "detached": Detached(),
}
_FAILURE_LINES = 10
_PNODE_SETTLED_S = 20.0
"""Time after which a PNode that still runs counts as ready without a listening socket, which the members of a group never have."""


def choose_manager(system: bool) -> str:
    """Returns the name of this machine's service manager. Raises :class:`Unavailable` if ``system`` is set and there is no systemd."""
    if Systemd(system=system).is_available():
        return "systemd-system" if system else "systemd-user"
    if system:
        raise Unavailable("--system needs a running systemd, and none was found: leave out --system")
    return {"darwin": "launchd", "win32": "task-scheduler"}.get(sys.platform, "detached")


def install(service: Service) -> None:
    """Starts a service in place of the one with its name. If the start fails, restores that one and raises :class:`Unavailable`."""
    release_if_full(orchestrator_store())
    previous = load(service.file) if service.file.exists() else None
    was_running = previous is not None and MANAGERS[previous.manager].pid(previous)
    if previous is not None:
        MANAGERS[previous.manager].stop(previous)
    try:
        service.save()
        _start(service)
    except BaseException:
        if previous is None:
            remove(service)
        else:
            MANAGERS[service.manager].stop(service)
            previous.save()
            if was_running:
                MANAGERS[previous.manager].start(previous)
                deadline = time.monotonic() + STOP_S  # An installer restarts it next, and must find its watchdog.
                while not MANAGERS[previous.manager].pid(previous) and time.monotonic() < deadline:
                    threading.Event().wait(POLL_S)
        raise
    # `dcnr join` keeps its options in its home. Repeating them would undo later changes, and would join again after `dcnr leave`.
    replace(service, arguments=() if service.command == "join" else service.arguments, proven=True).save()


def restart(service: Service) -> None:
    """Starts an installed service with this version of DCNR, whether or not it runs. Raises :class:`Unavailable`."""
    install(replace(service, program=program(), proven=False))


def remove(service: Service) -> None:
    """Ends a service, and deletes its unit, definition and output. Its home stays."""
    MANAGERS[service.manager].stop(service)
    files.retrying(shutil.rmtree, service.file.parent)
    with suppress(OSError):  # Other services remain.
        service.file.parent.parent.rmdir()


def remove_services_of(home: Path) -> None:
    """Removes the services that use a home, so that nothing starts them again."""
    for service in installed():
        if Path(service.home) == home.resolve():
            remove(service)
            say(f"service {service.name} has ended and is removed")


def end_pnode(home: Path) -> None:
    """Ends the PNode with this home, which is no service, if one runs. Raises :class:`Unavailable` after a timeout."""
    process, deadline = user_of(home), time.monotonic() + STOP_S
    if process:
        with suppress(ProcessLookupError):
            processes.request_stop(process)
    while user_of(home):
        if time.monotonic() > deadline:
            raise Unavailable(f"process {process} has not ended yet: try again")
        threading.Event().wait(POLL_S)


def replace_foreground(home: Path, community: str) -> None:
    """Ends a ``dcnr join`` in a terminal, so that a service can have its home. One of another ``community``
    than this ('' = any) goes on, because the service could not start."""
    known, process = community_of(home), user_of(home)
    is_service = any(Path(service.home) == home and MANAGERS[service.manager].pid(service) for service in installed())
    if process and not is_service and known is not None and community in ("", known.community):
        warn(f"ending this machine's PNode, process {process}: the service takes its place")
        end_pnode(home)


def _start(service: Service) -> None:
    """Starts a service and waits until it is ready. Raises :class:`Unavailable` if it ends or hangs before that."""
    manager = MANAGERS[service.manager]
    for folder in (service.home, *service.writable):
        files.make_private_folder(Path(folder))  # An isolated process cannot create them.
    manager.start(service)
    started, first = time.monotonic(), 0
    while (pid := manager.pid(service)) == first or not first:
        first = pid
        waited_s = time.monotonic() - started
        if pid and _is_ready(service, pid, waited_s):
            return
        if waited_s > START_MOST_S:
            break
        threading.Event().wait(POLL_S)
    output = call(*manager.log_command(service, _FAILURE_LINES, False), check=False)
    if not first and not output:
        raise Unavailable(
            f"the service manager ({service.manager}) has not started `dcnr {service.command}` within {START_MOST_S:.0f} s. It may not "
            "be allowed to on this machine: run that command in a terminal instead"
        )
    for line in output.splitlines():
        warn(f"  {line}")
    outcome = f"was not ready after {START_MOST_S:.0f} s" if pid == first else "has ended at its start"
    raise Unavailable(f"`dcnr {service.command}` {outcome}, with the output above: remove the cause, and try again")


def _is_ready(service: Service, pid: int, waited_s: float) -> bool:
    """Whether the process ``pid`` or a descendant has its home, no longer needs an invite, listens for requests, and has its certificate."""
    from dcnr.community.membership.community import COMMUNITY
    from dcnr.gateway.https.self_check import gateway_probe
    from dcnr.runtime.process.joining import is_member

    home = Path(service.home)
    try:
        if service.command == "up":
            return any(_is_or_descends_from(note.pid, pid) for note in running_networks())
        # Start times cannot be compared: in a container, a sandboxed unit may see another boot id.
        if not _is_or_descends_from(user := last_user(home), pid):
            return False
        joined = (home / COMMUNITY).exists() if service.command == "standby" else is_member(home)
        if any(word == "--lan" or is_invite(word) for word in service.arguments) and not joined:
            return False
        if (domain := service.domain) is not None:
            # The sockets of a process with a capability are hidden from its own account.
            return bool(gateway_probe(domain.name)) and domain.certificate_file.exists()
        connections = psutil.Process(user).net_connections()
        listens = any(connection.status == psutil.CONN_LISTEN for connection in connections)
        return listens or (service.is_pnode and waited_s > _PNODE_SETTLED_S)
    except psutil.NoSuchProcess:
        return False


def _is_or_descends_from(pid: int, ancestor: int) -> bool:
    """Whether a running process is ``ancestor`` or its descendant. Listing the descendants would read all processes of the machine."""
    with suppress(psutil.Error):
        process = psutil.Process(pid)
        return ancestor in {relative.pid for relative in (process, *process.parents())}
    return False
