"""The tests with the marker ``portable`` pass with Windows' Python under Wine."""

import pytest

from tests.sources import ROOT
from tests.wine import windows

__all__ = ["windows"]


@pytest.mark.trial(long=True)
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("selection", ["portable and not trial", "portable and trial"])
def test_the_portable_tests_pass_under_wine(windows, selection):
    variables = {"TRIALS": "all"}
    windows.run("-m", "pytest", "-m", selection, "-p", "no:cacheprovider", "-rfE", variables=variables, cwd=ROOT)
