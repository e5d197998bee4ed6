"""Windows processes under Wine, without torch: in a Linux community, and on their own."""

import asyncio
import json
import re
import signal
import sys
import threading
from contextlib import suppress
from pathlib import Path
from urllib.request import ProxyHandler, Request, build_opener

import psutil
import pytest
from typer.testing import CliRunner

import dcnr
from dcnr.base.platform.durable import portable_name
from dcnr.cli.main import app
from dcnr.model.int8_base import INT8_CLASS
from tests.e2e.following import ENDLESS, Following
from tests.e2e.test_frozen import assert_bits_of_the_oracle, audits
from tests.e2e.test_inference import ENDLESS as TALKER
from tests.e2e.test_inference import as_long_as, failed_over, written
from tests.e2e.test_int8_base import start_pnode, train
from tests.e2e.test_misbehaving import found_community, processes
from tests.e2e.test_releases import Half
from tests.fork_server import MICROBATCH_DELAY
from tests.sources import ROOT
from tests.waiting import until
from tests.wine import windows, windows_path

__all__ = ["processes", "windows"]

DCNR = "-m", "dcnr.cli.main"


class Command:
    """A `dcnr` command that keeps running on Windows, with its output so far."""

    def __init__(self, windows, *arguments, variables):
        self.mark = str(id(self))
        self.process = windows.start(*DCNR, *arguments, variables=variables | {"COMMAND_MARK": self.mark})
        self.output = ""
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self):
        with self.process.stdout as lines:
            for line in lines:
                sys.stdout.write(line)
                self.output += line

    def until(self, condition):
        until(lambda: condition() or self.process.poll() is not None)
        assert condition(), self.output

    def pythons(self):
        """The command's processes and their descendants. To Linux, all of Wine's processes are children of init."""
        found = []
        for process in psutil.process_iter():
            with suppress(psutil.Error):
                if process.name() == "python.exe" and process.environ().get("COMMAND_MARK") == self.mark:
                    found.append(process)
        return found

    def interrupt(self):
        """Ctrl-C, which reaches the processes of the console that are in no group of their own: those with the same arguments."""
        own = psutil.Process(self.process.pid).cmdline()[1:]
        for process in self.pythons():
            if process.cmdline()[1:] == own:
                process.send_signal(signal.SIGINT)

    def wait(self):
        """Returns the exit code, when no descendant is left."""
        code = self.process.wait()
        until(lambda: not self.pythons())
        self._reader.join()
        return code


def trust(client, address, peer):
    assert CliRunner().invoke(app, ["trust", "issue", peer, "--network", address]).exit_code == 0
    until(lambda: any(node.operator for node in client.nodes() if node.descriptor.peer == peer))


def named(client, name):
    return [node for node in client.nodes() if node.capabilities.name == name and node.colour == "green"]


