"""Answers of PNodes that no operator certifies are computed again by real processes."""

from __future__ import annotations

import asyncio
import hashlib
import json
from contextlib import aclosing
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from typer.testing import CliRunner

import dcnr
from dcnr.cli.main import app
from dcnr.client.connect import AsyncClient
from dcnr.data.text import byte_tokenizer
from dcnr.inference.constraints.matcher import constraints_feature
from dcnr.membership.identity import sign
from dcnr.model.analysis import analyse
from dcnr.model.positions import with_context
from dcnr.protocol import messages as m
from dcnr.runtime.keys import open_key
from dcnr.runtime.supervisor import LocalNetwork
from dcnr.trust.responses import ANSWER, ResponseReceipt
from tests.e2e.test_inference import MODEL, PROMPT
from tests.e2e.test_releases import Half
from tests.huggingface.test_adapters import Q, adapter_folder

SHORT = with_context(analyse(MODEL), 32).definition
REPORTS = 100
"""One of ten is audited."""


async def audited(net: AsyncClient, receipt: m.Signed) -> dict[str, Any]:
    """Report an answer until it is drawn, and return what an audit has found. An earlier answer may have been drawn more than once."""
    peer = ResponseReceipt.from_bytes(receipt.body).peer
    newest = max([event.sequence async for event in net.events()], default=0)
    for _ in range(REPORTS):
        await net.expect(m.ReportAnswer(receipt=receipt), m.AnswerReported)
    async with aclosing(net.stream(m.FollowEvents(after=newest, follow=True))) as events:
        async for event in events:
            if event.kind == "answer_audited" and (found := json.loads(event.data))["peer"] == peer:
                return found
    raise AssertionError("the events have ended")


@pytest.mark.trial
@pytest.mark.timeout(300)
@pytest.mark.parametrize("served", ["words", "adapter", "grammar"])
async def test_strangers_are_audited_and_a_liar_is_convicted(
    served: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "founder"))
    with LocalNetwork(tmp_path / "network", 3, 1, community=True, untrusted={1: "", 2: ""}) as local:
        trusted, honest, liar = (child.peer for child in local.pnodes)
        async with dcnr.AsyncClient(local.address) as net:
            for peer in (trusted, liar):
                await net.drain(peer)
            await net.add_release(Half(SHORT, b""), name="words")
            tokenizer = byte_tokenizer().to_json()
            await net.add_release(Half(SHORT, tokenizer), name="grammar")
            module = "base_model.model.model.layers.0.self_attn.v_proj"
            a, b = np.random.default_rng(0).normal(size=(2, 32, 32)).astype("f4")
            tensors = {f"{module}.lora_A.weight": a, f"{module}.lora_B.weight": b}
            adapter = adapter_folder(tmp_path, {f"{Q}.lora_A.weight": a, f"{Q}.lora_B.weight": b} | tensors, r=32)
            await net.add_release(dcnr.pretrained(adapter), base="words")
            async with net.answers(served) as answers:
                async with aclosing(answers.stream(PROMPT, max_tokens=8, min_tokens=8, stop=range(40))) as pieces:
                    assert {(piece.peer, piece.certified) async for piece in pieces} == {(honest, False)}
                (replica,) = answers._replicas.ready
                question = m.Ask(
                    serving=replica.serving,
                    token=replica.token,
                    prompt=PROMPT,
                    max_tokens=8,
                    # The logits of this model are so flat that only a low temperature shows the adapter.
                    sampling=m.Sampling(seed=5, temperature=0.001 if served == "adapter" else 1.0),
                    min_tokens=8,
                    stop=tuple(range(40)),
                )
                if served == "grammar":
                    constraint = m.Constraint(
                        grammar="start: /[x-z]{9}/",
                        logit_bias=((ord("x"), 1.0),),
                        tokenizer=hashlib.sha256(tokenizer).hexdigest(),
                        feature=constraints_feature(),
                    )
                    question = replace(question, min_tokens=0, constraint=constraint)
                async with aclosing(net.data.answer(replica.addresses, question)) as parts:
                    (receipt,) = [part async for part in parts][-1].receipt
                for peer in (trusted, liar):
                    await net.drain(peer, on=False)
                found = await audited(net, receipt)
                assert (found["result"], found["auditors"]) == ("passed", [trusted])

                truth = ResponseReceipt.from_bytes(receipt.body)
                lie = replace(truth, peer=liar, tokens=(*truth.tokens[:3], truth.tokens[3] + 1, *truth.tokens[4:]))
                key = open_key(local.home / "pnode-2" / "key")
                found = await audited(net, sign(key, ANSWER, lie.to_bytes()))
                assert (found["result"], found["peer"], found["auditors"]) == ("failed", liar, [trusted, honest])
            (reason,) = [node.quarantine for node in await net.nodes() if node.quarantine]
            assert reason.startswith("its response to an inference request was wrong")
            assert f"dcnr trust check {found['evidence'][:12]}" in reason
            check = ["trust", "check", found["evidence"][:12], "--network", local.address]
            checked = await asyncio.to_thread(CliRunner().invoke, app, check)
            assert "PROVEN WRONG" in checked.output, checked.output
            assert f"token 4 is {lie.tokens[3]}, expected {truth.tokens[3]}" in checked.output
