"""Serving with ``--gpu`` on real networks: through Vulkan on lavapipe, and on llama.cpp's CPU backend."""

import asyncio
import json
import subprocess
from contextlib import aclosing

import pytest
from typer.testing import CliRunner

import dcnr
from dcnr.base.limits import LIMITS
from dcnr.cli.main import app
from dcnr.client.inference import Answers
from dcnr.compute.formats import read_pretrained
from dcnr.compute.llama_cpp.admission import RACE_VARIABLE
from dcnr.model.analysis import analyse
from dcnr.model.inference_memory import memory
from dcnr.model.rewrite import SERVING, rewritten
from dcnr.model.weight_formats import GGUF_COPY
from dcnr.protocol import messages as m
from dcnr.runtime.local.supervisor import FaultSetup, LocalNetwork, PNodeSetup
from tests import small_qwen3
from tests.compute.llama_cpp.devices import decoder_processes, use_lavapipe, use_llama_cpp
from tests.e2e.test_pointer import SEARCHED, ask, gateway
from tests.e2e.test_shared_base import mapping
from tests.e2e.test_trusted_documents import add_document
from tests.waiting import until
from tests.without_torch import light_python

pytestmark = [pytest.mark.trial, pytest.mark.timeout(300)]

PROMPT = (40, 41, 42)
GREEDY = m.Sampling(temperature=0.0)
SCHEMA = {
    "type": "object",
    "properties": {"day": {"enum": ["Monday", "Friday"]}},
    "required": ["day"],
    "additionalProperties": False,
}


class Network(LocalNetwork):
    main = "tests.e2e.impatient_gpu"


@pytest.fixture
def model(tmp_path, monkeypatch):
    """A tiny model whose KV cache matters in the budget. Its heads have no flash attention, whose shader takes long to compile."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    for name, value in {"POSITIONS": 2048, "HEAD_DIM": 36, "HEADS": 8, "KV_HEADS": 8}.items():
        monkeypatch.setattr(small_qwen3, name, value)
    return read_pretrained(small_qwen3.write(tmp_path / "model"), context=2048)


async def gpu_state(local, condition, number=0):
    """Waits until the GPU's state of all replicas on a PNode meets a condition, and returns the first."""

    def wait():
        found = []

        def holds():
            (node,) = (node for node in net.nodes() if node.descriptor.peer == local.pnodes[number].peer)
            found[:] = [serving.gpu for serving in node.servings]
            return found and all(state and condition(state) for state in found)

        with dcnr.connect(local.address) as net:
            until(holds)
        return found[0]

    return await asyncio.to_thread(wait)


async def on_gpu(local, answers, number=0):
    """Waits until a PNode's GPU serves, and the client knows that. Returns its state."""
    with answers.replicas.used():
        state = await gpu_state(local, lambda state: state.serving_class or state.speedup == 1, number)
        assert state.serving_class, state.status
        while not any(replica.gpu and replica.gpu.serving_class for replica in answers.replicas.ready):
            await answers.replicas.changed(1.0)
    return state


async def response(answers, **options):
    """Returns the tokens, the last fingerprint and the PNode of a response."""
    chunks = [chunk async for chunk in answers.stream(PROMPT, **{"max_tokens": 6, "sampling": GREEDY} | options)]
    return [token for chunk in chunks for token in chunk.tokens], chunks[-1].fingerprint, chunks[-1].peer


async def explained(local, subject):
    done = await asyncio.to_thread(CliRunner().invoke, app, ["explain", subject, "--network", local.address])
    assert done.exit_code == 0, done.output
    return " ".join(done.output.split())


