"""CI's two passes: every run notes its tests in pytest's cache, and ``--remaining`` runs the others.

With ``--remaining``, a skip is a failure, so each test has run exactly once in the two. Only long trials may be left out.
"""

import pytest

RAN = "dcnr/ran"
"""Cache key of the tests that the last run without ``--remaining`` did not skip."""


def pytest_addoption(parser):
    parser.addoption("--remaining", action="store_true", help="run what the previous run left out, and skip nothing")


def pytest_configure(config):
    if config.option.remaining:
        config.pluginmanager.register(SecondPass(config.cache))
    elif hasattr(config, "cache") and not hasattr(config, "workerinput"):
        config.pluginmanager.register(FirstPass(config.cache))


def is_long_trial(item):
    return any(trial.kwargs.get("long") for trial in item.iter_markers("trial"))


def runs_under_wine(item):
    """Whether a test needs Windows, and so is part of the long trial ``tests/e2e/test_portable_under_wine.py``."""
    return bool(item.get_closest_marker("windows") and item.get_closest_marker("portable"))


class FirstPass:
    """Plugin for the process that receives the reports of all workers."""

    def __init__(self, cache):
        self._cache = cache
        self._ran = set()

    def pytest_runtest_logreport(self, report):
        if report.failed or (report.when == "call" and not _is_skip(report)):
            self._ran.add(report.nodeid)

    def pytest_sessionfinish(self):
        self._cache.set(RAN, sorted(self._ran))


class SecondPass:
    """Plugin that deselects the tests of the first pass, and requires the others."""

    def __init__(self, cache):
        ran = cache.get(RAN, None)
        if ran is None:
            raise pytest.UsageError("--remaining found no previous run: run `make test` first")
        self._ran = set(ran)

    def pytest_collection_modifyitems(self, config, items):
        config.hook.pytest_deselected(items=[item for item in items if item.nodeid in self._ran])
        items[:] = [item for item in items if item.nodeid not in self._ran]

    @pytest.hookimpl(wrapper=True)
    def pytest_make_collect_report(self):
        report = yield
        _fail_if_skipped(report)
        return report

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_makereport(self, item):
        report = yield
        if not is_long_trial(item) and not runs_under_wine(item):
            _fail_if_skipped(report)
        return report


def _is_skip(report):
    return report.skipped and not hasattr(report, "wasxfail")


def _fail_if_skipped(report):
    if _is_skip(report):
        _file, _line, reason = report.longrepr
        report.outcome = "failed"
        report.longrepr = f"This test ran in neither pass. {reason}"
