"""The real ``transformers`` and ``peft``. Without one, its tests are skipped, and fail where ``REQUIRE_CLIENTS`` is set, as in ``.ci/run``."""

import importlib.util
import os
import warnings

import pytest


def _imported(name):
    if importlib.util.find_spec(name) is None:
        reason = f"{name} not installed: pip install -e '.[clients]'"
        if os.environ.get("REQUIRE_CLIENTS"):
            pytest.fail(reason)
        pytest.skip(reason)
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        return importlib.import_module(name)


@pytest.fixture(scope="module")
def transformers():
    transformers = _imported("transformers")
    transformers.utils.logging.disable_progress_bar()
    transformers.utils.logging.set_verbosity_error()
    return transformers


@pytest.fixture(scope="module")
def peft(transformers):
    return _imported("peft")
