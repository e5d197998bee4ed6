"""What the commands do for Windows: tasks, the watchdog's log, printed commands, the doctor, and the installer's functions."""

from __future__ import annotations

import json
import logging
import os
import re
import socket
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from shutil import which

import psutil
import pytest

from dcnr.base.installation import TORCH
from dcnr.base.platform import machine
from dcnr.base.platform.shell import quote_powershell
from dcnr.cli.doctor.doctor import check_system
from dcnr.cli.invite import volunteer_lines
from dcnr.cli.service import detached, lifecycle, task_scheduler
from dcnr.cli.service.definition import THIS_VERSION, Service, installed
from dcnr.cli.service.tail import tail
from dcnr.errors import Unavailable
from dcnr.runtime.home.home_lock import named_user
from tests.schtasks import sitecustomize as schtasks
from tests.sources import ROOT
from tests.waiting import until

pytestmark = pytest.mark.portable
only_windows = pytest.mark.windows(reason="needs Windows")
ODD = "Zoë & O'Neil [1]"


@pytest.fixture
def tasks(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """The folder of the tasks that the stand-in for schtasks has registered."""
    (folder := tmp_path / "tasks").mkdir()
    monkeypatch.setenv("TASKS", str(folder))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / ODD))
    monkeypatch.setattr(subprocess, "run", schtasks.run)
    yield folder
    for service in installed():
        lifecycle.remove(service)


def service_of(command: str, home: Path, *arguments: str, program: tuple[str, ...] = THIS_VERSION) -> Service:
    paths = {"home": str(home), "readable": (), "writable": ()}
    return Service(
        command=command, arguments=arguments, environment={}, manager="task-scheduler", program=program, **paths
    )


def test_a_task_has_no_time_limit_runs_on_battery_and_belongs_to_one_user(tasks, tmp_path, monkeypatch) -> None:
    started = []
    monkeypatch.setattr(schtasks, "start", started.append)
    monkeypatch.setattr(task_scheduler, "_user", lambda: f"SCHOOL\\{ODD}")
    service = service_of("join", tmp_path / ODD / "dcnr" / "joined", program=(str(tmp_path / ODD / "dcnr.exe"),))
    service.save()
    lifecycle.MANAGERS[service.manager].start(service)
    assert [file.name for file in tasks.iterdir()] == [f"dcnr-join-{ODD}"]
    expected = {
        "Principals/Principal/UserId": f"SCHOOL\\{ODD}",
        "Settings/ExecutionTimeLimit": "PT0S",
        "Settings/DisallowStartIfOnBatteries": "false",
        "Settings/StopIfGoingOnBatteries": "false",
        "Settings/Priority": "7",
        "Actions/Exec/Command": f'"{tmp_path / ODD / "dcnrw.exe"}"',
        "Actions/Exec/Arguments": f'service watch "{service.file}"',
    }
    assert {path: schtasks.setting(started[0], path) for path in expected} == expected
    lifecycle.remove(service)
    assert not any(tasks.iterdir())


def test_a_task_without_low_priority_has_the_normal_one(tasks, tmp_path, monkeypatch) -> None:
    started = []
    monkeypatch.setattr(schtasks, "start", started.append)
    service = replace(service_of("join", tmp_path / "home"), low_priority=False)
    service.save()
    lifecycle.MANAGERS[service.manager].start(service)
    assert schtasks.setting(started[0], "Settings/Priority") == "4"


