"""The GitHub Actions workflows are valid."""

import shutil
import subprocess

import pytest

from tests.sources import ROOT


def test_actionlint_accepts_the_workflows():
    if shutil.which("actionlint") is None:
        pytest.skip("needs actionlint, which conda-forge has")
    files = sorted(ROOT.glob(".github/workflows/*.yml"))
    assert files
    done = subprocess.run(["actionlint", *files], capture_output=True, encoding="utf-8", check=False)
    assert done.returncode == 0, done.stdout + done.stderr
