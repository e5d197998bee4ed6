"""``docs/tutorials/install.md``, step by step: a new environment and an empty folder, in which this checkout does not exist.

The environment has links to the packages that are installed here, so that nothing is downloaded, except by the installer with
``INSTALL_TRIAL=1``.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path
from zipfile import ZipFile

import pytest

from dcnr.client.wiring import connect
from dcnr.runtime.home.home_lock import lock_home
from tests.sources import ROOT, SRC
from tests.waiting import until

pytestmark = pytest.mark.trial


PAGE = (ROOT / "docs" / "tutorials" / "install.md").read_text()
INSTALL, JOIN, FIRST, SECOND, UPGRADE, UNINSTALL, SETUP, WHEEL = re.findall(
    r"^```sh\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL
)
"""The commands of the page."""
FULL = "INSTALL_TRIAL" in os.environ
"""Whether the installer downloads its packages."""
SMALL_MODEL = "model template gpt --layers 1 --dim 16 --heads 1 --vocab 300 --context 16"
PIP = """#!/bin/sh
# An isolated build would download setuptools. To compile everything and to compare all installed packages takes longer than the rest.
case "$1" in
install) shift; set -- install --no-build-isolation --no-compile --no-warn-conflicts "$@" ;;
wheel) shift; set -- wheel --no-build-isolation "$@" ;;
esac
exec "$(dirname "$0")/python" -m pip --disable-pip-version-check "$@"
"""


def linked_packages(folder: Path) -> Path:
    """Makes a folder with links to all installed packages but DCNR."""
    packages = folder / "packages"
    packages.mkdir()
    for installed in Path(pytest.__file__).parents[1].iterdir():
        if not installed.name.startswith(("dcnr", "__editable__", "__pycache__")) and installed.suffix != ".pth":
            (packages / installed.name).symlink_to(installed)
    return packages


class Place:
    """An environment, and a folder in which its commands run."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder / "empty"
        self.folder.mkdir()
        made = folder / "environment"
        subprocess.run([sys.executable, "-m", "venv", "--without-pip", made], check=True)
        (made / "bin" / "pip").write_text(PIP)
        (made / "bin" / "pip").chmod(0o755)
        packages = linked_packages(folder)
        (site,) = made.glob("lib/python*/site-packages")
        (site / "packages.pth").write_text(f"{packages}\n")
        kept = {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "VIRTUAL_ENV"))}
        self.environment = kept | {
            "PATH": f"{made / 'bin'}:{os.environ['PATH']}",
            "XDG_STATE_HOME": str(folder / "state"),
            "DCNR_UP_LISTEN": "127.0.0.1:0",
            "DCNR_UP_PNODES": "1",
            "DCNR_UP_LOW_PRIORITY": "0",
        }

    def run(self, commands: str, code: int = 0) -> str:
        """What they print. They must exit with ``code``."""
        done = subprocess.run(
            ["bash", "-ec", commands],
            cwd=self.folder,
            env=self.environment,
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout

    def start(self, command: str) -> subprocess.Popen[str]:
        words = ["bash", "-c", f"exec {command}"]
        return subprocess.Popen(words, cwd=self.folder, env=self.environment, stdout=subprocess.PIPE, text=True)


class Volunteer(Place):
    """An empty home folder with the installer, on a machine without a service manager."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder / "a home"
        self.folder.mkdir()
        shutil.copy(ROOT / "tools" / "install", self.folder)
        (self.folder / ".bashrc").write_text("# mine\n")
        own = ("PYTHON", "VIRTUAL_ENV", "XDG_", "DBUS_")
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith(own)} | {
            "HOME": str(self.folder),
            "SHELL": "/bin/bash",
            "PATH": f"{sys.base_prefix}/bin:/usr/bin:/bin",
        }
        if not FULL:
            # For options that begin with "no", pip reads 0 as "given".
            offline = {"PIP_NO_INDEX": "1", "PIP_NO_BUILD_ISOLATION": "0", "PIP_NO_WARN_CONFLICTS": "0"}
            self.environment |= offline | {"PYTHONPATH": str(linked_packages(folder))}

    def files(self) -> set[Path]:
        return {path for path in self.folder.rglob("*") if path.is_symlink() or not path.is_dir()}

    def service(self) -> dict[str, object]:
        return dict(json.loads(self.run("~/.local/bin/dcnr service status --json")))


def commit(folder: Path) -> None:
    git = ["git", "-C", str(folder), "-c", "user.name=test", "-c", "user.email=test@localhost"]
    for arguments in (["init", "-q"], ["add", "."], ["commit", "-q", "-m", "Everything"]):
        subprocess.run([*git, *arguments], check=True)


@pytest.fixture(scope="module")
def source(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A repository with what a wheel is made from."""
    folder = tmp_path_factory.mktemp("source")
    shutil.copytree(SRC, folder / "src", ignore=shutil.ignore_patterns("__pycache__", "*.egg-info"))
    for name in ("pyproject.toml", "README.md", "LICENSE"):
        shutil.copy(ROOT / name, folder)
    commit(folder)
    return folder


@pytest.fixture
def place(tmp_path: Path) -> Place:
    return Place(tmp_path)


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory, source: Path) -> Path:
    """Built as the page says."""
    assert "In a checkout, `pip wheel --no-deps .`" in PAGE
    place = Place(tmp_path_factory.mktemp("wheel"))
    place.run(f"here=$PWD; cd {source}; pip wheel --no-deps . --wheel-dir $here")
    (built,) = place.folder.iterdir()
    return built


