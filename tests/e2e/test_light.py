"""The light installation: real processes in an environment without torch."""

from __future__ import annotations

import json
import signal
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import numpy as np
import pytest
from typer.testing import CliRunner

import dcnr
from dcnr.base.limits import LIMITS
from dcnr.cli.main import app
from dcnr.model.analysis import analyse
from dcnr.model.inference_memory import memory
from dcnr.model.int8_base import INT8_CLASS
from dcnr.model.int8_memory import WORKER_BYTES
from dcnr.model.rewrite import SERVING, rewritten
from dcnr.protocol.messages.registration import NO_TORCH
from dcnr.protocol.session.events import Waiting
from dcnr.runtime.local.supervisor import Child, LocalNetwork
from tests import small_qwen3
from tests.e2e.following import WORK_FOR_ALL, Following
from tests.e2e.processes import Processes, wait_for_nodes
from tests.e2e.test_frozen import BASE, assert_bits_of_the_oracle, audits
from tests.e2e.test_inference import ENDLESS, as_long_as, written
from tests.e2e.test_int8_base import ROOM, start_orchestrator, start_pnode, train
from tests.e2e.test_misbehaving import found_community, processes, trusted_invite
from tests.e2e.test_releases import Half
from tests.sources import ROOT
from tests.waiting import until
from tests.without_torch import INSTALL_TORCH, light_python, without_torch

__all__ = ["processes"]

long_trial = pytest.mark.trial(long=True)
pytestmark = pytest.mark.timeout(150)
CLUB = ROOT / "examples" / "club.csv"
ROWS = {"x": np.ones((20, 4), np.float32), "y": np.ones((20, 4), np.float32)}


def start_light(processes: Processes, name: str, bootstrap: str, *options: str) -> Child:
    with without_torch(processes.folder / "venv"):
        return start_pnode(processes, name, bootstrap, *options)


def light_command(processes: Processes, *arguments: object) -> list[str]:
    return [str(light_python(processes.folder / "venv")), "-P", "-m", "dcnr.cli.main", *map(str, arguments)]


def run_light(processes: Processes, *arguments: object, code: int = 0) -> str:
    """Runs ``dcnr`` without torch, and returns all that it prints."""
    done = subprocess.run(light_command(processes, *arguments), capture_output=True, encoding="utf-8", check=False)
    assert (done.returncode, "Traceback" in done.stderr) == (code, False), done.stdout + done.stderr
    return done.stdout + done.stderr


@contextmanager
def light_network(processes: Processes) -> Iterator[None]:
    """Runs ``dcnr up`` without torch during the block."""
    up = light_command(processes, "up", "--pnodes", 1, "--listen", "127.0.0.1:0")
    # Its PNode lowers its priority. With Linux's autogroups, that only counts within a session, so other tests cannot starve it.
    with subprocess.Popen(up, stdout=subprocess.PIPE, encoding="utf-8", start_new_session=True) as network:
        try:
            assert network.stdout.readline().startswith("network at ")
            yield
        finally:
            network.send_signal(signal.SIGINT)


def train_in_float(client: dcnr.Client, **options: int) -> dcnr.Run:
    return client.train(dcnr.templates.mlp(4, [4], 4), data=ROWS, steps=4, batch_size=4, **options)


@pytest.mark.trial
def test_a_pnode_without_torch_fine_tunes_with_the_bits_of_one_with_torch(processes: Processes, tmp_path: Path) -> None:
    address = start_orchestrator(processes)
    start_light(processes, "light", address, "--memory", "1G")
    with dcnr.connect(address) as client:
        assert [node.capabilities.numeric_class for node in client.nodes()] == [INT8_CLASS]
        run = train(client, tmp_path)
        following = Following(run)
        following.until_step(3)
        following.suspend()
        assert_bits_of_the_oracle(client, run)


@long_trial
def test_equal_machines_with_and_without_torch_share_the_microbatches(processes: Processes, tmp_path: Path) -> None:
    """With so few microbatches, a latecomer that seems a few times slower gets none."""
    address = start_orchestrator(processes)
    light = start_light(processes, "light", address, "--memory", "2G")
    model = dcnr.templates.llama(layers=4, dim=1024, heads=8, vocab=257, context=256, tied=True).definition()
    chats = ({"prompt": f"{number:03}", "completion": "y" * 240} for number in range(200))
    (tmp_path / "chats.jsonl").write_text("\n".join(map(json.dumps, chats)))
    with dcnr.connect(address) as client:
        base = client.add_release(Half(model, BASE.tokenizer, chat_template=BASE.chat_template)).release.name
        options = {"batch_size": 4, "microbatches": 4, "eval_every": 0, "steps": 1000, "gradient_bits": 8}
        run = client.train(base, str(tmp_path / "chats.jsonl"), lora=dcnr.LoRA(base_precision="int8"), **options)
        following = Following(run)
        following.until_step(2)
        with_torch = start_pnode(processes, "torch", address, "--memory", "2G")
        until(lambda: all(part.computes for node in client.nodes() for part in node.contributions))

        def computed_after(steps: int) -> np.ndarray:
            following.until_step(run.info().step + steps)
            flops = {node.descriptor.peer: node.computed_flops for node in client.nodes()}
            return np.array([flops[light.peer], flops[with_torch.peer]])

        before = computed_after(4)
        shares = computed_after(20) - before
        run.stop()
    assert shares[1] == pytest.approx(shares[0], rel=0.2)


