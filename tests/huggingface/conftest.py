"""The real ``transformers``. Where it is not installed its tests are skipped, and fail where ``REQUIRE_CLIENTS`` is set, as in ``.ci/run``."""

import importlib.util
import os
import warnings

import pytest


@pytest.fixture(scope="module")
def transformers():
    if importlib.util.find_spec("transformers") is None:
        reason = "transformers not installed: pip install -e '.[clients]'"
        if os.environ.get("REQUIRE_CLIENTS"):
            pytest.fail(reason)
        pytest.skip(reason)
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        import transformers

        transformers.utils.logging.disable_progress_bar()
        transformers.utils.logging.set_verbosity_error()
        return transformers