@pytest.mark.trial
@pytest.mark.timeout(900)
def test_a_windows_pnode_trains_and_serves_with_the_bits_of_linux_and_returns_after_a_kill(
    windows, processes, tmp_path
):
    address, invite = found_community(processes)
    variables = {"XDG_STATE_HOME": windows_path(tmp_path / "Jürgen Müller"), "DCNR_KERNEL_CACHE": ""}
    options = "--listen", "127.0.0.1:0", "--name", "windows", "--memory", "1G", "--threads", "1", "--no-low-priority"

    async def answer(enough, position=0, happens=print):
        async with dcnr.AsyncClient(address) as net, net.answers("words") as answers:
            return await written(answers, enough, position, happens)

    with dcnr.connect(address) as client:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv(MICROBATCH_DELAY, "0.3")
            linux = start_pnode(processes, "linux", invite)
        trust(client, address, linux.peer)
        client.add_release(Half(TALKER, b""), name="words")
        undisturbed = asyncio.run(answer(as_long_as(30)))

        pnode = Command(windows, "join", invite, *options, variables=variables)
        pnode.until(lambda: named(client, "windows"))
        (node,) = named(client, "windows")
        peer = node.descriptor.peer
        assert node.capabilities.numeric_class == INT8_CLASS

        # It is untrusted, so the Linux PNode recomputes its gradients. That one is slow, because it would otherwise finish each step
        # before the Windows PNode has loaded the weights, and take the processor while Wine starts.
        run = train(client, tmp_path, checkpoint_every=ENDLESS, batch_size=12, microbatches=12)
        pnode.until(lambda: audits(client, peer, "passed"))
        assert len(pnode.pythons()) > 2  # The waiting parent, the PNode and its worker.
        pnode.process.kill()
        pnode.wait()
        following = Following(run)
        following.until_further_step()
        passed = len(audits(client, peer, "passed"))
        pnode = Command(windows, "join", variables=variables)
        pnode.until(lambda: len(audits(client, peer, "passed")) > passed + 2)
        assert [each.descriptor.incarnation for each in named(client, "windows")] != [node.descriptor.incarnation]
        following.suspend()
        assert not audits(client, peer, "failed")
        assert_bits_of_the_oracle(client, run)

        def kill_linux(serving):
            assert serving == linux.peer
            linux.kill()

        # On a slow machine, the replica was unloaded meanwhile. It is loaded again while only the Linux PNode is trusted.
        assert asyncio.run(answer(as_long_as(30))) == undisturbed
        trust(client, address, peer)
        continued = asyncio.run(answer(failed_over, 20, kill_linux))
        pnode.interrupt()
        assert pnode.wait() == 0
        start_pnode(processes, "linux", invite)
        assert continued[:30] == undisturbed
        assert continued == asyncio.run(answer(as_long_as(len(continued))))
    # Windows neither reserves nor folds any name in the store.
    paths = list(processes.store.rglob("[!.]*"))
    assert [path for path in paths if portable_name(path.name) != path.name] == []
    assert len({str(path).lower() for path in paths}) == len(paths)


@pytest.mark.trial(long=True)
@pytest.mark.timeout(400)
def test_a_logoff_makes_a_pnode_hand_over(windows, processes, tmp_path):
    address, invite = found_community(processes)
    options = "--listen", "127.0.0.1:0", "--name", "windows", "--home", windows_path(tmp_path / "home")
    with dcnr.connect(address) as client:
        pnode = Command(windows, "join", invite, *options, variables={})
        pnode.until(lambda: named(client, "windows"))
        windows.wine("wine", "wineboot", "--end-session", "--shutdown")
        assert pnode.wait() == 0
        assert "the process received SIGTERM" in "".join(file.read_text() for file in tmp_path.glob("home/**/*.jsonl"))


@pytest.mark.trial(long=True)
@pytest.mark.timeout(3600)
def test_the_example_of_the_readme_runs_on_windows_alone(windows, tmp_path):
    from huggingface_hub import constants, try_to_load_from_cache

    model = "HuggingFaceTB/SmolLM2-135M-Instruct"
    if not isinstance(try_to_load_from_cache(model, "model.safetensors"), str):
        pytest.skip(f"{model} is not in the Hugging Face cache")
    variables = {
        "XDG_STATE_HOME": windows_path(tmp_path / "Jürgen Müller"),
        "HF_HUB_CACHE": windows_path(Path(constants.HF_HUB_CACHE)),
        "HF_HUB_OFFLINE": "1",
    }

    def command(*arguments, typed=""):
        return windows.run(*DCNR, *arguments, typed=typed, variables=variables, cwd=ROOT)

    up = Command(windows, "up", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0", variables=variables)
    up.until(lambda: "Ctrl-C stops all" in up.output)
    sys.stdout.write(command("train", model, "--data", "examples\\club.csv", "--lora", "--name", "club"))
    command("model", "promote", "club", "--name", "club-v1")
    question, expected = "When does the club meet?", "We meet every Thursday at 7 pm."
    assert expected in command("chat", "--temperature", "0", typed=f"{question}\r\n")
    body = {"model": "club-v1", "messages": [{"role": "user", "content": question}], "temperature": 0}
    url = re.search(r"http://127.0.0.1:\d+/v1", up.output)[0]
    request = Request(f"{url}/chat/completions", json.dumps(body).encode(), {"Content-Type": "application/json"})
    with build_opener(ProxyHandler({})).open(request) as response:
        assert json.load(response)["choices"][0]["message"]["content"] == expected
    up.interrupt()
    assert up.wait() == 130
