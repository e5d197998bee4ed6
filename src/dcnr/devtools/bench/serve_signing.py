"""The case of ``dcnr bench serve`` for the cost of signing in a split model.

The stages and the client run in turn in one thread. The time outside the kernels is measured directly, because the speed of the kernels
varies by more than signing costs.
"""

from __future__ import annotations

import os
import time
from collections.abc import AsyncGenerator, Sequence
from dataclasses import replace
from itertools import pairwise
from statistics import median
from typing import Final

from dcnr.base.limits import LIMITS
from dcnr.community.trust.responses import ANSWER, ResponseReceipt, streamed_receipt
from dcnr.community.trust.signatures import peer_of, sign
from dcnr.community.trust.stages import Pipeline
from dcnr.compute.inference.decoder import Decoder
from dcnr.compute.inference.engine import Engine
from dcnr.compute.inference.model_runner import Batch, ModelRunner
from dcnr.devtools.bench.harness import Figure, figure
from dcnr.devtools.bench.serve_models import BenchModel
from dcnr.devtools.bench.serve_pools import Pools
from dcnr.model.requests import Ask, Sampling
from dcnr.orchestrator.inference.splitting import layout_of
from dcnr.pnode.workers.serving.signing_stage import SigningStage
from dcnr.pnode.workers.serving.stage import Activations, Stage, StageOutput
from dcnr.protocol.messages.inference import Replica
from dcnr.runtime.driver.keys import PrivateKey, verify

STAGES, SLOTS, PROMPT_TOKENS, TOKENS, GOAL = 3, 16, 200, 16, 0.03
_CONTEXT: Final = 256


class _PlainStage(Stage):
    """A stage that measures its time in the kernels and the sampler."""

    compute_s = 0.0

    def _compute(self, batch: Batch, values: Activations) -> StageOutput:
        begun = time.thread_time()
        output = super()._compute(batch, values)
        self.compute_s += time.thread_time() - begun
        return output


class _SigningStage(SigningStage, _PlainStage):
    """A signing stage that measures its time in the kernels and the sampler."""


async def signing(pools: Pools, rounds: int) -> AsyncGenerator[Figure]:
    """Measures the share of the time of decoding that hash chains and signatures add on the PNodes. The samples have the client's time too."""
    model = BenchModel({}, pools.model)
    network, weights = model.served("int8")
    layout, keys = layout_of(network, "int8"), [PrivateKey(os.urandom(32)) for _ in range(STAGES)]
    ends = tuple(layout.cuts[len(layout.cuts) * stage // STAGES - 1] for stage in range(1, STAGES + 1))
    hosts = tuple(peer_of(key.key) for key in keys)
    pipeline = Pipeline(model=network.id, nonce="", vocabulary=0, hosts=hosts, ends=ends, layout=network.id)
    runners = [
        ModelRunner(
            decoder=Decoder(network, weights, vnodes=layout.vnodes[first:end], slots=SLOTS, kv_tokens=SLOTS * _CONTEXT),
            serving_class="benchmark",
            kv_tokens=SLOTS * _CONTEXT,
            vocabulary=model.vocab,
            prompt_vocabulary=model.vocab,
            stages=STAGES,
            stage=stage,
        )
        for stage, (first, end) in enumerate(pairwise((0, *ends)))
    ]
    for sequences in (1, SLOTS):
        plain, signed = [], []
        for _ in range(rounds):
            plain.append(_decode(list(map(_PlainStage, runners)), sequences, pipeline, keys[0]))
            stages = [_SigningStage(runner, pipeline, key, verify) for runner, key in zip(runners, keys, strict=True)]
            signed.append(_decode(stages, sequences, pipeline, keys[0]))
        cost = median(1 - ours["kernels"] / other["kernels"] for ours, other in zip(signed, plain, strict=True))
        against, raw = "the speed of the same stages without signatures", {"plain": plain, "signed": signed}
        yield figure(f"signing_{sequences}_sequences", cost, "share", against, raw, at_most=GOAL)


def _decode(stages: Sequence[_PlainStage], sequences: int, pipeline: Pipeline, key: PrivateKey) -> dict[str, float]:
    """Generates responses. Returns for their decode steps the PNodes' time and its share in the kernels, the client's time, and the
    bytes between the stages."""
    engine = Engine(slots=range(SLOTS), kv_tokens=SLOTS * _CONTEXT, context=_CONTEXT, limits=LIMITS, stages=STAGES)
    prompt = tuple(position % stages[0].runner.vocabulary for position in range(PROMPT_TOKENS))
    ask = Ask(
        serving=pipeline.id,
        token="",
        prompt=prompt,
        max_tokens=TOKENS,
        sampling=Sampling(),
        signed=True,
        no_drafts=True,
    )
    asks = {id: replace(ask, sampling=Sampling(seed=id)) for id in range(sequences)}
    responses: dict[int, list[int]] = {id: [] for id in asks}
    for id, ask in asks.items():
        engine.add_request(id, ask)
    replica = Replica(
        serving=pipeline.id, peer=pipeline.hosts[0], serving_class=stages[0].runner.serving_class, pipeline=pipeline.to_bytes(),
        addresses=(), token="", state="ready", progress=1.0, tokens_per_s=0.0, open=0, waiting=0, latency_s=0.0,
    )  # fmt: skip
    total_s = client_s = compute_s = sent_bytes = 0.0
    while engine.ready:
        begun, decodes = time.thread_time(), not engine.scheduler.backlog()
        for stage in stages:
            stage.compute_s = 0.0
        batch = engine.schedule()
        assert batch is not None
        messages = [stages[0].start(0, batch, asks)]
        for stage in stages[1:]:
            messages.append(stage.run(messages[-1]))
        signatures = {}
        for id, chunk in engine.postprocess(stages[0].finish(messages[-1])[1]):
            responses[id] += chunk.tokens
            if signature := stages[0].with_statements(id, chunk).signature:
                receipt = ResponseReceipt.of(asks[id], replica.peer, "", 0, responses[id])
                signed = sign(key, ANSWER, receipt.with_stages(replica.pipeline, signature).to_bytes())
                signatures[id] = replace(signature, key=signed.key, signature=signed.signature)
        sent_at = time.thread_time()
        for id, signature in signatures.items():
            streamed_receipt(asks[id], replica, responses[id], signature, verify)
        if decodes:
            total_s += sent_at - begun
            client_s += time.thread_time() - sent_at
            compute_s += sum(stage.compute_s for stage in stages)
            sent_bytes += sum(map(len, messages))
    return {"kernels": compute_s / total_s, "seconds": total_s, "client_s": client_s, "bytes": sent_bytes}
