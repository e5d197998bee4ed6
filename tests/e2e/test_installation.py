"""``docs/tutorials/install.md``, step by step: a new environment and an empty folder, in which this checkout does not exist.

The environment has links to the packages that are installed here, so that nothing is downloaded.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import sysconfig
import tomllib
from pathlib import Path
from zipfile import ZipFile

import pytest

from tests.sources import ROOT, SRC

PAGE = (ROOT / "docs" / "tutorials" / "install.md").read_text()
SETUP, WHEEL, GIT, FIRST, SECOND, UPGRADE, UNINSTALL = re.findall(r"^```sh\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL)
"""The commands of the page."""
ADDRESS = "git+https://git.example.org/dcnr.git"
LOCAL = "git+file://localhost"
INSTALLED = "python -c 'import importlib.util; print(importlib.util.find_spec(\"dcnr\") is not None)'"
PIP = """#!/bin/sh
# An isolated build would download setuptools. To compile everything and to compare all installed packages takes longer than the rest.
case "$1" in
install) shift; set -- install --no-build-isolation --no-compile --no-warn-conflicts "$@" ;;
wheel) shift; set -- wheel --no-build-isolation "$@" ;;
esac
exec "$(dirname "$0")/python" -m pip --disable-pip-version-check "$@"
"""


class Place:
    """An environment, and a folder in which its commands run."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder / "empty"
        self.folder.mkdir()
        made = folder / "environment"
        subprocess.run([sys.executable, "-m", "venv", "--without-pip", made], check=True)
        (made / "bin" / "pip").write_text(PIP)
        (made / "bin" / "pip").chmod(0o755)
        packages = folder / "packages"
        packages.mkdir()
        for installed in Path(sysconfig.get_path("purelib")).iterdir():
            if not installed.name.startswith(("dcnr", "__editable__", "__pycache__")) and installed.suffix != ".pth":
                (packages / installed.name).symlink_to(installed)
        (site,) = made.glob("lib/python*/site-packages")
        (site / "packages.pth").write_text(f"{packages}\n")
        kept = {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "VIRTUAL_ENV"))}
        self.environment = kept | {
            "PATH": f"{made / 'bin'}:{os.environ['PATH']}",
            "XDG_STATE_HOME": str(folder / "state"),
            "DCNR_UP_LISTEN": "127.0.0.1:0",
            "DCNR_UP_PNODES": "1",
        }

    def run(self, commands: str) -> str:
        """What they print."""
        done = subprocess.run(
            ["bash", "-ec", commands],
            cwd=self.folder,
            env=self.environment,
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def start(self, command: str) -> subprocess.Popen[str]:
        words = ["bash", "-c", f"exec {command}"]
        return subprocess.Popen(words, cwd=self.folder, env=self.environment, stdout=subprocess.PIPE, text=True)


@pytest.fixture(scope="module")
def source(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A repository with what a wheel is made from."""
    folder = tmp_path_factory.mktemp("source")
    shutil.copytree(SRC, folder / "src", ignore=shutil.ignore_patterns("__pycache__", "*.egg-info"))
    for name in ("pyproject.toml", "README.md", "LICENSE"):
        shutil.copy(ROOT / name, folder)
    git = ["git", "-C", str(folder), "-c", "user.name=test", "-c", "user.email=test@localhost"]
    for arguments in (["init", "-q"], ["add", "."], ["commit", "-q", "-m", "Everything"]):
        subprocess.run([*git, *arguments], check=True)
    return folder


@pytest.fixture
def place(tmp_path: Path) -> Place:
    return Place(tmp_path)


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory, source: Path) -> Path:
    """Built as the page says."""
    assert "`pip wheel --no-deps .` in a checkout" in PAGE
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


@pytest.mark.trial
def test_the_wheel_has_every_file_of_the_package(wheel: Path) -> None:
    files = {str(path.relative_to(SRC)) for path in (SRC / "dcnr").rglob("*") if path.is_file()}
    with ZipFile(wheel) as archive:
        packed = {name for name in archive.namelist() if name.startswith("dcnr/")}
    assert "dcnr/py.typed" in files
    assert packed == {name for name in files if "__pycache__" not in name}


@pytest.mark.trial
@pytest.mark.timeout(300)
def test_the_page_leads_from_an_older_version_to_a_trained_model(place: Place, wheel: Path) -> None:
    install_older(place, wheel)
    shutil.copy(wheel, place.folder)
    assert WHEEL == UPGRADE
    assert "Successfully installed dcnr" in place.run(UPGRADE)
    *checks, up = FIRST.splitlines()
    assert place.run("\n".join(checks)).startswith("dcnr ")
    with place.start(up) as network:
        try:
            assert network.stdout is not None
            assert network.stdout.readline().startswith("network at 127.0.0.1:")
            assert "finished 20 steps" in place.run(SECOND)
        finally:
            network.terminate()
    place.run(UNINSTALL)
    assert place.run(INSTALLED) == "False\n"


@pytest.mark.trial
def test_the_page_installs_from_a_git_repository(place: Place, source: Path) -> None:
    assert place.run(INSTALLED) == "False\n"
    assert ADDRESS in GIT
    assert f"`{LOCAL}/" in PAGE
    place.run(GIT.replace(ADDRESS, f"{LOCAL}{source}"))
    assert place.run("dcnr --version").startswith("dcnr ")


def test_the_cpu_build_of_torch_is_installed_first() -> None:
    """With it, `dcnr[pnode]` has what it needs, and pip does not install the build with CUDA."""
    assert "pip install torch --index-url https://download.pytorch.org/whl/cpu" in SETUP
    assert PAGE.index(SETUP) < min(PAGE.index(WHEEL), PAGE.index(GIT))


def test_the_documented_extra_has_the_packages_that_the_commands_of_the_readme_need() -> None:
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    readme = (ROOT / "README.md").read_text()
    assert ("[pnode]" in WHEEL, "--http" in readme, "HuggingFaceTB/" in readme) == (True, True, True)
    assert {*extras["http"], *extras["hf"]} <= {*extras["pnode"]}
