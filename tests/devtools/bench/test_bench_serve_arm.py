"""``dcnr bench serve --only arm``."""

import os
from collections import Counter

import pytest

from dcnr.compute.kernels.target import arm_target
from dcnr.devtools.bench import serve, serve_arm
from dcnr.errors import Unavailable


def test_without_llvm_mca_it_says_what_to_install(monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(Unavailable, match=r"needs llvm-mca.*llvm-tools"):
        next(serve.measure(1, only="arm"))


@pytest.mark.trial
def test_an_llvm_mca_that_does_not_know_a_core_is_not_believed(monkeypatch, tmp_path):
    program = tmp_path / "llvm-mca"
    program.write_text("#!/bin/sh\necho 'not a recognized processor' >&2\nexit 1\n")
    program.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    with pytest.raises(Unavailable, match=r"neoverse-v2 \(not a recognized processor\).*or newer"):
        next(serve.measure(1, only="arm"))


@pytest.mark.trial
@pytest.mark.parametrize(
    ("name", "tokens", "expected"),
    [
        ("generic", 1, {"smlal": 64, "ext": 32}),
        ("neon", 1, {"smlal": 32, "smlal2": 32}),
        ("dotprod", 1, {"sdot": 256, "zip1": 64, "zip2": 64}),
        ("i8mm", 4, {"smmla": 128, "zip1": 32, "zip2": 32}),
    ],
)
def test_the_multiplications_and_shuffles_of_an_inner_loop(name, tokens, expected):
    loop = serve_arm.inner_loop("int8", tokens, arm_target(name, "generic", "", ["dotprod", "i8mm"]))
    counted = ("smlal", "smlal2", "sdot", "smmla", "ext", "zip1", "zip2", "tbl", "dup")
    assert Counter(line.split()[0] for line in loop if line.split()[0] in counted) == expected


@pytest.mark.trial(long=True)
def test_the_goals_hold_and_no_loop_is_slower():
    try:
        figures = list(serve.measure(1, only="arm"))
    except Unavailable as error:
        pytest.skip(str(error))
    assert [figure["holds"] for figure in figures if figure["goal"]] == [True] * 6
    assert min(figure["value"] for figure in figures) >= 1
