"""``tools/install.ps1`` in PowerShell 7 for Windows, under Wine, with the wheels of the package index.

It needs ``tools/windows-python --setup`` and micromamba. Stand-ins replace ``schtasks``, the table of connections,
and python.org's archive of Python.
"""

from __future__ import annotations

import json
import logging
import os
import re
import shlex
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from zipfile import ZipFile

import pytest

from tests.e2e.test_installation import broken
from tests.llama_cpp import program
from tests.sources import ROOT, SRC
from tests.waiting import until
from tests.wine import windows_path as windows

pytestmark = [pytest.mark.trial(long=True), pytest.mark.timeout(1800)]
PYTHON = Path(os.environ.get("WINDOWS_PYTHON", ROOT / "build" / "windows")) / "python"
POWERSHELL = ROOT / "build" / "windows-pwsh"
VERSION_CHECK = "sys.version_info[:2] == (3, 15)"
OWN_PATH = r"%USERPROFILE%\mine"


class Machine:
    """A Windows without Python and git, whose user has an odd name."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.profile, self.tasks = folder, folder / "Zoë O'Neil [1]", folder / "tasks"
        self.program, self.state = self.profile / "dcnr" / "program", self.profile / "dcnr" / "state"
        with socket.create_server(("127.0.0.1", 0)) as free:
            self.port = str(free.getsockname()[1])
        own = ("PYTHON", "VIRTUAL_ENV", "XDG_", "DCNR_", "PIP_FIND_LINKS")
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith(own)} | {
            "WINEPREFIX": str(folder / "prefix"),
            "WINEDEBUG": "-all",
            "WINEDLLOVERRIDES": "mshtml=;winedbg.exe=d;ucrtbase=n,b",
            "POWERSHELL_TELEMETRY_OPTOUT": "1",
            "PYTHONPATH": windows(ROOT / "tests" / "schtasks"),
            "PIP_IGNORE_REQUIRES_PYTHON": "1",
            "TASKS": windows(self.tasks),
            "SERVICE_PORT": self.port,
            "LANG": "C.UTF-8",
            "SHELL": "/bin/sh",
        }

    def quietly(self, *command: str) -> None:
        """Wine's services keep the streams of the program that starts them."""
        streams = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.DEVNULL)
        subprocess.run(command, env=self.environment, check=True, **streams)

    def start(self, *command: str) -> subprocess.Popen[bytes]:
        """PowerShell prints nothing under Wine without a terminal."""
        line = f"stty cols 2000 rows 50; exec {shlex.join(('wine', *command))}"
        streams = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        return subprocess.Popen(["script", "-qec", line, "/dev/null"], cwd=self.folder, env=self.environment, **streams)

    def run(self, *command: str, code: int = 0) -> str:
        with self.start(*command) as process:
            shown = process.stdout.read().decode(errors="replace")
        shown = re.sub(r"\x1b(\[[\d;?]*[A-Za-z]|\].*?\a)|\r|wine: Read access.*\n", "", shown.replace("\x1b[1C", " "))
        logging.info("%s", shown)
        assert process.returncode == code, shown
        return shown

    def installer(self, script: Path, *arguments: str, code: int = 0) -> str:
        shell = windows(POWERSHELL / "powershell" / "pwsh.exe")
        return self.run(
            shell, "-NoProfile", "-ExecutionPolicy", "Bypass", "-File", windows(script), *arguments, code=code
        )

    def dcnr(self, *arguments: str) -> str:
        return self.run(windows(self.program / "bin" / "dcnr.exe"), *arguments)

    def service(self) -> dict[str, object]:
        return json.loads(self.dcnr("service", "status", "--json"))

    def environments(self) -> set[Path]:
        return set(self.program.glob("env.*"))

    def path(self) -> str:
        return re.findall(r"REG_EXPAND_SZ +(.*)", self.run("reg", "query", r"HKCU\Environment", "/v", "Path"))[0]


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[Machine]:
    program("wine"), program("script")
    if not POWERSHELL.exists():
        options = "--quiet", "--yes", "--channel", "conda-forge", "--platform", "win-64"
        subprocess.run(
            [program("micromamba"), "create", *options, "--prefix", POWERSHELL, "powershell=7.5"], check=True
        )
    machine = Machine(tmp_path)
    for folder in (machine.profile, machine.tasks, tmp_path / "prefix"):
        folder.mkdir()
    machine.quietly("wineserver", "-p")
    try:
        machine.quietly("env", "WINEDLLOVERRIDES=mscoree,mshtml=", "wine", "winecfg", "-v", "win10")
        variables = (
            ("Environment", "Path", OWN_PATH),
            ("Volatile Environment", "LOCALAPPDATA", windows(machine.profile)),
        )
        for key, name, value in variables:
            machine.quietly("wine", "reg", "add", rf"HKCU\{key}", "/v", name, "/t", "REG_EXPAND_SZ", "/d", value, "/f")
        yield machine
    finally:
        machine.quietly("wineserver", "-k")
        shutil.rmtree(tmp_path / "prefix")


def accepting_any_python(installer: str) -> str:
    """Removes the check of the version from the installer's text, because Wine's Python is older than DCNR needs."""
    assert VERSION_CHECK in installer
    return installer.replace(VERSION_CHECK, "True")


