"""The gate and its calibration on the real engine, with the receipts of an untrusted PNode."""

import asyncio
import math
import socket
from unittest.mock import patch

import aiohttp
import pytest

import dcnr
from dcnr.answers.gate import calibration
from dcnr.huggingface import read_pretrained
from dcnr.roles.gateway import GatewayOptions, serve_gateway
from dcnr.runtime.supervisor import LocalNetwork
from tests import small_qwen3
from tests.e2e.test_trusted_documents import add_document
from tests.gateway.test_gate import background

REQUEST = {
    "model": "current+documents",
    "messages": [{"role": "user", "content": "When does the pool open at our club?"}],
    "max_tokens": 2,
}


async def ask_new_gateway(network, home, threshold):
    """Returns the gate's first state, and the reply to a question after the calibration."""
    options, stopping = GatewayOptions(network=network, listen="127.0.0.1:0", home=home, keys=("k",)), asyncio.Event()
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        patch.object(calibration, "choose_threshold", return_value=threshold),
    ):
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        async with (
            asyncio.TaskGroup() as tasks,
            aiohttp.ClientSession(url, headers={"Authorization": "Bearer k"}) as session,
        ):
            tasks.create_task(serve_gateway(options, listener, dcnr.AsyncClient(network), stopping, asyncio.Event()))
            state = await (await session.get("/api/v1/serving")).json()
            await background()
            reply = await (await session.post("/v1/chat/completions", json=REQUEST)).json()
            stopping.set()
    return state["gate"], reply


@pytest.mark.trial
def test_the_stored_threshold_decides_and_the_answer_reuses_the_gates_prompt(tmp_path, monkeypatch):
    cases = calibration.calibration_cases()[:2]
    monkeypatch.setattr(calibration, "calibration_cases", lambda: cases)
    monkeypatch.setattr(calibration, "_REPLY_LOGPROB_LEAST", -math.inf)  # The weights are random.
    monkeypatch.setattr("dcnr.answers.library._PATIENCE_S", 60)
    monkeypatch.setattr(small_qwen3, "POSITIONS", 2048)
    with LocalNetwork(tmp_path / "network", 1, 1, community=True) as local, dcnr.connect(local.address) as net:
        net.add_release(read_pretrained(small_qwen3.write(tmp_path / "model")), name="base")
        net.promote("base")
        asyncio.run(add_document(local.address))
        runs = [
            asyncio.run(ask_new_gateway(local.address, tmp_path / home, threshold))
            for home, threshold in (("a", -40), ("b", 40), ("b", -40))
        ]
    outcomes = [(state, reply["answer_type"]) for state, reply in runs]
    assert outcomes == [("calibrating", "documents"), ("calibrating", "declined"), ("on", "declined")]
    usage = runs[0][1]["usage"]
    assert usage["prompt_tokens_details"]["cached_tokens"] > usage["prompt_tokens"] / 2
