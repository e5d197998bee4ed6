"""``dcnr bench serve --only validation``: the times of a validated answer, against those of an unvalidated one.

A member's machine answers her own questions, which are not validated, and those of another member, which a trusted PNode audits. Each
PNode has one thread on a core of its own.
"""

from __future__ import annotations

import secrets
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack
from typing import Final

from dcnr.base.limits import LIMITS
from dcnr.client.inference import Answers
from dcnr.client.wiring import connect_async
from dcnr.community.trust.readers import Audience, Privacy
from dcnr.compute.completions.sandboxes.chat_templates import ChatTemplates
from dcnr.devtools.bench.harness import Figure, Testbed, figure, paired_ratio, progress
from dcnr.devtools.bench.serve_load import NAME
from dcnr.devtools.bench.serve_pools import Pools, TimedResponse, pin, prompts_of, require_equal, respond
from dcnr.errors import ComputeError
from dcnr.gateway.text_models import TextModel, TextModels
from dcnr.ids import PeerId
from dcnr.runtime.local.supervisor import FaultSetup, OrchestratorSetup, PNodeSetup

MODEL: Final = "HuggingFaceTB/SmolLM2-135M-Instruct"
TOKENS: Final = 100
_KINDS: Final = ("poems", "documents")
"""A short prompt, and one with excerpts."""
_GOALS: Final = {"first_text": (0, 1.5), "complete": (-1, 1.3)}
"""For each figure, the index of the token whose arrival it compares, and the largest ratio."""


async def validation(pools: Pools, rounds: int) -> AsyncGenerator[Figure]:
    async with AsyncExitStack() as stack:
        bed = stack.enter_context(Testbed())
        local = bed.network(
            2,
            orchestrator_setup=OrchestratorSetup(split_for_speed=False),
            pnode_setup=PNodeSetup(arguments=("--serving-threads", "1")),
            fault_setup=FaultSetup(untrusted={1: ""}),
        )
        pin(local.pids, 1)
        net, machine = await stack.enter_async_context(connect_async(local.address)), PeerId(local.pnodes[1].peer)
        await net.add_release(pools.model, NAME)
        owner = await net.add_person("Ana")
        await net.propose_machine(machine, "Ana")
        await net.decide_machine(owner.key, machine)
        (person,) = {node.person for node in await net.nodes() if node.person}
        # A batch job keeps the model on both PNodes.
        job = await stack.enter_async_context(Answers(net, NAME, replicas=2, audience=Audience.MEMBERS))
        stack.enter_context(job.replicas.used())
        while len(job.replicas.ready) < len(local.pnodes) and not job.reason:
            await job.replicas.changed(LIMITS.heartbeat_interval_s)
        models = await stack.enter_async_context(TextModels(net, await stack.enter_async_context(ChatTemplates())))
        model = await models.model(NAME)
        askers = {"validated": "another member", "unvalidated": person}
        for kind in _KINDS:
            prompt, responses = (await prompts_of(model, kind))[0], {name: list[TimedResponse]() for name in askers}
            for asker in askers.values():  # The first answers compile kernels.
                await _answer(model, prompt, asker, machine)
            for _ in progress(rounds):
                for name, asker in askers.items():
                    responses[name].append(await _answer(model, prompt, asker, machine))
                require_equal(*(each[-1].tokens for each in responses.values()))
            for event, (index, goal) in _GOALS.items():
                samples = {name: [round(one.arrivals_s[index], 4) for one in each] for name, each in responses.items()}
                against = f"seconds of an unvalidated answer of {TOKENS} tokens after a prompt of {len(prompt)}"
                ratio = paired_ratio(samples["validated"], samples["unvalidated"])
                yield figure(f"validated_{kind}_{event}", ratio, "ratio", against, samples, at_most=goal)
        checked = sum(node.responses_checked for node in await net.nodes())
        if checked != (expected := len(_KINDS) * (rounds + 1)):
            raise ComputeError(f"{checked} responses were validated, expected {expected}")


async def _answer(model: TextModel, prompt: tuple[int, ...], asker: str, machine: PeerId) -> TimedResponse:
    """Has ``machine`` answer a member who has opened her questions, without a cached prefix or verdict."""
    hers = model.with_privacy(Privacy(audience=Audience.MEMBERS, person=asker))
    seed = secrets.randbits(31)
    response = await respond(hers, prompt, TOKENS, seed=seed, cache_salt=str(seed), follows=machine)
    if response.peer != machine:
        raise ComputeError("the trusted PNode has answered, expected the member's machine")
    return response
