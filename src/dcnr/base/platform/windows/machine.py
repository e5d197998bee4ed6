"""The machine, on Windows."""

from __future__ import annotations

import socket
import sys
import winreg
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop

assert sys.platform == "win32"  # mypy skips the rest on other systems.

_NETNAME_DELETED = 64
_FIREWALL_RULES = r"SYSTEM\CurrentControlSet\Services\SharedAccess\Parameters\FirewallPolicy\FirewallRules"
CPU_TICK_S = 1 / 64
PORT_DENIED = "Windows has reserved this port, or another program has it exclusively: choose another one"


def state_folder(environment: Mapping[str, str]) -> Path:
    """Returns the user's folder for DCNR's state: in ``XDG_STATE_HOME`` if that is set, otherwise in ``LOCALAPPDATA``."""
    if chosen := environment.get("XDG_STATE_HOME"):
        return Path(chosen) / "dcnr"
    return Path(environment.get("LOCALAPPDATA") or Path.home() / "AppData" / "Local") / "dcnr" / "state"


def cache_folder(environment: Mapping[str, str]) -> Path:
    """``XDG_CACHE_HOME`` applies on Windows too, if it is set."""
    if chosen := environment.get("XDG_CACHE_HOME"):
        return Path(chosen) / "dcnr"
    return Path(environment.get("LOCALAPPDATA") or Path.home() / "AppData" / "Local") / "dcnr" / "cache"


def limitations() -> list[str]:
    found = [
        "at logoff and shutdown, and when its window is closed, Windows may kill a PNode after 5 s. If the handover takes longer, its "
        "sessions recover as after a crash. Ctrl-C and `dcnr pause` have no such limit",
        "--keep-awake and --keep-serving do not prevent sleep when the lid is closed, nor Modern Standby on battery",
    ]
    if (version := sys.getwindowsversion()).major < 10:
        found.append(f"DCNR needs Windows 10 or 11, found version {version.major}.{version.minor}")
    program = Path(sys.base_prefix, "python.exe")
    if networks := _blocked_networks(program):
        found.append(
            f"in {' and '.join(sorted(networks))} networks, the firewall blocks incoming connections to {program}. A PNode then "
            "works through a relay; docs/guides/windows.md says how to allow them"
        )
    return found


def _blocked_networks(program: Path) -> set[str]:
    """Returns the kinds of network in which a rule of the firewall blocks incoming connections to a program."""
    blocking = {"action=block", "active=true", "dir=in", f"app={program}".lower()}
    networks: set[str] = set()
    with suppress(OSError), winreg.OpenKey(winreg.HKEY_LOCAL_MACHINE, _FIREWALL_RULES) as rules:
        for index in range(winreg.QueryInfoKey(rules)[1]):
            fields = str(winreg.EnumValue(rules, index)[1]).lower().split("|")
            if blocking.issubset(fields):
                networks.update([each.partition("=")[2] for each in fields if each.startswith("profile=")] or ["all"])
    return networks


def descriptor_limit() -> int:
    """Sockets are handles, of which a process may have millions."""
    return sys.maxsize


def raise_descriptor_limit() -> None:
    """Does nothing: sockets do not count against a limit."""


def allow_rebinding(listener: socket.socket) -> None:
    """Does nothing: by default, Windows lets a socket bind a port whose connections have ended recently.

    ``SO_REUSEADDR`` would share a port that is in use, and ``SO_EXCLUSIVEADDRUSE`` would prevent the rebinding.
    """


def keep_accepting(loop: AbstractEventLoop) -> None:
    """Repeats an ``AcceptEx`` that a client has reset. The Proactor loop would close the listener instead (CPython's gh-93821)."""
    proactor = loop._proactor  # type: ignore[attr-defined]

    async def accept(listener: socket.socket) -> object:
        while True:
            try:
                return await type(proactor).accept(proactor, listener)
            except OSError as error:
                if not isinstance(error, ConnectionResetError) and error.winerror != _NETNAME_DELETED:
                    raise

    proactor.accept = lambda listener: loop.create_task(accept(listener))


def touched_bytes() -> int | None:
    return None


def resident_bytes() -> int:
    import psutil

    return psutil.Process().memory_info().rss


def peak_bytes(pid: int) -> int:
    import psutil

    return int(psutil.Process(pid).memory_info().peak_wset)


@contextmanager
def key_presses() -> Iterator[Callable[[], bytes] | None]:
    """Yields ``None``: key presses are not read, because ``msvcrt.getch`` would swallow Ctrl-C."""
    yield None
