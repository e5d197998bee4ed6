"""A split for speed in real processes, and the operator's switch."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

import dcnr
from dcnr.base.platform.cores import pinned_cores
from dcnr.protocol import messages as m
from dcnr.runtime.local.supervisor import LocalNetwork, OrchestratorSetup
from tests.e2e.processes import Processes
from tests.e2e.test_inference import MODEL, PROMPT, SAMPLING
from tests.e2e.test_releases import Half

pytestmark = pytest.mark.trial


EAGER_ORCHESTRATOR = """
import sys
from pathlib import Path
from dcnr.base.limits import LIMITS
from dcnr.community.membership.roster import Roster
from dcnr.orchestrator.process.main import run_orchestrator

for name, value in {"split_gain": 0, "split_saving_s": -1e9, "split_after_s": 0, "rebalance_every_s": 2}.items():
    object.__setattr__(LIMITS, name, value)
Roster.share_cores = Roster.round_trip_s = lambda *_: 0
run_orchestrator(listen="127.0.0.1:0", home=Path(sys.argv[1]), ready=lambda address: print(address, flush=True))
"""
"""An orchestrator that splits even a tiny model on one busy machine."""


async def test_stages_beside_the_spare_give_its_tokens_from_its_files(tmp_path: Path) -> None:
    with ExitStack() as stack:
        command = [sys.executable, "-c", EAGER_ORCHESTRATOR, tmp_path / "orchestrator"]
        orchestrator = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))  # noqa: ASYNC220
        stack.callback(orchestrator.kill)
        address = re.findall(r"127.0.0.1:\d+", orchestrator.stdout.readline())[0]
        processes = Processes(tmp_path)
        stack.callback(processes.end)
        pnode = "pnode", "--bootstrap", address, "--listen", "127.0.0.1:0", "--threads", "1", "--memory", "2GiB"
        processes.start("first", *pnode)
        async with dcnr.AsyncClient(address) as net, net.answers("words") as answers:
            await net.add_release(Half(MODEL, b""), name="words")

            async def respond(ready: int) -> list[object]:
                """The response of the newest replica, when so many are ready."""
                await answers.model()
                while len(answers.replicas.ready) < ready:
                    await answers.replicas.changed(1.0)
                one = answers.replicas.ready[-1]
                ask = m.Ask(
                    serving=one.serving, token=one.token, prompt=PROMPT, max_tokens=20, sampling=SAMPLING, logprobs=2
                )
                chunks = [chunk async for chunk in net.data.answer(one.addresses, ask)]
                tokens = [pair for chunk in chunks for pair in zip(chunk.tokens, chunk.logprobs, strict=True)]
                return [one.serving[: m.FINGERPRINT_DIGITS], one.serving_class, *tokens]

            def downloaded() -> dict[Path, int]:
                return {path: path.stat().st_ino for path in (tmp_path / "first").rglob("*.safetensors")}

            whole, files = await respond(1), downloaded()
            processes.start("second", *pnode)
            assert await respond(2) == whole
            assert downloaded() == files != {}
            (comparison,) = (await net.status()).splits
            assert (comparison.reason, len(comparison.forecasts[1].pnodes)) == ("", 2)


async def test_the_switch_reaches_the_orchestrator_of_a_local_network(tmp_path: Path) -> None:
    with LocalNetwork(tmp_path, 0, orchestrator_setup=OrchestratorSetup(split_for_speed=False)) as local:
        async with dcnr.AsyncClient(local.address) as net, net.answers("words") as answers:
            await net.add_release(Half(MODEL, b""), name="words")
            await answers.model()
            assert "--no-split-for-speed" in (await net.status()).splits[0].reason


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux reports a CPU affinity")
@pytest.mark.parametrize(("affinity", "pinned"), [({1}, (1,)), ({0, 1}, ())])
def test_only_a_part_of_the_cores_counts_as_pinned(affinity, pinned, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "cpu_count", lambda: 2)
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: affinity)
    assert pinned_cores() == pinned
