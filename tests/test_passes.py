"""In CI's two passes, each test runs once, and one that runs in neither fails."""

import os
import re
import subprocess
import sys

import pytest

from tests.sources import ROOT

pytestmark = pytest.mark.trial

FILE = """
import os, pytest

def test_plain():
    pass

def test_broken():
    assert False

def test_with_a_program():
    if not os.path.exists("program"):
        pytest.skip("no program")

def test_skipped_inside():
    pytest.skip("no model")

@pytest.mark.trial
@pytest.mark.skip
def test_trial():
    pass

@pytest.mark.trial(long=True)
@pytest.mark.skip
def test_long():
    pass

@pytest.mark.windows
@pytest.mark.skip
@pytest.mark.parametrize("where", [pytest.param("wine", marks=pytest.mark.portable), "nowhere"])
def test_windows(where):
    pass
"""


def run(folder, *options):
    command = [sys.executable, "-P", "-m", "pytest", "-p", "tests.passes", "-p", "xdist.plugin", "-rpfE", *options]
    command += "--basetemp", folder / "temporary"  # Otherwise it deletes the folders of earlier runs, which takes long.
    variables = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONPATH": str(ROOT)}
    return subprocess.run(command, cwd=folder, env=variables, text=True, capture_output=True)


def outcomes(done):
    lines = re.findall(r"^(PASSED|FAILED|ERROR) (?:\S+::)?(\S+)", done.stdout, re.MULTILINE)
    return {name: outcome for outcome, name in lines}


def test_the_second_pass_requires_exactly_what_the_first_has_skipped(tmp_path):
    (tmp_path / "test_cases.py").write_text(FILE)
    (tmp_path / "test_file.py").write_text("import pytest\npytest.importorskip('not_installed')")
    assert "run `make test` first" in run(tmp_path, "--remaining").stderr
    assert outcomes(run(tmp_path, "-n", "1")) == {"test_plain": "PASSED", "test_broken": "FAILED"}
    (tmp_path / "program").touch()
    second = run(tmp_path, "-n", "1", "--remaining")
    assert outcomes(second) == {
        "test_with_a_program": "PASSED",
        "test_skipped_inside": "FAILED",
        "test_trial": "ERROR",
        "test_windows[nowhere]": "ERROR",
        "test_file.py": "ERROR",
    }
    assert second.returncode == pytest.ExitCode.TESTS_FAILED
    assert "ran in neither pass. Skipped: no model" in second.stdout
