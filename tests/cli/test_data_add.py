"""``dcnr data add`` while it works: what it shows, and how it is interrupted."""

from __future__ import annotations

import signal
import subprocess
import sys
from pathlib import Path

import pytest

ENDLESS = """
import signal, sys, tempfile, threading
from dcnr.compute.datasets.text import prepare
from dcnr.cli.main import main

def train(sample, vocab):
    global scratch
    scratch = tempfile.TemporaryDirectory(dir=sys.argv[-3] + ".scratch")
    print("training", flush=True)
    threading.Event().wait()

prepare.train_tokenizer = train
# A shell that runs the tests in the background lets its children ignore this signal.
signal.signal(signal.SIGINT, signal.default_int_handler)
sys.argv[1:] = ["data", "add", sys.argv[1], "--network", "127.0.0.1:1"]
main()
"""
"""The training of a tokenizer is one call of a library, which never asks whether it should stop."""


READING = """
import atexit, signal, sys, threading
from pathlib import Path
import dcnr.base.platform.background
from dcnr.compute.datasets.text import prepare
from dcnr.cli.main import main

stopped, ends = threading.Event(), threading.Event()

@atexit.register
def end():
    stopped.wait()
    signal.raise_signal(signal.SIGINT)  # The user presses Ctrl-C again.
    ends.set()

def survey(pieces, sample_bytes, passed):
    print("reading", flush=True)
    try:
        while True:
            passed()
    finally:
        stopped.set()
        ends.wait()
        Path(sys.argv[-3]).unlink()

prepare.survey = survey
signal.signal(signal.SIGINT, signal.default_int_handler)
sys.argv[1:] = ["data", "add", sys.argv[1], "--network", "127.0.0.1:1"]
main()
"""
"""Its work is only told to stop by the interruption, and deletes a file while the program already ends."""


@pytest.mark.trial
@pytest.mark.parametrize(
    ("program", "line"), [(READING, "reading"), (ENDLESS, "training")], ids=["reading", "training"]
)
def test_interrupted_work_deletes_its_temporary_files(tmp_path: Path, program: str, line: str) -> None:
    text, scratch = tmp_path / "a.txt", tmp_path / "a.txt.scratch"
    text.write_text("some text " * 100)
    scratch.mkdir()
    command = [sys.executable, "-c", program, str(text)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as child:
        assert child.stdout is not None
        assert child.stdout.readline() == f"{line}\n"
        child.send_signal(signal.SIGINT)
        assert child.communicate() == ("", "interrupted\n")
    assert child.returncode == 130
    assert not list(scratch.iterdir())
    assert text.exists() == (program is ENDLESS), "the other one deletes it at its end"