def install_older(place: Place, wheel: Path) -> None:
    """As pip does it from a wheel that says that it is one of version 0.1.0."""
    (packages,) = place.folder.parent.glob("environment/lib/python*/site-packages")
    with ZipFile(wheel) as archive:
        archive.extractall(packages)
    (info,) = packages.glob("dcnr-*.dist-info")
    older = info.rename(info.with_name("dcnr-0.1.0.dist-info"))
    version = info.name.removeprefix("dcnr-").removesuffix(".dist-info")
    for name, before, after in (
        ("METADATA", f"Version: {version}", "Version: 0.1.0"),
        ("RECORD", info.name, older.name),
    ):
        text = (older / name).read_text()
        assert before in text
        (older / name).write_text(text.replace(before, after))


def offered(lines: str) -> dict[Path, bytes]:
    """The files that `dcnr invite` tells the founder to give to volunteers."""
    (names,) = re.findall(r"Give each volunteer the file (.*) and the wheel (.*)\. In the folder", lines)
    return {Path(name): Path(name).read_bytes() for name in names}


def test_the_wheel_has_every_file_of_the_package(wheel: Path) -> None:
    files = {str(path.relative_to(SRC)) for path in (SRC / "dcnr").rglob("*") if path.is_file()}
    with ZipFile(wheel) as archive:
        packed = {name for name in archive.namelist() if name.startswith("dcnr/")}
    assert "dcnr/py.typed" in files
    assert packed == {name for name in files if "__pycache__" not in name}


@pytest.mark.timeout(300)
def test_the_page_leads_from_an_older_version_to_a_trained_model(place: Place, wheel: Path) -> None:
    install_older(place, wheel)
    shutil.copy(wheel, place.folder)
    assert "Successfully installed dcnr" in place.run(WHEEL)
    lines = "from dcnr.cli.invite import *; print(volunteer_lines('', Path(sys.prefix))[0])"
    files = offered(place.run(f'python -c "{lines}"'))
    assert list(files.values()) == [(ROOT / "tools" / "install").read_bytes(), wheel.read_bytes()]
    *checks, up = FIRST.splitlines()
    assert place.run("\n".join(checks)).startswith("dcnr ")
    with place.start(up) as network:
        try:
            assert network.stdout is not None
            assert network.stdout.readline().startswith("network at 127.0.0.1:")
            assert "finished 20 steps" in place.run(SECOND)
        finally:
            network.terminate()


def broken(wheel: Path, folder: Path, module: str, line: str) -> Path:
    """A copy of the wheel in which ``line`` is appended to one module."""
    with ZipFile(wheel) as original, ZipFile(folder / wheel.name, "w") as copy:
        for name in original.namelist():
            copy.writestr(name, original.read(name) + (line.encode() if name == module else b""))
    return folder / wheel.name