@pytest.mark.timeout(900)
async def test_a_week_on_vulkan_with_memory_for_one_copy(model, tmp_path, monkeypatch):
    use_lavapipe(monkeypatch)
    monkeypatch.setattr("dcnr.gateway.answers.library._PATIENCE_S", 60)
    needs = memory(rewritten(analyse(model.definition), SERVING), "int8", LIMITS)
    with Network(
        tmp_path / "network", 1, 1, memory_bytes=2 * needs.fixed + needs.least, pnode_setup=PNodeSetup(gpu=True)
    ) as local:
        async with dcnr.AsyncClient(local.address) as net, net.answers("current") as current:
            await net.add_release(model, name="base")
            await net.promote("base")
            await add_document(local.address)
            state = await on_gpu(local, current)
            assert state.exclusive
            assert "llvmpipe" in state.status
            assert f"with all {small_qwen3.LAYERS + 1} layers" in state.status
            assert not mapping(tmp_path), "the CPU's weights have left the memory"

            async with gateway(local.address, tmp_path / "gateway") as session:
                answer = await ask(session)
                assert answer["lead_in"] != SEARCHED
                assert answer["system_fingerprint"].endswith(state.serving_class), "the pointer has run on the GPU"
                schema = {"type": "json_schema", "json_schema": {"name": "day", "schema": SCHEMA}}
                body = {
                    "messages": [{"role": "user", "content": "When?"}],
                    "response_format": schema,
                    "max_tokens": 40,
                    "chat_template_kwargs": {"enable_thinking": False},
                }
                answer = await (await session.post("/v1/chat/completions", json=body)).json()
                assert json.loads(answer["choices"][0]["message"]["content"])["day"] in ("Monday", "Friday")
                assert answer["system_fingerprint"].endswith(state.serving_class)

            # Training: the CPU serves.
            (tmp_path / "chats.jsonl").write_text(json.dumps({"prompt": "When?", "completion": "Friday"}) + "\n")
            run = await net.train(
                "base",
                str(tmp_path / "chats.jsonl"),
                lora=dcnr.LoRA(base_precision="int8"),
                steps=10**6,
                batch_size=1,
                checkpoint_every=5,
                optimizer=dcnr.AdamW(lr=0.05),
                schedule=dcnr.Constant(),
            )
            await gpu_state(local, lambda state: "training, a vote" in state.status)
            assert not decoder_processes(tmp_path)
            base_tokens, exact, _ = await response(current)
            assert "gpu" not in exact
            async for event in run.events():
                if event.kind == "checkpoint_committed" and event.step >= 5:
                    break
            await run.suspend()

            # The vote: the candidate is evaluated, and both sides of a ballot are exact.
            async with Answers(net, run.id, replicas=1) as candidate:
                tuned_tokens, fingerprint, _ = await response(candidate)
                assert "gpu" not in fingerprint
                assert tuned_tokens != base_tokens
                assert (await response(current, validate=True))[:2] == (base_tokens, exact)
                assert not decoder_processes(tmp_path)

            # Afterwards the GPU returns, with the adapter.
            await net.promote(run.id, name="tuned")
            with current.replicas.used():
                while (await current.model()).release.name != "tuned":
                    await current.replicas.changed(1.0)
            await on_gpu(local, current)
            tokens, fingerprint, _ = await response(current)
            assert fingerprint.endswith(state.serving_class)
            assert tokens[:2] == tuned_tokens[:2]

            # A decoder that is killed in the middle of a response.
            chunks = []
            async with aclosing(current.stream(PROMPT, max_tokens=1500)) as stream:
                async for chunk in stream:
                    if chunk.tokens and not chunks:
                        (decoder,) = decoder_processes(tmp_path)
                        decoder.kill()
                    chunks += [chunk] if chunk.tokens else []
            assert sum(len(chunk.tokens) for chunk in chunks) == 1500
            assert (chunks[0].gpu_class, chunks[-1].gpu_class) == (state.serving_class, "")
            assert chunks[-1].fingerprint.endswith(state.serving_class)
            await gpu_state(local, lambda state: not state.serving_class)
            for subject in (local.pnodes[0].peer, "current"):
                assert "on the CPU, not the GPU: its process has crashed (SIGKILL)" in await explained(local, subject)


async def test_lavapipe_loses_the_race(model, tmp_path, monkeypatch):
    use_lavapipe(monkeypatch)
    monkeypatch.delenv(RACE_VARIABLE)
    with LocalNetwork(tmp_path / "network", 1, 1, pnode_setup=PNodeSetup(gpu=True)) as local:
        async with dcnr.AsyncClient(local.address) as net, net.answers("base") as answers:
            await net.add_release(model, name="base")
            _, fingerprint, _ = await response(answers)
            state = await gpu_state(local, lambda state: not state.preparing)
            assert "times the CPU's speed, and would need 1.25" in state.status
            assert (await response(answers))[1] == fingerprint
            assert not decoder_processes(tmp_path)


async def test_a_gpu_serves_once_it_is_trusted(model, tmp_path, monkeypatch):
    use_llama_cpp(monkeypatch)
    monkeypatch.setattr(LocalNetwork, "main", "tests.e2e.frequent_leases")
    with LocalNetwork(
        tmp_path / "network",
        1,
        1,
        pnode_setup=PNodeSetup(gpu=True, device="emulated"),
        fault_setup=FaultSetup(untrusted={0: ""}),
    ) as local:
        async with dcnr.AsyncClient(local.address) as net, net.answers("base", audience="public") as answers:
            await net.add_release(model, name="base")
            await answers.model()
            state = await gpu_state(local, lambda state: not state.preparing)
            assert not list(tmp_path.rglob(f"*{GGUF_COPY}"))
            command = state.status.split("`")[1].split()
            assert command == ["dcnr", "trust", "issue", local.pnodes[0].peer]
            done = await asyncio.to_thread(CliRunner().invoke, app, [*command[1:], "--network", local.address])
            assert done.exit_code == 0, done.output
            with answers.replicas.used():
                while any(replica.audited for replica in answers.replicas.ready):
                    await answers.replicas.changed(1.0)
            state = await on_gpu(local, answers)
            assert not state.exclusive
            exact = await response(answers, seed=0)
            assert (await response(answers))[1] == f"{exact[1].partition('-')[0]}-{state.serving_class}"
            assert await response(answers, seed=1) == exact
            await net.drain(local.pnodes[0].peer)
            await asyncio.to_thread(until, lambda: not decoder_processes(tmp_path))


def test_doctor_reports_serving_without_torch(tmp_path, monkeypatch):
    use_llama_cpp(monkeypatch)
    command = [light_python(tmp_path / "light"), "-m", "dcnr.cli.main"]
    done = subprocess.run([*command, "doctor", "--device", "emulated"], capture_output=True, text=True, check=True)
    report = json.loads(done.stdout)
    assert (report["passed"], report["failure"]) == (True, "torch is not installed")
    assert 0 < report["serving"]["logits_error"] < report["serving"]["logits_tolerance"]
    assert min(report["serving"]["gflops"], *report["serving"]["test_model"]["gpu"].values()) > 0