def test_a_task_that_never_starts_is_named_as_the_cause(tasks, tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(schtasks, "start", lambda task: None)
    monkeypatch.setattr(lifecycle, "START_MOST_S", 0.0)
    with pytest.raises(Unavailable, match=r"\(task-scheduler\) has not started `dcnr join`"):
        lifecycle.install(service_of("join", tmp_path / "home"))
    assert (installed(), list(tasks.iterdir())) == ([], [])


def test_a_task_that_cannot_be_deleted_is_reported(tasks, tmp_path, monkeypatch, capsys) -> None:
    def refusing(command, **options):
        if "/Delete" in command:
            raise subprocess.CalledProcessError(1, command, "", "ERROR: Access is denied.")
        return schtasks.run(command, **options)

    monkeypatch.setattr(schtasks, "start", lambda task: None)
    for run, warns in ((schtasks.run, False), (refusing, True)):
        monkeypatch.setattr(subprocess, "run", run)
        (service := service_of("join", tmp_path / "home")).save()
        lifecycle.MANAGERS[service.manager].start(service)
        lifecycle.remove(service)
        assert ("refused to delete the task dcnr-join" in capsys.readouterr().err) == warns


@only_windows
def test_a_task_stops_in_order_and_survives_a_crash(tasks: Path, tmp_path: Path, monkeypatch) -> None:
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    if "WINEPREFIX" in os.environ:
        monkeypatch.setenv("SERVICE_PORT", str(port))
        monkeypatch.setattr(psutil.Process, "net_connections", schtasks.net_connections)
    assert lifecycle.choose_manager(system=False) == "task-scheduler"
    service = service_of("orchestrator", tmp_path / "home", f"--listen=127.0.0.1:{port}")
    log, home = service.file.with_name(detached.LOG), Path(service.home)
    lifecycle.install(service)
    first = psutil.Process(named_user(home))
    lifecycle.install(service)
    assert not first.is_running()
    assert "exit 0: the process received SIGTERM" in log.read_text("utf-8")

    psutil.Process(named_user(home)).kill()
    until(lambda: "next start in" in log.read_text("utf-8"))
    shown = subprocess.run([*THIS_VERSION, "service", "logs", "-n", "1"], capture_output=True, check=True)
    assert re.fullmatch(rb"ended with status \d+; next start in 30 s\s+", shown.stdout)
    lifecycle.remove(service)
    assert (installed(), list(tasks.iterdir())) == ([], [])


@only_windows
@pytest.mark.usefixtures("tasks")
def test_down_ends_every_process_of_a_detached_network(tmp_path: Path) -> None:
    def dcnr(*words: str) -> bytes:
        return subprocess.run([*THIS_VERSION, *words], stdout=subprocess.PIPE, check=True).stdout

    assert b"network at" in dcnr(
        "up", "--detach", "--pnodes=1", "--listen=127.0.0.1:0", f"--home={tmp_path / 'network'}"
    )
    children = psutil.Process(json.loads(dcnr("service", "status", "--json"))["pid"]).children(recursive=True)
    assert len(children) >= 3
    assert b"has stopped" in dcnr("down")
    until(lambda: not any(child.is_running() for child in children))
    assert installed() == []


def test_a_log_is_rotated_while_it_is_open_and_its_reader_misses_no_line(tmp_path: Path) -> None:
    file = tmp_path / detached.LOG
    with file.open("ab", buffering=0) as stderr:
        stderr.write(b"a\nb\nc\n")
        pieces = tail(file, 2)
        assert (next(pieces), next(pieces), next(tail(file, 0))) == (b"b\nc\n", b"", b"")
        log = detached.open_log(file)
        for line in ("é\n", "x" * (1 << 20) + "\n"):
            log.emit(logging.makeLogRecord({"msg": line}))
        log.close()
        stderr.write(b"last\n")
    assert file.read_bytes().startswith(b"x")
    assert next(pieces).decode().split() == ["é", "x" * (1 << 20), "last"]


def test_an_invite_offers_windows_the_wheel_in_place_of_a_repository(tmp_path: Path) -> None:
    (tmp_path / "source").write_text("git+https://example.org/dcnr.git@v1", "utf-8")
    *_, install, _, _ = volunteer_lines("INVITE", tmp_path)
    assert install.endswith(" -File install.ps1 'git+https://example.org/dcnr.git@v1'")
    (wheel := tmp_path / "dcnr-1-py3-none-any.whl").touch()
    *_, files, install, join, _ = volunteer_lines("INVITE", tmp_path)
    assert f"{ROOT / 'tools' / 'install.ps1'} instead of install, and the wheel {wheel}." in files
    guide = (ROOT / "docs" / "guides" / "windows.md").read_text("utf-8")
    assert install.strip() in re.sub(r"dcnr-[\d.]+-", "dcnr-1-", guide)
    assert join.strip() in guide


def test_the_doctor_warns_of_a_home_in_onedrive(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ONEDRIVE", str(tmp_path / "OneDrive"))
    inside, outside = (list(check_system(tmp_path / name / "new" / "home")) for name in ("OneDrive", "other"))
    assert [check.name for check in inside if "inside OneDrive" in check.found and check.fix] == ["home"]
    assert [check.found for check in outside] == machine.limitations()


@only_windows
def test_the_doctor_names_the_networks_in_which_the_firewall_blocks_python(monkeypatch: pytest.MonkeyPatch) -> None:
    import winreg

    path, python = rf"Software\dcnr-test-{os.getpid()}", Path(sys.base_prefix, "python.exe")
    monkeypatch.setattr(winreg, "HKEY_LOCAL_MACHINE", winreg.HKEY_CURRENT_USER)
    monkeypatch.setattr(machine, "_FIREWALL_RULES", path)
    rules = (("Block", "Public", python), ("Allow", "Private", python), ("Block", "Domain", r"C:\other.exe"))
    try:
        with winreg.CreateKey(winreg.HKEY_CURRENT_USER, path) as key:
            for action, profile, program in rules:
                rule = f"v2.10|Action={action}|Active=TRUE|Dir=In|Protocol=6|Profile={profile}|App={program}|Name=x|"
                winreg.SetValueEx(key, profile, 0, winreg.REG_SZ, rule)
        assert machine.limitations()[-1].startswith("in public networks, the firewall blocks")
    finally:
        winreg.DeleteKey(winreg.HKEY_CURRENT_USER, path)


FUNCTIONS = r"""
param($Installer, $Python, $Folder)
. $Installer
$errors = $null
$tokens = $null
$tree = [Management.Automation.Language.Parser]::ParseFile($Installer, [ref]$tokens, [ref]$errors)
function Get-Refusal($Action) { try { & $Action } catch { "$_" } }
function Get-Arguments { Invoke-Program $Python (@('-c', 'import json, sys; print(json.dumps(sys.argv[1:]))') + $args) }
$Root, $OwnPython, $PythonUrl = $Folder, (Join-Name $Folder python), (New-Object Uri $Installer).AbsoluteUri
$result = @{
    errors = @($errors | ForEach-Object { "$_" })
    tokens = @($tokens | ForEach-Object { "$($_.Kind)" } | Select-Object -Unique)
    arguments = Get-Arguments WORDS
    sources = @('https://a.org/d.git@v1', 'https://a.org/d.whl#sha256=0', 'git@a.org:d.git' | ForEach-Object { Resolve-Source $_ })
    bare = Get-Refusal { Resolve-Source 'no-such-name' }
    failure = Get-Refusal { Invoke-Program $Python '-c', 'raise SystemExit(3)' }
    damaged = Get-Refusal { Install-Python }
}
function Invoke-Pip($Environment, $Arguments) { $Arguments[-1] }
$env:DCNR_TORCH = $null
$result.torch = @(Install-Torch $Folder 'light,lan'; Install-Torch $Folder 'light,pnode')
$null = [IO.Directory]::CreateDirectory((Join-Name $Folder Lib site-packages torch))
$result.torch += @(Install-Torch $Folder 'light,pnode')
function Switch-Environment($Environment) { $script:current = $Environment }
function Restart-OwnService($Services) { $Services -contains $script:current }
$State = Join-Name $Folder state
$null = [IO.Directory]::CreateDirectory((Join-Name $State standby store))
[IO.File]::WriteAllText((Join-Name $State standby store store.json), 'format 2')
$result.kept = foreach ($case in @('old', 'format 2'), @('old', 'format 1'), @('none', 'format 2')) {
    Switch-Environment new
    "$(Undo-Upgrade new old $case[0] $case[1]) $script:current"
}
[IO.File]::WriteAllText((Join-Name $Folder result), (ConvertTo-Json $result))
"""
WORDS = ["a,b", "@a", "O'Neil’s $x", 'a\\"b" c\\', "C:\\Zoë\\1.txt", "1kb", "-x:y", ""]


@pytest.mark.trial
def test_powershell_parses_the_installer_and_passes_odd_words_unchanged(tmp_path: Path) -> None:
    # Windows has version 5.1. Wine's program of that name does nothing.
    if not (shell := which("pwsh" if sys.platform != "win32" or "WINEPREFIX" in os.environ else "powershell")):
        pytest.skip("pwsh is not on the PATH")
    installer, script = ROOT / "tools" / "install.ps1", tmp_path / "functions.ps1"
    assert installer.read_bytes().isascii()
    script.write_text(FUNCTIONS.replace("WORDS", " ".join(map(quote_powershell, WORDS))), "utf-8-sig")
    command = [shell, "-NoProfile", "-ExecutionPolicy", "Bypass", "-File", script, installer, sys.executable, tmp_path]
    subprocess.run(command, check=True, env=os.environ | {"POWERSHELL_TELEMETRY_OPTOUT": "1"})
    found = json.loads((tmp_path / "result").read_bytes())
    assert found["errors"] == []
    newer = {"AndAnd", "OrOr", "QuestionMark", "QuestionQuestion", "QuestionQuestionEquals", "QuestionDot", "Clean"}
    assert "Function" in found["tokens"]
    assert newer.isdisjoint(found["tokens"])
    assert json.loads(found["arguments"]) == WORDS
    assert found["kept"] == ["True old", "False new", "False new"]
    assert found["sources"] == [
        "git+https://a.org/d.git@v1",
        "https://a.org/d.whl#sha256=0",
        "git+ssh://git@a.org/d.git",
    ]
    assert found["torch"] == [TORCH]
    assert found["bare"].startswith("found no wheel and no git repository at no-such-name")
    assert found["failure"].endswith("has ended with status 3.")
    assert found["damaged"].startswith("The download has failed: ")
    assert not (tmp_path / "python").exists()
