"""``tools/bootstrap`` and ``tools/install`` say where DCNR runs, choose a Python with wheels, and get torch."""

import os
import re
import shutil
import subprocess
import sys
import venv
from importlib.metadata import distribution
from importlib.util import find_spec
from pathlib import Path
from zipfile import ZipFile

import pytest

from dcnr.base.installation import TORCH
from tests.sources import ROOT

PYTHONS = "python3", "python3.15"


def with_commands(folder, commands):
    """A ``PATH`` that has these shell scripts first. Pythons that are not among them fail."""
    (folder / "commands").mkdir()
    for name, script in (dict.fromkeys(PYTHONS, "exit 1") | commands).items():
        (folder / "commands" / name).write_text(f"#!/bin/sh\n{script}\n")
        (folder / "commands" / name).chmod(0o755)
    return f"{folder}/commands:{os.environ['PATH']}"


def bootstrap(folder, system, machine, release="glibc 2.31", **environment):
    """On such a machine without a Python, which is the next thing that is looked at. ``release``: of its C library, or of macOS."""
    shutil.copytree(ROOT / "tools", folder / "tools")
    shutil.copy(ROOT / "pyproject.toml", folder)
    commands = {
        "uname": f'[ "$1" = -s ] && echo {system} || echo {machine}',
        "getconf": f"echo {release} | grep glibc",
        "ldd": f"echo {release} >&2; exit 1",
        "sw_vers": f"echo {release}",
    }
    environment["PATH"] = with_commands(folder, commands)
    return subprocess.run([folder / "tools/bootstrap"], env=environment, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(("system", "machine"), [("Darwin", "x86_64"), ("MINGW64_NT-10.0", "x86_64")])
def test_a_system_without_torch_is_told_which_have_it(tmp_path: Path, system: str, machine: str) -> None:
    ended = bootstrap(tmp_path, system, machine)
    assert ended.returncode == 1
    assert "Linux" in ended.stderr
    assert "macOS with Apple silicon (untested)" in ended.stderr
    assert f"{system} {machine}" in ended.stderr
    assert not (tmp_path / ".venv").exists()


@pytest.mark.parametrize("torch", ["", "default"])
@pytest.mark.parametrize(
    ("machine", "message"),
    [
        (("Linux", "x86_64", "glibc 2.28"), "this system has glibc 2.28"),
        (("Linux", "aarch64", "glibc 2.9"), "needs glibc 2.31 or newer"),
        (("Linux", "x86_64", "musl libc"), "this system has musl"),
        (("Linux", "armv7l"), "64-bit"),
        (("Darwin", "arm64", "13.7.1"), "this is macOS 13.7.1"),
    ],
)
def test_a_system_that_is_too_old_for_the_wheels_is_named(tmp_path, machine, message, torch):
    assert message in bootstrap(tmp_path, *machine, DCNR_TORCH=torch).stderr


@pytest.mark.parametrize(
    ("machine", "torch"),
    [
        (("Linux", "x86_64"), ""),
        (("Linux", "aarch64", "glibc 3.0"), ""),
        (("Linux", "x86_64", "a library that does not tell"), ""),
        (("Darwin", "arm64", "14.0"), ""),
        (("Darwin", "x86_64"), "torch.whl"),
    ],
)
def test_others_go_on(tmp_path, machine, torch):
    assert "DCNR needs Python 3.15" in bootstrap(tmp_path, *machine, DCNR_TORCH=torch).stderr


def functions(commands, environment, installer=ROOT / "tools/install"):
    """Runs commands with the functions of the installer."""
    script = f'functions_only=1; . "$0"; {commands}'
    return subprocess.run(["sh", "-c", script, installer], env=environment, capture_output=True, text=True, check=False)


def python_with(change):
    """A script that is this Python after the statement ``change``. It takes the arguments ``-I -c PROGRAM ...``."""
    return f'program="$3"; shift 3; exec {sys.executable} -I -c "import sys, sysconfig; {change}$program" "$@"'


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ("sys.version_info = 3, 14, 8, 'final'", "too old"),
        ("sys.version_info = 3, 16, 0, 'final'", "too new"),
        ("sysconfig.get_config_vars()['Py_GIL_DISABLED'] = 1", "free-threaded"),
        ("sys.maxsize = 2**31 - 1", "32 bits"),
        ("sys.modules['ensurepip'] = None", "without venv"),
    ],
)
def test_a_python_without_wheels_is_passed_over_or_named(tmp_path, change, reason):
    environment = {"PATH": with_commands(tmp_path, {"python3": python_with(change)})}
    assert reason in functions("find_python", environment).stderr
    (tmp_path / "commands/python3.15").write_text(f"#!/bin/sh\n{python_with('')}")
    assert functions("find_python; echo $python", environment).stdout == "python3.15\n"


def test_a_python_that_has_become_too_new_can_uninstall(tmp_path):
    environment = {"PATH": with_commands(tmp_path, {"python3": python_with("sys.version_info = 3, 16, 0")})}
    assert functions("action=uninstall; find_python", environment).returncode == 0


def publish(index, name, version, needs=()):
    """Adds an empty package to a folder that pip takes as an index."""
    folder, wheel = index / name.replace("_", "-"), f"{name}-{version}-py3-none-any.whl"
    folder.mkdir(parents=True)
    fields = "Metadata-Version: 2.1", f"Name: {name}", f"Version: {version}", *(f"Requires-Dist: {n}" for n in needs)
    files = {"METADATA": "\n".join(fields), "WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true", "RECORD": ""}
    with ZipFile(folder / wheel, "w") as archive:
        for file, text in files.items():
            archive.writestr(f"{name}-{version}.dist-info/{file}", text)
    (folder / "index.html").write_text(f'<!DOCTYPE html><a href="{wheel}">{wheel}</a>')


