"""A stand-in for Windows' ``schtasks``, whose ``/Run`` does nothing under Wine. It enforces the documented rules for a user without
administrator rights, and really starts a task's program: without a console, and without standard streams.

With this folder on ``PYTHONPATH``, it replaces the program in every process. ``TASKS`` names the folder of the registered tasks.
"""

import os
import runpy
import socket
import struct
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

_WINDOWS_GUI = 2
_run = subprocess.run


def setting(task, path):
    return task.findtext("/".join(f"{{*}}{name}" for name in path.split("/")))


def registered(file):
    from xml.etree import ElementTree

    assert file.read_bytes().startswith(b"\xff\xfe"), "schtasks expects UTF-16"
    task = ElementTree.parse(file).getroot()
    assert task.tag == "{http://schemas.microsoft.com/windows/2004/02/mit/task}Task"
    user = setting(task, "Principals/Principal/UserId")
    assert user
    assert setting(task, "Triggers/LogonTrigger/UserId") == user, "only an administrator may watch every logon"
    assert setting(task, "Principals/Principal/RunLevel") == "LeastPrivilege"
    assert setting(task, "Principals/Principal/LogonType") == "InteractiveToken", "others need a password or a right"
    return task


def start(task):
    command = setting(task, "Actions/Exec/Command")
    image = Path(command.strip('"')).read_bytes()
    (header,) = struct.unpack_from("<I", image, 0x3C)
    assert struct.unpack_from("<H", image, header + 92) == (_WINDOWS_GUI,), "this program would open a console window"
    import _winapi

    line, streams = f"{command} {setting(task, 'Actions/Exec/Arguments')}", subprocess.STARTUPINFO()
    streams.dwFlags = subprocess.STARTF_USESTDHANDLES
    folder = os.path.join(os.environ["SYSTEMROOT"], "System32")
    flags = (
        subprocess.DETACHED_PROCESS | subprocess.CREATE_NEW_PROCESS_GROUP
    )  # Wine would pass on the end of the terminal.
    for handle in _winapi.CreateProcess(None, line, None, None, 0, flags, None, folder, streams)[:2]:
        _winapi.CloseHandle(handle)


def run(command, *arguments, **options):
    if command[0] != "schtasks":
        return _run(command, *arguments, **options)
    file = Path(os.environ["TASKS"], command[command.index("/TN") + 1])
    if command[1] == "/Create" and ("/F" in command or not file.exists()):
        given = Path(command[command.index("/XML") + 1])
        registered(given)
        file.write_bytes(given.read_bytes())
    elif command[1] == "/Run" and file.exists():
        start(registered(file))
    elif command[1] == "/Delete" and "/F" in command and file.exists():
        file.unlink()
    elif command[1] != "/Query" or not file.exists():
        raise subprocess.CalledProcessError(1, command, "", "ERROR: The system cannot find the file specified.")
    return subprocess.CompletedProcess(command, 0, "SUCCESS", "")


def net_connections(process):
    """Wine knows no owners of sockets, and stalls all processes while it lists them. So this tries the service's ``SERVICE_PORT``."""
    with socket.socket() as probe:
        refused = probe.connect_ex(("127.0.0.1", int(os.environ["SERVICE_PORT"])))
    return [] if refused else [SimpleNamespace(status="LISTEN")]


if __name__ == "sitecustomize" and "service" in sys.orig_argv:
    import psutil

    subprocess.run, psutil.Process.net_connections = run, net_connections
    runpy.run_path(str(Path(__file__).parents[1] / "wine_startup" / "sitecustomize.py"))
