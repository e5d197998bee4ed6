"""Measures ``--links home`` with three real PNodes in network namespaces: ``python -m tests.e2e.slow_uplinks``, as root on an idle machine.

They train LoRA on SmolLM2-135M-Instruct. A first session without limits gives the time of the computation. The uplinks are then limited
so that the simulated exchange of the default recipe takes twice as long. Each line of the output compares a session with its simulation.
"""

from __future__ import annotations

import importlib
import json
import os
import subprocess
import sys
import tempfile
import time
from dataclasses import replace
from pathlib import Path
from statistics import fmean

from dcnr.compute.formats import hub, read_definition
from dcnr.devtools.bench.scale_home_links import LORA_STEPS
from dcnr.devtools.sim.bandwidth import Bandwidth
from dcnr.devtools.sim.scale import ScaleSetting, ScaleWorld
from dcnr.model.lora import INT8, LoRA
from dcnr.model.recipe.hyperparameters import Hyperparameters
from tests.e2e.namespaces import Host, Internet
from tests.waiting import until

MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
PNODES, CONTEXT, BATCH = 3, 128, 9
DROPPED, MEASURED = 8, 12
"""Steps in which the PNodes get the weights and are measured, and those that are timed."""
EXCHANGE_FACTOR, DOWN_FACTOR = 2.0, 5
UNLIMITED = 1e9
"""Bytes per second of the first session."""
SESSIONS = {"default": ("fast", None), "home": ("home", None), "home_rank_8": ("home", 8)}
"""The option --links of each session, and the rank that is given."""
DCNR = sys.executable, "-m", "dcnr.cli.main"
ADDRESS = "198.51.100.1:50050"


def simulated_s(definition, session: str, gflops: float, bytes_per_s: float) -> float:
    links, rank = SESSIONS[session]
    lora = LoRA(rank, base_precision=INT8)
    chosen = Hyperparameters(steps=1000, batch_size=BATCH, microbatches=BATCH, lora=lora, links=links)
    setting = ScaleSetting(
        definition=definition,
        context=CONTEXT,
        recipe=replace(chosen.recipe(), checkpoint_every=0),
        gflops=(gflops,) * PNODES,
        line=Bandwidth(up_bytes_per_s=bytes_per_s, down_bytes_per_s=DOWN_FACTOR * bytes_per_s),
        latency_us=(100, 500),
        base_cached=True,
    )
    return fmean(ScaleWorld(setting, 0).measure(MEASURED, 3600).step_s)


def solve(step_s, wanted_s: float, low: float, high: float) -> float:
    """Bisects for the speed at which the function ``step_s`` has the value ``wanted_s``."""
    while high > 1.02 * low:
        middle = (low * high) ** 0.5
        low, high = (middle, high) if step_s(middle) > wanted_s else (low, middle)
    return low


class Network:
    """An orchestrator and PNodes with one thread, each with a network and a host name of its own."""

    def __init__(self, internet: Internet, folder: Path) -> None:
        self._folder, self._server = folder, internet.host("server")
        self._public = Host(name=self._server.name.replace("server", "public"), ipv4="", ipv6="")
        self._pnodes = [internet.host(f"pnode{number}") for number in range(PNODES)]
        text = "".join(importlib.import_module("pydoc_data.topics").topics.values())
        (folder / "text.txt").write_text(text)
        self._start(self._server, "orchestrator", "--listen", ADDRESS)
        for host in self._pnodes:
            self._start(host, "pnode", "--bootstrap", ADDRESS, "--listen", f"{host.ipv4}:50051", "--threads", "1")
        until(lambda: self.command("nodes", "--json").communicate()[0].count(b'"green"') == PNODES)

    def _start(self, host: Host, *arguments: str) -> None:
        named = "unshare", "--uts", "sh", "-c", f'hostname {host.name} && exec "$@"', "sh"
        home = "--home", str(self._folder / host.name), "--insecure"
        with (self._folder / f"{host.name}.log").open("wb") as log:
            host.start([*named, *DCNR, *arguments, *home], stdout=log, stderr=log)

    def command(self, *arguments: str) -> subprocess.Popen:
        environment = os.environ | {"HF_HUB_OFFLINE": "1", "XDG_STATE_HOME": str(self._folder)}
        return self._server.start([*DCNR, *arguments, "--network", ADDRESS], stdout=subprocess.PIPE, env=environment)

    def limit(self, bytes_per_s: float) -> None:
        for host in self._pnodes:
            port = f"to{host.ipv4.rpartition('.')[2]}"
            for shaped, interface, rate in (
                (host, "eth0", bytes_per_s),
                (self._public, port, DOWN_FACTOR * bytes_per_s),
            ):
                queue = "tbf", "rate", f"{rate:.0f}bps", "burst", "16k", "latency", "200ms"
                shaped.run("tc", "qdisc", "replace", "dev", interface, "root", *queue)

    def step_s(self, session: str, name: str) -> float:
        links, rank = SESSIONS[session]
        options = f"--steps 1000 --context {CONTEXT} --batch-size {BATCH} --microbatches {BATCH} --links {links}"
        options += f" --lora --checkpoint-every 0 --eval-every 0 --json --name {name}"
        options += f" --lora-rank {rank}" if rank else ""
        following = self.command("train", "base", "--data", str(self._folder / "text.txt"), *options.split())
        done_at = []
        for line in following.stdout:
            if b'"step_done"' in line:
                done_at.append(time.monotonic())
            if len(done_at) == DROPPED + MEASURED:
                break
        following.kill()
        following.wait()
        assert self.command("session", "stop", name).wait() == 0
        return (done_at[-1] - done_at[DROPPED - 1]) / MEASURED


def main() -> None:
    model = hub.download(hub.find(MODEL))
    definition = read_definition(model, context=CONTEXT)
    with tempfile.TemporaryDirectory() as folder, Internet() as internet:
        network = Network(internet, Path(folder))
        assert network.command("model", "import-hf", str(model), "--name", "base").wait() == 0
        compute_s = network.step_s("default", "unlimited")
        gflops = solve(lambda speed: simulated_s(definition, "default", speed, UNLIMITED), compute_s, 1, 1000)
        wanted_s = (1 + EXCHANGE_FACTOR) * compute_s
        bytes_per_s = solve(lambda speed: simulated_s(definition, "default", gflops, speed), wanted_s, 1e4, 1e8)
        network.limit(bytes_per_s)
        print(json.dumps({"compute_s": compute_s, "gflops": gflops, "mbit_per_s": 8e-6 * bytes_per_s}), flush=True)  # noqa: T201
        real_s = {}
        for number, session in enumerate(SESSIONS):
            real_s[session] = network.step_s(session, f"limited-{number}")
            expected_s = simulated_s(definition, session, gflops, bytes_per_s)
            speedup = real_s["default"] / real_s[session]
            steps, _ = LORA_STEPS.get(session, (1, ""))
            line = {
                "session": session,
                "step_s": real_s[session],
                "of_simulated": real_s[session] / expected_s,
                "speedup_per_step": speedup,
                "speedup_at_equal_loss": speedup / steps,
            }
            print(json.dumps(line), flush=True)  # noqa: T201


if __name__ == "__main__":
    main()