@pytest.mark.trial
@pytest.mark.skipif(sys.platform != "linux", reason="other systems get the default build")
def test_the_cpu_build_comes_from_its_own_index_and_its_dependencies_from_the_usual_one(tmp_path):
    venv.create(tmp_path / "venv", symlinks=True)
    (packages,) = tmp_path.glob("venv/lib/*/site-packages")
    (packages / "pip").symlink_to(Path(find_spec("pip").origin).parent)
    version = TORCH.partition("==")[2]
    publish(tmp_path / "cpu", "torch", f"{version}+cpu", ["typing-extensions"])
    publish(tmp_path / "simple", "torch", version)
    publish(tmp_path / "simple", "typing_extensions", "4.16.0")
    url, installer = tmp_path.as_uri(), tmp_path / "install"
    installer.write_text((ROOT / "tools/install").read_text().replace("https://download.pytorch.org/whl", url))
    environment = {"PATH": os.environ["PATH"], "PIP_CONFIG_FILE": os.devnull, "PIP_INDEX_URL": f"{url}/simple"}
    done = functions(f"venv={tmp_path}/venv; install_torch", environment | {"PIP_NO_CACHE_DIR": "1"}, installer)
    assert done.returncode == 0, done.stderr
    assert {f"torch-{version}+cpu.dist-info", "typing_extensions-4.16.0.dist-info"} < {*os.listdir(packages)}


def test_without_the_cpu_build_the_installer_asks_and_a_checkout_takes_that_of_pypi(tmp_path):
    shutil.copytree(ROOT / "tools", tmp_path / "tools")
    shutil.copy(ROOT / "pyproject.toml", tmp_path)
    (programs := tmp_path / ".venv/bin").mkdir(parents=True)
    for name, script in {
        "python": 'case "$*" in *+cpu* | *importlib.metadata*) exit 1 ;; esac',
        "uv": 'echo "$@"',
    }.items():
        (programs / name).write_text(f"#!/bin/sh\n{script}\n")
        (programs / name).chmod(0o755)
    commands = {"uname": '[ "$1" = -s ] && echo Linux || echo x86_64'}
    environment = {"PATH": with_commands(tmp_path, commands)}
    refused = functions(f"venv={programs.parent}; install_torch", environment)
    assert (refused.returncode, "DCNR_TORCH=default" in refused.stderr) == (1, True)
    assert f" {TORCH} --editable" in subprocess.check_output([tmp_path / "tools/bootstrap"], env=environment, text=True)


@pytest.mark.parametrize(
    ("system", "chosen", "installed", "expected"),
    [
        ("Darwin", "", False, [TORCH]),
        ("Linux", "default", False, [TORCH]),
        ("Linux", "", False, [f"{TORCH}+cpu", TORCH]),
        ("Darwin", "default", True, []),
        ("Darwin", "torch==3.0", True, ["torch==3.0"]),
    ],
)
def test_every_system_gets_the_tested_torch_unless_it_has_one(system, chosen, installed, expected, tmp_path):
    (python := tmp_path / "bin" / "python").parent.mkdir()
    python.write_text(f'#!/bin/sh\n[ "$2" = -c ] && exit {int(not installed)}\necho "$@"\n')
    python.chmod(0o755)
    environment = {"PATH": with_commands(tmp_path, {"uname": f"echo {system}"}), "DCNR_TORCH": chosen}
    done = functions(f"venv={tmp_path}; install_torch", environment)
    assert [word for word in done.stdout.split() if word.startswith("torch=") or ">" in word] == expected


@pytest.mark.skipif(sys.platform != "linux", reason="it compares versions of glibc")
def test_the_demanded_glibc_suffices_for_the_wheels_that_have_no_alternative():
    for name in ("torch", "llguidance", "llvmlite", "grpcio", "obstore"):
        minors = re.findall(r"manylinux_2_(\d+)", distribution(name).read_text("WHEEL"))
        assert min(map(int, minors), default=0) <= 31, name


@pytest.mark.parametrize(
    ("migrated", "expected"),
    [("nothing", "old"), ("orchestrator/store/store.json", "new"), ("bucket", "new")],
)
def test_a_failed_upgrade_returns_only_to_a_version_that_still_runs(tmp_path, migrated, expected):
    """The new version migrates a store, and then fails. Like a standby, the old one seems to start on a store in its home."""
    (tmp_path / "orchestrator" / "store").mkdir(parents=True)
    (tmp_path / "orchestrator" / "store" / "store.json").write_text("1")
    for version, script in (("new", f"echo 2 >{migrated}; exit 1"), ("old", "[ ! -f bucket ]")):
        (tmp_path / f"env.{version}" / "bin").mkdir(parents=True)
        (program := tmp_path / f"env.{version}" / "bin" / "dcnr").write_text(f"#!/bin/sh\necho {version}; {script}\n")
        program.chmod(0o755)
    (tmp_path / "current").symlink_to("env.old")
    variables = f"python={sys.executable} root=. state=. current=current venv=env.new previous=env.old running=server"
    done = functions(f"cd {tmp_path}; {variables}; activate", os.environ)
    assert done.returncode == 1
    assert (tmp_path / "current").readlink().name == f"env.{expected}"
    assert done.stdout.split()[-1] == expected
