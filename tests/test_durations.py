"""The table of durations orders a run, and a run can renew it."""

import json
import os
import subprocess
import sys

from tests.durations import TABLE
from tests.sources import ROOT

CONFTEST = """
from tests import durations

def pytest_configure(config):
    config.addinivalue_line("markers", "trial")
    config.pluginmanager.register(durations.Recorder(config.rootpath))

def pytest_collection_modifyitems(config, items):
    durations.longest_first(items, durations.recorded(config.rootpath), trials=False)
"""
FILE = """
import pytest

def test_it():
    pass

@pytest.mark.trial
@pytest.mark.skipif("short" in __name__, reason="")
def test_trial():
    pass
"""


def test_long_files_run_first_and_only_what_ran_is_recorded(tmp_path):
    (tmp_path / "tests").mkdir()
    (tmp_path / "conftest.py").write_text(CONFTEST)
    for name in ("a_short", "b_new", "c_long"):
        (tmp_path / f"test_{name}.py").write_text(FILE)
    before = {"test_a_short.py": {"tests": -1, "trials": 500}, "test_c_long.py": {"tests": 999}, "test_gone.py": {}}
    (tmp_path / TABLE).write_text(json.dumps(before))
    variables = {"RECORD_DURATIONS": "1", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONPATH": str(ROOT)}
    printed = subprocess.check_output(
        [sys.executable, "-P", "-m", "pytest"], cwd=tmp_path, env=os.environ | variables, text=True
    )
    ran = [line.split()[0] for line in printed.splitlines() if line.startswith("test_")]
    assert ran == ["test_c_long.py", "test_b_new.py", "test_a_short.py"]
    after = json.loads((tmp_path / TABLE).read_text())
    assert list(after) == sorted(ran)
    assert after["test_a_short.py"]["trials"] == 500
    assert after["test_a_short.py"]["tests"] != -1
    assert after["test_c_long.py"]["tests"] != 999
    assert set(after["test_b_new.py"]) == {"tests", "trials"}
