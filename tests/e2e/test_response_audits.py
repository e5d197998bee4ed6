"""Answers of PNodes that no operator certifies are computed again by real processes."""

from __future__ import annotations

import asyncio
import hashlib
import json
import subprocess
from contextlib import ExitStack, aclosing
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from typer.testing import CliRunner

import dcnr
from dcnr.cli.main import app
from dcnr.client.connect import AsyncClient
from dcnr.community.trust.readers import PUBLIC_DATA
from dcnr.community.trust.responses import ResponseReceipt
from dcnr.compute.completions.request import CompletionParams
from dcnr.compute.datasets.text import byte_tokenizer
from dcnr.compute.inference.constraints import constraints_feature
from dcnr.model.analysis import analyse
from dcnr.model.positions import with_context
from dcnr.protocol import messages as m
from dcnr.runtime.local.supervisor import FaultSetup, LocalNetwork
from tests.compute.formats.test_adapters import Q, adapter_folder
from tests.e2e.forked_command import start_command
from tests.e2e.processes import wait_for_nodes
from tests.e2e.test_inference import MODEL, PROMPT
from tests.e2e.test_releases import Half
from tests.owners import make_members
from tests.waiting import until

SHORT = with_context(analyse(MODEL), 32).definition


async def signed(net: AsyncClient, replica: m.Replica, question: m.Ask) -> m.Signed:
    """Asks a replica directly, so that no client reports the receipt yet."""
    async with aclosing(net.data.answer(replica.addresses, replace(question, token=replica.token))) as parts:
        (receipt,) = [part async for part in parts][-1].receipt
    return receipt


async def audited(net: AsyncClient, receipt: m.Signed) -> dict[str, Any]:
    """Reports a wrong answer, and returns what its audit has found."""
    peer = ResponseReceipt.from_bytes(receipt.body).peer
    newest = max([event.sequence async for event in net.events()], default=0)
    await net.expect(m.ReportAnswer(receipt=receipt, privacy=PUBLIC_DATA), m.AnswerReported)
    async with aclosing(net.stream(m.FollowEvents(after=newest, follow=True))) as events:
        async for event in events:
            if event.kind == "answer_audited" and (found := json.loads(event.data))["peer"] == peer:
                return found
    raise AssertionError("the events have ended")


def own(address, peers):
    with dcnr.connect(address) as client:
        make_members(client, peers, "Ana")


def third_pnode(address, known):
    with dcnr.connect(address) as client:
        wait_for_nodes(client, 3)
        (peer,) = {node.descriptor.peer for node in client.nodes()} - known
    return peer


@pytest.mark.trial
@pytest.mark.timeout(300)
@pytest.mark.parametrize("served", ["words", "adapter", pytest.param("grammar", marks=pytest.mark.trial(long=True))])
async def test_strangers_are_audited_and_a_liar_is_convicted(
    served: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "founder"))
    local = LocalNetwork(
        tmp_path / "network", 2, 1, community=True, fault_setup=FaultSetup(untrusted={1: "", 2: "responses"})
    )
    with local, ExitStack() as stack:
        trusted, honest = (child.peer for child in local.pnodes)
        if served == "words":
            made = await asyncio.to_thread(CliRunner().invoke, app, ["invite", "--json", "--network", local.address])
            options = ("--listen", "127.0.0.1:0", "--threads", "1", "--no-low-priority", "--misbehave", "responses")
            join = "join", json.loads(made.stdout)["invite"], "--home", tmp_path / "liar"
            volunteer = stack.enter_context(start_command(*join, *options, stdout=subprocess.DEVNULL))
            stack.callback(volunteer.kill)
            liar = await asyncio.to_thread(third_pnode, local.address, {trusted, honest})
        else:
            liar = local.start_pnode().peer
        async with dcnr.AsyncClient(local.address) as net:
            for peer in (trusted, liar):
                await net.drain(peer)
            await asyncio.to_thread(own, local.address, [honest, liar])  # The adapter is private.
            await net.add_release(Half(SHORT, b""), name="words")
            tokenizer = byte_tokenizer().to_json()
            await net.add_release(Half(SHORT, tokenizer), name="grammar")
            module = "base_model.model.model.layers.0.self_attn.v_proj"
            a, b = np.random.default_rng(0).normal(size=(2, 32, 32)).astype("f4")
            tensors = {f"{module}.lora_A.weight": a, f"{module}.lora_B.weight": b}
            adapter = adapter_folder(tmp_path, {f"{Q}.lora_A.weight": a, f"{Q}.lora_B.weight": b} | tensors, r=32)
            await net.add_release(dcnr.pretrained(adapter), base="words")
            async with net.answers(served, audience="public") as answers:
                await answers.model()
                await asyncio.to_thread(until, lambda: answers.replicas.ready)
                (replica,) = answers.replicas.ready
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
                receipt = await signed(net, replica, question)
                for peer in (trusted, liar):
                    await net.drain(peer, on=False)
                params = CompletionParams(
                    prompt=PROMPT,
                    max_tokens=8,
                    sampling=question.sampling,
                    seed=question.sampling.seed,
                    stop_tokens=question.stop,
                    min_tokens=question.min_tokens,
                    constraint=question.constraint,
                    privacy=PUBLIC_DATA,
                    follows=honest,
                )
                await asyncio.to_thread(until, lambda: not answers.replicas.unaudited)
                shown = [(token, one.peer) async for one in answers.generate(params) for token in one.tokens]
                assert shown == [(token, honest) for token in ResponseReceipt.from_bytes(receipt.body).tokens]

                truth = ResponseReceipt.from_bytes(receipt.body)
                for peer in (trusted, honest):
                    await net.drain(peer)
                await asyncio.to_thread(until, lambda: [one.peer for one in answers._replicas.ready] == [liar])
                receipt = await signed(net, answers._replicas.ready[0], question)
                lie = ResponseReceipt.from_bytes(receipt.body)
                for peer in (trusted, honest):
                    await net.drain(peer, on=False)
                found = await audited(net, receipt)
                assert (found["result"], found["peer"], found["auditors"]) == ("failed", liar, [trusted, honest])
            (reason,) = [node.quarantine for node in await net.nodes() if node.quarantine]
            assert reason.startswith("its response to an inference request was wrong")
            assert f"dcnr trust check {found['evidence'][:12]}" in reason
            check = ["trust", "check", found["evidence"][:12], "--network", local.address]
            checked = await asyncio.to_thread(CliRunner().invoke, app, check)
            assert "PROVEN WRONG" in checked.output, checked.output
            assert f"token 1 is {lie.tokens[0]}, expected {truth.tokens[0]}" in checked.output
