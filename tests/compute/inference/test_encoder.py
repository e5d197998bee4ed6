"""The text encoder's file and vectors have the same bits on every CPU, for any batch and any number of threads."""

import hashlib

import numpy as np
import pytest
import zstandard

from dcnr.compute.inference.encoder import EncoderModel
from dcnr.compute.inference.encoder_file import EncoderFile
from tests.compute.kernels.running import NATIVE, RUNNABLE
from tests.gateway.answers.tiny_encoder import CLS, MAX_TOKENS, SEP, write_file

pytestmark = pytest.mark.portable

TEXTS = ["", "a", "Kündigungsfrist", "会费是多少", *(str(7**999)[:length] for length in (30, 31, 95, 9, 126, 200, 800))]
VECTORS_DIGEST, FILE_DIGEST = "0cbed31399af", "45a251730b76"


def digest(data):
    return hashlib.sha256(data).hexdigest()[:12]


@pytest.fixture(scope="module")
def path(tmp_path_factory):
    return write_file(tmp_path_factory.mktemp("encoder") / "tiny")


@pytest.fixture
def file(path):
    with path.open("rb") as opened:
        yield EncoderFile(opened)


def test_the_file_keeps_the_layout_that_stores_have(path):
    before_tokenizer, _, _ = path.read_bytes().rpartition(zstandard.FRAME_HEADER)
    assert digest(before_tokenizer) == FILE_DIGEST


@pytest.mark.trial
@pytest.mark.parametrize("target", RUNNABLE)
def test_all_code_gives_the_digest(file, target):
    assert digest(EncoderModel(file, RUNNABLE[target]).encode(TEXTS)) == VECTORS_DIGEST


@pytest.mark.parametrize("threads", [2, 3])
def test_threads_and_other_texts_change_no_bit(file, threads):
    model = EncoderModel(file, NATIVE, threads)
    assert digest(np.concatenate([model.encode([text]) for text in TEXTS])) == VECTORS_DIGEST
    assert digest(model.encode(TEXTS[::-1])[::-1].tobytes()) == VECTORS_DIGEST


@pytest.mark.parametrize(
    ("text", "length"), [("", 0), ("the", 1), ("[SEP][CLS]", 10), ("\ud83d\0", 4), ("x" * 400, MAX_TOKENS - 2)],
    ids=["empty", "merged", "special", "surrogate", "long"],
)  # fmt: skip
def test_special_tokens_stand_only_around_a_text(file, text, length):
    first, *inner, last = EncoderModel(file, NATIVE).tokenize(text)
    assert (first, len(inner), last) == (CLS, length, SEP)
    assert not {CLS, SEP} & set(inner)