def wheel_of_a_windows_checkout(folder: Path) -> Path:
    """Builds the wheel from files in which, as with Git for Windows, a symbolic link is a text file."""
    shutil.copytree(SRC, folder / "src", symlinks=True, ignore=shutil.ignore_patterns("__pycache__", "*.egg-info"))
    shutil.copytree(ROOT / "tools", folder / "tools")
    (installer := folder / "tools" / "install.ps1").write_text(accepting_any_python(installer.read_text()))
    for name in ("pyproject.toml", "setup.py", "README.md", "LICENSE"):
        shutil.copy(ROOT / name, folder)
    for link in (folder / "src" / "dcnr").glob("install*"):
        if link.is_symlink():
            target = str(link.readlink())
            link.unlink()
            link.write_text(target)
    subprocess.run(
        [sys.executable, "-m", "pip", "wheel", "-q", "--no-deps", "--no-build-isolation", "."], cwd=folder, check=True
    )
    (wheel,) = folder.glob("*.whl")
    with ZipFile(wheel) as archive:
        for name in ("install", "install.ps1"):
            assert archive.read(f"dcnr/{name}") == (folder / "tools" / name).read_bytes()
    return wheel


def installer_with_local_python(folder: Path) -> Path:
    """A copy of the installer that downloads an archive of Wine's Python, and accepts its older version."""
    with ZipFile(archive := folder / "python.zip", "w") as packed:
        for parent, folders, names in os.walk(PYTHON):
            folders[:] = set(folders) - {"site-packages", "__pycache__", "include", "lib", "share", "conda-meta", "tcl"}
            for file in (Path(parent, name) for name in names if not name.endswith((".pdb", ".lib"))):
                packed.write(file, file.relative_to(PYTHON))
    text = (ROOT / "tools" / "install.ps1").read_text()
    text = re.sub(r"https://www\.python\.org/\S+zip", f"file:///Z:{archive}", text)
    (folder / "install.ps1").write_text(accepting_any_python(text))
    return folder / "install.ps1"


def install(machine: Machine, script: Path, wheel: Path) -> None:
    assert "needs git" in machine.installer(script, "https://example.invalid/dcnr.git", code=1)
    assert not any(machine.profile.iterdir())
    download = Path(shutil.copy(wheel, machine.folder))
    assert "is installed as" in machine.installer(script, download.name)
    download.unlink()
    assert not any(machine.program.glob("env.*/Lib/site-packages/torch"))
    assert machine.path() == f"{windows(machine.program / 'bin')};{OWN_PATH}"


def upgrade_while_processes_run(machine: Machine) -> None:
    """The download is deleted by now. A command that runs keeps its environment, and its launcher is in use."""
    assert "(task-scheduler)" in machine.dcnr("service", "install", "orchestrator", "--listen", machine.port)
    (first,), before = machine.environments(), machine.service()
    assert before["running"]
    with machine.start(windows(machine.program / "bin" / "dcnr.exe"), "service", "logs", "--follow") as reader:
        try:
            while b"listen" not in (line := reader.stdout.readline()):
                assert line
            assert "keep their version" in machine.installer(machine.program / "install.ps1")
            assert (first / "Lib" / "site-packages" / "dcnr" / "cli" / "main.py").exists()
            assert machine.service()["pid"] not in (None, before["pid"])
        finally:
            reader.stdin.write(b"\x03")
            reader.stdin.flush()


def fail_to_upgrade(machine: Machine, wheel: Path) -> None:
    current = machine.program / (machine.program / "current").read_text()
    failing = broken(
        wheel, machine.folder, "dcnr/cli/service/commands.py", "\nimport sys; assert 'run' not in sys.argv\n"
    )
    shown = machine.installer(machine.program / "install.ps1", failing.name, code=1)
    assert "has ended at its start" in shown
    assert "previous version is still installed" in shown
    assert machine.service()["running"]
    assert machine.environments() == {current}


def run_a_pnode(machine: Machine) -> None:
    address = f"127.0.0.1:{machine.port}"
    machine.dcnr("service", "install", "pnode", "--listen", "127.0.0.1:0", "--bootstrap", address)
    until(lambda: "green" in machine.dcnr("nodes", "--network", address))
    machine.dcnr("service", "uninstall", "pnode")
    assert b"exit 0" in (machine.state / "pnode" / "log.jsonl").read_bytes()


def uninstall(machine: Machine, script: Path) -> None:
    assert "identities and data stay" in machine.installer(machine.program / "install.ps1", "-Uninstall")
    assert (machine.program.exists(), list(machine.tasks.iterdir()), machine.path()) == (False, [], OWN_PATH)
    assert (machine.state / "orchestrator" / "key").exists()
    machine.state.joinpath(*["long" * 30] * 3).mkdir(parents=True)
    machine.installer(script, "-Uninstall", "-Purge")
    assert not any(machine.profile.iterdir())


def test_a_volunteer_installs_upgrades_and_uninstalls(machine: Machine, tmp_path: Path) -> None:
    wheel, script = wheel_of_a_windows_checkout(tmp_path / "checkout"), installer_with_local_python(tmp_path)
    install(machine, script, wheel)
    upgrade_while_processes_run(machine)
    fail_to_upgrade(machine, wheel)
    run_a_pnode(machine)
    uninstall(machine, script)