@pytest.mark.trial(long=True)
@pytest.mark.timeout(900)
def test_a_volunteer_installs_computes_upgrades_and_uninstalls(tmp_path: Path, wheel: Path, source: Path) -> None:
    home = Volunteer(tmp_path)
    shutil.copy(wheel, home.folder)
    before, root = home.files(), home.folder / ".local/share/dcnr"
    home.run(INSTALL)
    assert home.run(". ~/.bashrc; dcnr --version").startswith("dcnr ")
    if FULL:
        assert not list(root.glob("current/lib/*/*/torch"))
        assert int(home.run(f"du -sk '{root}'").split()[0]) * 1024 <= 450e6
        add_torch = home.run("~/.local/bin/dcnr demo 2>&1", code=1).partition("installed here: ")[2]
        assert add_torch.endswith("install' --extras pnode\n")
        home.run(add_torch)
    first = (root / "current").resolve()
    if FULL:
        assert home.run(f"'{first}/bin/python' -c 'import torch; print(torch.__version__)'").endswith("+cpu\n")
    # The operator's orchestrator is a process that was started by hand, from the same installation.
    operator = f"env XDG_STATE_HOME={tmp_path}/operator ~/.local/bin/dcnr"
    with home.start(f"{operator} orchestrator --listen 0.0.0.0:0") as orchestrator:
        try:
            until((tmp_path / "operator/dcnr/up.json").exists)
            invite, *lines = home.run(f"{operator} invite --trusted 2>&1").splitlines()
            assert [line.strip() for line in lines if line.startswith("  ")] == [
                INSTALL.strip(),
                JOIN.strip(),
                f"powershell -ExecutionPolicy Bypass -File install.ps1 {wheel.name}",
                r"""& "$env:LOCALAPPDATA\dcnr\program\bin\dcnr.exe" service install join 'INVITE'""",
            ]
            files = offered("\n".join(lines))
            assert {path.name: data for path, data in files.items()} == {
                name: (home.folder / name).read_bytes() for name in ("install", wheel.name)
            }
            assert all(path.is_relative_to(root / "current") for path in files), "an upgrade deletes the environment"
            home.run(f"{JOIN.strip().replace('INVITE', invite)} --threads 1 --memory 1GiB")
            key = invite.partition("#")[2]
            assert not any(key.encode() in path.read_bytes() for path in home.folder.glob(".local/state/**/*.json"))
            (tmp_path / "model.yaml").write_text(home.run(f"{operator} {SMALL_MODEL}"))
            home.run(f"{operator} train {tmp_path}/model.yaml --data {source}/LICENSE --steps 1000000 --detach")
            with connect(json.loads((tmp_path / "operator/dcnr/up.json").read_text())["address"]) as client:

                def step() -> int:
                    return client.sessions()[0].step

                until(lambda: step() > 2)
                old = home.service()
                repository = shutil.copytree(source, tmp_path / "repository", ignore=shutil.ignore_patterns("build"))
                (repository / "src/dcnr/later.py").touch()
                commit(repository)
                assert "keep their version" in home.run(f"sh install file://{repository}")
                assert home.service()["pid"] not in (None, old["pid"])
                assert [path.parents[4] for path in root.glob("env.*/lib/*/*/dcnr/later.py")] == [
                    (root / "current").resolve()
                ]
                assert (first / "bin/dcnr").exists()
                assert all(path.is_file() for path in files)
                reached = step()
                until(lambda: step() > reached + 2)
                home.run(f"{operator} session suspend {client.sessions()[0].session}")

            second, running = (root / "current").resolve(), home.service()
            (tmp_path / wheel.name).write_bytes(wheel.read_bytes()[:1000])
            assert "previous version is still installed" in home.run(f"sh install {tmp_path / wheel.name} 2>&1", code=1)
            assert home.service() == running
            if FULL:
                unloadable = broken(wheel, tmp_path, "dcnr/__init__.py", "raise ImportError")
                assert "previous version is still installed" in home.run(f"sh install {unloadable} 2>&1", code=1)
                assert home.service() == running
                crashing = broken(wheel, tmp_path, "dcnr/pnode/process/main.py", "_capabilities = None")
                assert "previous version is installed again" in home.run(f"sh install {crashing} 2>&1", code=1)
                assert home.service()["running"]
            assert {*root.iterdir()} == {first, second, root / "current"}
            assert (root / "current").resolve() == second
        finally:
            refusal = home.run(f"{UNINSTALL.strip()} 2>&1 || :")
            orchestrator.terminate()
    assert "service join has ended" in refusal
    assert "A process still uses" in refusal
    assert "identities and data stay" in home.run(UNINSTALL)
    state = home.folder / ".local/state/dcnr"
    assert state / "joined/key" in home.files()
    assert {path for path in home.files() if state / "joined" not in path.parents} == before
    home.run("sh install --uninstall --purge")
    assert (home.files(), state.exists(), root.exists()) == (before, False, False)
    assert (home.folder / ".bashrc").read_text() == "# mine\n"