@pytest.mark.trial
def test_a_network_without_torch_trains_and_serves(processes: Processes, tmp_path: Path) -> None:
    small_qwen3.write(tmp_path / "model")
    with light_network(processes):
        run_light(processes, "model", "import-hf", "model", "--name", "base")
        trained = run_light(processes, "train", "base", "--data", CLUB, "--lora", "--steps", 2, "--name", "club")
        assert "finished 2 steps" in trained
        run_light(processes, "model", "promote", "club", "--name", "club-v1")
        chat = light_command(processes, "chat", "--max-tokens", 4, "--temperature", 0)
        answered = subprocess.run(chat, input="Hello", capture_output=True, encoding="utf-8", check=True)
        assert "4 tokens" in answered.stderr


@long_trial
def test_it_audits_and_checks_evidence_beside_pnodes_with_torch(processes: Processes, tmp_path: Path) -> None:
    address, invite = found_community(processes, "--test")
    with dcnr.connect(address) as client:
        trusted = start_light(processes, "trusted", invite)
        assert CliRunner().invoke(app, ["trust", "issue", trusted.peer, "--network", address]).exit_code == 0
        until(lambda: any(node.operator for node in client.nodes()))
        light, heavy = start_light(processes, "light", invite), start_pnode(processes, "heavy", invite)
        liar = start_pnode(processes, "liar", invite, "--misbehave", "scaled")
        run = train(client, tmp_path, checkpoint_every=1_000_000, **WORK_FOR_ALL)
        until(lambda: audits(client, liar.peer, "failed"))
        until(lambda: audits(client, light.peer, "passed") and audits(client, heavy.peer, "passed"))
        Following(run).until_further_step()
        run.suspend()
        assert_bits_of_the_oracle(client, run)
        (tmp_path / "evidence").write_bytes(client.evidence(audits(client, liar.peer, "failed")[0]["evidence"]))
    checked = subprocess.run(
        light_command(processes, "trust", "check", tmp_path / "evidence", "--json"), capture_output=True, check=False
    )
    assert json.loads(checked.stdout)["result"] == "wrong"


@long_trial
def test_it_is_a_pipeline_stage_and_audits_one(processes: Processes, tmp_path: Path) -> None:
    address, invite = found_community(processes, "--test")
    with dcnr.connect(address) as client:
        stages = [start(processes, start.__name__, invite, "--memory", ROOM) for start in (start_light, start_pnode)]
        start_light(processes, "auditor", trusted_invite(address), "--memory", ROOM)
        run = train(client, tmp_path)
        following = Following(run)
        following.until_step(3)
        assert {place.peer for place in run.info().placement} == {pnode.peer for pnode in stages}
        until(lambda: all(audits(client, pnode.peer, "passed") for pnode in stages))
        following.suspend()
        assert_bits_of_the_oracle(client, run)


