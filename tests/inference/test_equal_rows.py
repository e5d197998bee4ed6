"""The same text has the same logits alone, in a busy batch and after its cache was computed again."""

import os
import subprocess
import sys

import pytest

AVX2 = {
    "ATEN_CPU_CAPABILITY": "avx2",
    "MKL_ENABLE_INSTRUCTIONS": "AVX2",
    "ONEDNN_MAX_CPU_ISA": "AVX2",
    "FBGEMM_ENABLE_INSTRUCTIONS": "AVX2",
}


@pytest.mark.parametrize(
    ("threads", "instructions"),
    [pytest.param(1, {}, id="one thread"), pytest.param(2, AVX2, id="two threads with AVX2", marks=pytest.mark.trial)],
)
def test_logits_do_not_depend_on_other_rows(threads, instructions):
    # A new process, because libraries choose their code once.
    program = [sys.executable, "-m", "tests.inference.equal_rows", str(threads)]
    environment = {key: value for key, value in os.environ.items() if "NUM_THREADS" not in key} | instructions
    environment["OMP_WAIT_POLICY"] = "PASSIVE"  # Threads that wait leave the cores to other tests.
    done = subprocess.run(program, env=environment, capture_output=True, text=True, timeout=170, check=False)
    assert done.returncode == 0, done.stderr