@pytest.mark.parametrize(
    ("arguments", "message"),
    [("dcnr", "found no wheel and no git repository"), ("", "expected a wheel"), ("--purge", "needs --uninstall")],
)
def test_the_installer_refuses_wrong_usage_and_leaves_nothing(tmp_path: Path, arguments: str, message: str) -> None:
    home = Volunteer(tmp_path)
    before = home.files()
    assert message in home.run(f"sh install {arguments} 2>&1", code=1)
    assert home.files() == before


def test_uninstalling_keeps_the_rest_of_a_profile_and_the_state_of_running_processes(tmp_path: Path) -> None:
    home, mine = Volunteer(tmp_path), "# für mich\n".encode("latin-1")
    line = re.findall("path_line='(.*)'", (home.folder / "install").read_text())[0].encode()
    (home.folder / ".bashrc").write_bytes(mine + line + b"\n" + mine)
    folder = home.folder / ".local/state/dcnr/up/pnode-1"
    folder.mkdir(parents=True)
    with os.fdopen(lock_home(folder / "lock")):
        assert f"A process still uses {folder}" in home.run("sh install --uninstall --purge 2>&1", code=1)
    home.run("ulimit -f 0; sh install --uninstall || :")
    assert (home.folder / ".bashrc").read_bytes().count(mine) == 2
    home.run("LC_ALL=C.UTF-8 sh install --uninstall --purge")
    assert ((home.folder / ".bashrc").read_bytes(), folder.exists()) == (2 * mine, False)


def test_the_cpu_build_of_torch_is_installed_first() -> None:
    """With it, `dcnr[pnode]` has what it needs, and pip does not install the build with CUDA."""
    assert "pip install torch==2.16.0 --index-url https://download.pytorch.org/whl/cpu" in SETUP
    assert PAGE.index(SETUP) < PAGE.index(WHEEL)


def test_the_documented_extra_has_the_packages_that_the_commands_of_the_readme_need() -> None:
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    readme = (ROOT / "README.md").read_text()
    assert ("[pnode]" in WHEEL, "dcnr init" in readme, "HuggingFaceTB/" in readme) == (True, True, True)
    assert {*extras["http"], *extras["hf"]} <= {*extras["light"]}
    assert [name.partition(">")[0] for name in {*extras["pnode"]} ^ {*extras["light"]}] == ["torch"]


@pytest.mark.parametrize(
    ("setting", "installed", "expected"),
    [
        ("", "", "light"),
        ("extras=light,pnode", "", "light,pnode torch="),
        ("DCNR_TORCH=default", "", "light torch=default"),
        ("", "torch", "light,pnode torch="),
        ("", "torch nvidia", "light,pnode torch=default"),
        ("", "pyarrow distributed", "light,parquet,dask"),
    ],
)
def test_the_installer_adds_torch_on_request_and_keeps_it_and_the_extras_of_another_python(
    tmp_path: Path, setting: str, installed: str, expected: str
) -> None:
    for package in installed.split():
        (tmp_path / "lib/python3.11/site-packages" / package).mkdir(parents=True)
    script = f"functions_only=1; . tools/install; current=$1 extras=light DCNR_TORCH= {setting}; keep_extras"
    shown = 'echo "$extras"; if wants_torch; then echo "torch=$DCNR_TORCH"; fi'
    printed = subprocess.check_output(["sh", "-c", f"{script}; {shown}", "sh", tmp_path], cwd=ROOT, text=True)
    assert printed.split() == expected.split()


def test_extras_can_be_added_after_the_wheel_was_deleted(tmp_path: Path) -> None:
    kept, given = tmp_path / "dcnr-1-py3-none-any.whl", tmp_path / "download.whl"
    command = ["sh", "-c", "functions_only=1; . tools/install; current=$1; previous_source", "sh", tmp_path]
    (tmp_path / "source").write_text(f"{given}\n")
    for file in (kept, given):
        file.touch()
        assert subprocess.check_output(command, cwd=ROOT, text=True) == f"{file}\n"
