"""The real ``transformers`` and ``peft``. Without one, its tests are skipped."""

import importlib.util
import warnings

import pytest


def _imported(name):
    if importlib.util.find_spec(name) is None:
        pytest.skip(f"{name} not installed: pip install -e '.[clients]'")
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
