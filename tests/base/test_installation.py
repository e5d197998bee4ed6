"""The command that adds an extra fits the way in which DCNR was installed."""

import os
import re
import subprocess
import sys
import tomllib
import venv
import zipfile
from importlib.util import find_spec
from pathlib import Path

import pytest

from dcnr.base.installation import REQUIREMENTS, TORCH, extra_command, pip_command, torch_command
from dcnr.errors import Unavailable
from dcnr.pnode.process.capabilities import measure_capabilities
from tests.sources import ROOT, SRC


@pytest.mark.portable
@pytest.mark.parametrize(
    ("marker", "beginning", "end"),
    [
        ("env.1/install", "sh ", " --extras {}"),
        ("install.ps1", "powershell -ExecutionPolicy Bypass -File ", 'install.ps1" -Extras {}'),
        ("image-extras", "docker compose ", " build --build-arg EXTRAS=light,dask,{}"),
    ],
)
def test_an_installer_or_a_new_image_adds_extras(tmp_path, monkeypatch, marker, beginning, end):
    (tmp_path / "env.1").mkdir()
    (tmp_path / marker).write_text("light,dask\n")
    monkeypatch.setattr(sys, "prefix", str(tmp_path / "env.1"))
    for extra, command in {"pnode": torch_command(), "parquet": extra_command("parquet")}.items():
        assert command.startswith(beginning)
        assert command.endswith(end.format(extra))
        assert "env.1" not in command, "an upgrade deletes the environment"


def test_other_packages_go_into_the_installers_current_environment(tmp_path, monkeypatch):
    (tmp_path / "env.1").mkdir()
    (tmp_path / "env.1" / "install").touch()
    monkeypatch.setattr(sys, "prefix", str(tmp_path / "env.1"))
    assert pip_command("transformers") == f"{tmp_path}/current/bin/python -m pip install transformers"


def test_an_environment_without_pip_uses_uv(monkeypatch):
    monkeypatch.setitem(sys.modules, "pip", None)
    monkeypatch.setattr(sys, "executable", "/env/bin/python")
    assert extra_command("gguf") == "uv pip install --python /env/bin/python 'gguf>=0.19'"


@pytest.mark.parametrize(
    ("executable", "program"),
    [("C:/env/pythonw.exe", "C:/env/python.exe"), ("C:/Ann Lee/python.exe", "& 'C:/Ann Lee/python.exe'")],
)
def test_the_command_is_quoted_for_windows(monkeypatch, executable, program):
    monkeypatch.setattr(sys, "platform", "win32")
    monkeypatch.setattr(sys, "executable", executable)
    assert extra_command("gguf") == f'{program} -m pip install "gguf>=0.19"'


def test_the_requirements_are_those_of_the_package():
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    assert {name: tuple(extras[name]) for name in REQUIREMENTS} == REQUIREMENTS
    assert extras["pnode"] == ["torch>=2.16", *extras["light"]]


@pytest.mark.parametrize("file", ["tools/install", "tools/install.ps1", ".github/workflows/portable.yml"])
def test_every_installer_chooses_the_tested_torch(file):
    assert set(re.findall(r"torch[=>~]=[\d.]+", (ROOT / file).read_text())) == {TORCH}


@pytest.mark.trial
def test_the_printed_command_installs_into_an_environment_that_is_not_active(tmp_path):
    environment = tmp_path / "an environment"
    venv.create(environment, symlinks=True)
    (packages,) = environment.glob("lib/python*/site-packages")
    (packages / "pip").symlink_to(Path(find_spec("pip").origin).parent)
    with zipfile.ZipFile(tmp_path / "gguf-1-py3-none-any.whl", "w") as wheel:
        wheel.writestr("gguf.py", "")
        wheel.writestr("gguf-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: gguf\nVersion: 1\n")
        wheel.writestr("gguf-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr("gguf-1.dist-info/RECORD", "")
    variables = os.environ | {"PYTHONPATH": str(SRC), "PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(tmp_path)}
    program = "from dcnr.base.installation import extra_command; print(extra_command('gguf'))"
    command = subprocess.check_output([environment / "bin" / "python", "-c", program], env=variables, text=True)
    subprocess.run(["sh", "-c", command], env=variables, check=True)
    assert (packages / "gguf.py").is_file()


def test_a_pnode_without_kernels_and_torch_gets_two_alternatives(monkeypatch):
    monkeypatch.setattr(os, "environ", dict(os.environ))  # The measurement sets variables.
    for package in ("torch", "llvmlite"):
        monkeypatch.setitem(sys.modules, package, None)
    with pytest.raises(Unavailable, match="One of them is enough") as raised:
        measure_capabilities(1, None, portable=False)
    _, kernels, torch = str(raised.value).splitlines()
    assert kernels.endswith(extra_command("light"))
    assert torch.endswith(torch_command())