@long_trial
@pytest.mark.parametrize("light", ["leader", "member", "leader member"])
def test_it_is_in_a_group(processes: Processes, tmp_path: Path, light: str) -> None:
    def launch(name: str, *options: str) -> Child:
        arguments = name, "pnode", "--memory", str(WORKER_BYTES * 3 // 4), *options
        if name not in light:
            return processes.launch(*arguments, "--portable")
        with without_torch(processes.folder / "venv"):
            return processes.launch(*arguments)

    address = start_orchestrator(processes)
    leader = launch("leader", "--bootstrap", address, "--listen", "127.0.0.1:0", "--lead", "127.0.0.1:0")
    launch("member", "--group", leader.lines.get(timeout=90).decode().split()[-1])
    with dcnr.connect(address) as client:
        wait_for_nodes(client, 1)
        until(lambda: client.nodes()[0].capabilities.member_bytes)
        run = train(client, tmp_path)
        following = Following(run)
        following.until_step(3)
        following.suspend()
        assert_bits_of_the_oracle(client, run)


@long_trial
async def test_it_serves_a_split_model_with_the_tokens_of_a_whole_one_on_a_pnode_with_torch(tmp_path: Path) -> None:
    async def answer(stages: int) -> list[tuple[int, object]]:
        needs = memory(rewritten(analyse(ENDLESS), SERVING), "int8", LIMITS)
        memory_bytes = needs.fixed + needs.least - (stages > 1)
        with LocalNetwork(tmp_path / str(stages), stages, 1, memory_bytes=memory_bytes) as local:
            async with dcnr.AsyncClient(local.address) as net:
                await net.add_release(Half(ENDLESS, b""), name="words")
                async with net.answers("words") as answers:
                    tokens = await written(answers, as_long_as(20))
                assert sum(len(node.servings) for node in await net.nodes()) == stages
        return [(token.id, token.logprobs) for token in tokens]

    whole = await answer(1)
    with without_torch(tmp_path / "venv"):
        assert await answer(2) == whole


@long_trial
def test_a_session_that_needs_torch_tells_its_user_and_the_volunteer_and_waits_for_it(processes: Processes) -> None:
    address, _ = found_community(processes)
    invite = trusted_invite(address)
    command = light_command(processes, "join", invite, "--listen", "127.0.0.1:0", "--threads", 1, "--memory", "1G")
    with dcnr.connect(address) as client, subprocess.Popen(command, stdout=subprocess.PIPE, encoding="utf-8") as light:
        try:
            wait_for_nodes(client, 1)
            run = train_in_float(client)
            assert "1 PNode has no torch" in Following(run).until(Waiting).reason
            assert INSTALL_TORCH in next(line for line in light.stdout if NO_TORCH in line)
            start_pnode(processes, "heavy", invite)
            assert list(run)[-1].kind == "finished"
        finally:
            light.kill()


@pytest.fixture
def run(processes: Processes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[..., str]:
    """Runs a command line without torch and without cached kernels, beside the folder ``model``."""

    def run(line: str, code: int = 0) -> str:
        return run_light(processes, *line.split(), code=code)

    monkeypatch.delenv("DCNR_KERNEL_CACHE")
    small_qwen3.write(tmp_path / "model")
    return run


@long_trial
def test_the_commands_of_fine_tuning_work(processes: Processes, tmp_path: Path, run: Callable[..., str]) -> None:
    with light_network(processes):
        run("model import-hf model --name base")
        assert "finished 2 steps" in run(f"train base --data {CLUB} --lora --steps 2 --name club")
        assert list(tmp_path.glob("dcnr/up/pnode-*/kernels/*"))
        run("model promote club --name club-v1")
        run("generate club-v1 Hello --max-tokens 4")
        run(f"eval club-v1 --data {CLUB}")
        assert json.loads(run("session verify club --json").splitlines()[0])["equal"]
        run("model export-hf club-v1 adapter")
        run("model export-hf club-v1 merged --merge")
        run("model export club-v1 weights.safetensors")


@long_trial
def test_a_gguf_export_is_imported_and_trained(processes: Processes, run: Callable[..., str]) -> None:
    with light_network(processes):
        run("model import-hf model --name base")
        run(f"train base --data {CLUB} --lora --steps 1 --name club")
        run("model promote club --name club-v1")
        run("model export-gguf club-v1 club.gguf --dtype q8_0")
        run("model import-gguf club.gguf --name packed")
        run("generate packed Hello --max-tokens 4")
        assert "finished 1 step" in run(f"train packed --data {CLUB} --lora --steps 1 --name again")


@long_trial
def test_the_other_commands_name_the_one_that_adds_torch(processes: Processes, run: Callable[..., str]) -> None:
    with light_network(processes):
        run("model import-hf model --name base")
        for line in (f"train base --data {CLUB} --steps 2", "demo", "model check model", "pnode --portable"):
            assert INSTALL_TORCH in run(line, code=1)
    assert INSTALL_TORCH in run("doctor")
    assert "were the same every time" in run("doctor --compute --minutes 0.02")
    for line in ("doctor --numeric", "doctor --device cuda", "up --portable --listen 127.0.0.1:0"):
        assert INSTALL_TORCH in run(line, code=1)


@long_trial
def test_the_library_names_the_command_that_adds_torch(processes: Processes) -> None:
    program = """
import dcnr, numpy, pytest
from dcnr.errors import Unavailable
from dcnr.compute.oracle import Trainer
from dcnr.model.recipe.recipe import Recipe
model, data = dcnr.templates.mlp(4, [4], 4), dict.fromkeys("xy", numpy.ones((20, 4), "float32"))
with dcnr.local(pnodes=1) as net:
    for call in (
        model.to_torch,
        lambda: Trainer(model, Recipe(steps=1, batch_size=4), data),
        lambda: net.train(model, data=data, steps=1, batch_size=4),
    ):
        print(pytest.raises(Unavailable, call).value)
"""
    lines = subprocess.check_output([light_python(processes.folder / "venv"), "-c", program], encoding="utf-8")
    assert [line.endswith(INSTALL_TORCH) for line in lines.splitlines()] == [True] * 3
