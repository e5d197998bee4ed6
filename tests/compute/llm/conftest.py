import pytest
from huggingface_hub import constants

import dcnr
from tests import random_gguf, small_qwen3


@pytest.fixture(scope="module", autouse=True)
def cache(tmp_path_factory):
    folder = tmp_path_factory.mktemp("cache")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("HF_HOME", constants.HF_HOME)  # By default it follows XDG_CACHE_HOME, which would hide downloads.
        patch.setenv("XDG_CACHE_HOME", str(folder))
        yield folder / "dcnr"


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    return small_qwen3.write(tmp_path_factory.mktemp("models") / "qwen")


@pytest.fixture(scope="module")
def gguf(tmp_path_factory):
    """A model with recurrent layers, in Q4_K_M."""
    file = tmp_path_factory.mktemp("models") / "tiny.gguf"
    random_gguf.write_random(file, random_gguf.SMALL_QWEN35)
    return file


@pytest.fixture(scope="module")
def llm(folder):
    with dcnr.LLM(folder) as llm:
        yield llm
