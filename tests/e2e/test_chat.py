"""``dcnr chat``: with a network and without one, from a pipe and in a terminal."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
import termios
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import psutil
import pytest
from typer.testing import CliRunner, Result

import dcnr
from dcnr.cli.default_model import OFFERED
from dcnr.cli.main import app
from dcnr.compute.formats import read_pretrained
from dcnr.runtime.local.supervisor import LocalNetwork
from tests import hub_server, small_qwen3
from tests.waiting import until

pytestmark = pytest.mark.trial


NAME = "small/talker"
PLAIN = "small/plain"
SETTINGS = ["--temperature", "0", "--top-p", "1", "--top-k", "0"]
"""The most probable tokens, so that an answer depends on the prompt alone."""
PROPOSED = re.compile(r"SmolLM2-(1\.7B|360M)-Instruct, revision")
"""The summary of the default model, which depends on this machine's free memory."""
SPEED = re.compile(r"^\d+ tokens?(, [\d.]+ tokens/s)?", re.MULTILINE)


@pytest.fixture(scope="module")
def local(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalNetwork]:
    folder = tmp_path_factory.mktemp("chat")
    with LocalNetwork(folder / "network", 2, 1) as network, dcnr.connect(network.address) as net:
        net.add_release(read_pretrained(small_qwen3.write(folder / "talker")), name=NAME)
        net.add_release(read_pretrained(small_qwen3.write(folder / "plain", template="")), name=PLAIN)
        yield network


def chat(local: LocalNetwork, name: str, said: str, *options: str) -> Result:
    command = ["chat", name, *SETTINGS, "--max-tokens", "8", *options]
    return CliRunner().invoke(app, command, input=said, env={"DCNR_NETWORK": local.address})


def test_each_line_of_a_pipe_is_a_message_that_the_model_remembers(local: LocalNetwork) -> None:
    both = chat(local, NAME, "Who is there?\n\nAnd then?\n")
    assert both.exit_code == 0, both.output
    assert len(SPEED.findall(both.stderr)) == 2
    first = chat(local, NAME, "Who is there?\n").stdout
    alone = chat(local, NAME, "And then?\n").stdout
    assert both.stdout.startswith(first)
    assert both.stdout.removeprefix(first) not in ("", alone)
    assert chat(local, NAME, "And then?", "--system", "Be brief.").stdout not in ("", alone)


def test_a_model_without_a_chat_template_gets_a_plain_one(local: LocalNetwork) -> None:
    result = chat(local, PLAIN, "Who is there?\n")
    assert result.exit_code == 0, result.output
    assert f"{PLAIN} has no chat template" in result.stderr
    assert SPEED.search(result.stderr)


def test_an_unknown_model_is_named(local: LocalNetwork) -> None:
    result = chat(local, "nobody", "Who is there?\n")
    assert result.exit_code == 2
    assert "nobody" in result.stderr


def offer_models(hub: hub_server.Hub, folder: Path) -> None:
    small_qwen3.write(folder)
    for name in OFFERED:
        hub.add(name, folder)


def test_nothing_is_downloaded_without_a_question(
    local: LocalNetwork, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with hub_server.running(tmp_path / "cache", monkeypatch) as hub:
        offer_models(hub, tmp_path / "model")
        refused = CliRunner().invoke(app, ["chat"], input="Who is there?\n", env={"DCNR_NETWORK": local.address})
    assert (refused.exit_code, refused.stdout) == (2, "")
    assert PROPOSED.search(refused.stderr)
    assert "--yes" in refused.stderr


def test_without_a_network_and_a_model_both_are_found(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    with hub_server.running(tmp_path / "cache", monkeypatch) as hub:
        offer_models(hub, tmp_path / "model")
        command = ["chat", *SETTINGS, "--max-tokens", "4"]
        result = CliRunner().invoke(app, [*command, "--yes"], input="Who is there?\n")
        assert result.exit_code == 0, result.output
        assert PROPOSED.search(result.stderr)
        assert SPEED.search(result.stderr)
        hub.status = 500
        again = CliRunner().invoke(app, command, input="Who is there?\n")
        assert again.stdout == result.stdout, "the network has kept the model"
    assert not list((tmp_path / "state").rglob("up.json")), "the network has ended"


_DRAWN = re.compile("\x1b\\[[?0-9;]*[A-Za-z]|[\u2800-\u28ff]")


INTERRUPTED = r"(\d+ tokens?.*, stopped(\s+the first messages are forgotten.*)?|Ctrl-C again ends.*)\s+> "
"""What follows Ctrl-C, up to the next prompt. After an answer that was not stopped, the conversation is too long for the model."""


class Screen:
    """A terminal with a program."""

    def __init__(self, arguments: list[str], environment: dict[str, str]) -> None:
        self._ours, theirs = os.openpty()
        termios.tcsetwinsize(theirs, (24, 100))
        self.process = subprocess.Popen(
            [sys.executable, "-m", "dcnr.cli.main", *arguments],
            stdin=theirs,
            stdout=theirs,
            stderr=theirs,
            env=os.environ | environment | {"TERM": "xterm"},
            start_new_session=True,
        )
        os.close(theirs)
        self.text = ""

    def close(self) -> None:
        self.process.kill()
        self.process.wait()
        os.close(self._ours)

    def until(self, pattern: str) -> str:
        """Wait until what was written since the last call has the pattern, and return what it matches. Colours and the sign that something
        is awaited do not count."""
        while not (found := re.search(pattern, _DRAWN.sub("", self.text))):
            self.text += os.read(self._ours, 10_000).decode(errors="replace")
        self.text = _DRAWN.sub("", self.text)[found.end() :]
        return found[0]

    def type(self, text: str) -> None:
        os.write(self._ours, text.encode())

    def interrupt(self) -> None:
        """Press Ctrl-C when the program waits. Python misses one that comes after it has written a prompt and before it waits for keys."""
        until(lambda: psutil.Process(self.process.pid).status() in (psutil.STATUS_SLEEPING, psutil.STATUS_ZOMBIE))
        self.process.send_signal(signal.SIGINT)


def test_ctrl_c_stops_an_answer_and_ctrl_d_ends(local: LocalNetwork) -> None:
    command = ["chat", NAME, *SETTINGS, "--max-tokens", "400"]
    with closing(Screen(command, {"DCNR_NETWORK": local.address})) as screen:
        screen.until("Ctrl-D ends. Thinking is off: --think turns it on\\s+> ")
        screen.interrupt()
        screen.until(r"Ctrl-C again ends.*\s+> ")
        screen.type("Who is there?\r")
        screen.until(r"\d+ tokens?.*\s+> ")
        stopped = False
        while not stopped:  # A small model may have said everything before the signal arrives.
            screen.type("Who is there?\r")
            screen.until(r"Who is there\?\s+\S")
            screen.interrupt()
            stopped = "stopped" in screen.until(INTERRUPTED)
        screen.type("\x04")
        assert screen.process.wait() == 0
