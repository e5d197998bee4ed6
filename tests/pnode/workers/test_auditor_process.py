"""Audits in real serving processes: a streaming auditor's, and a whole replica's."""

import asyncio
from dataclasses import replace
from functools import partial

import pytest

from dcnr.base.limits import LIMITS
from dcnr.community.membership.identity import sign
from dcnr.community.trust.responses import ResponseReceipt
from dcnr.errors import Unavailable
from dcnr.pnode.workers.serving.processes import ServingProcesses
from dcnr.protocol import messages as m
from dcnr.protocol.machine import DrawAgain
from dcnr.protocol.messages.inference import auditor_id
from tests.blocking_calls import no_blocking_call_on_the_loop  # noqa: F401
from tests.pnode.workers.test_serving_processes import DIGITS, answer, home, start  # noqa: F401
from tests.pnode.workers.test_shared_serving import PNode

ASK = m.Ask(
    serving="base",
    token="for base",
    prompt=(5, 6),
    max_tokens=12,
    sampling=m.Sampling(seed=1),
    stop=(0,),
    constraint=DIGITS,
)


@pytest.mark.trial
async def test_a_replica_and_a_streaming_auditor_audit_beside_requests(home, start):  # noqa: F811
    pnode = PNode(home, start)
    servings = pnode.servings = ServingProcesses(home, LIMITS, start, sign=partial(sign, home.key))
    await pnode.serve("base", vocabulary=256).until("ready")
    honest = ResponseReceipt.from_bytes(servings.receipt(ASK, await answer(servings, ASK)).body)
    lie = replace(honest, tokens=(10**6, *honest.tokens[1:]))

    async def audit(response, salt=""):
        events = []
        await servings.draw_again(DrawAgain(peer="o", receipt=response.to_bytes(), cache_salt=salt), events.append)
        if events[0].message.reason:
            return events[0].message.reason
        receipt = ResponseReceipt.from_bytes(events[0].message.receipt[0].body)
        assert receipt.is_audit_of(response)
        return receipt.tokens

    async with pnode.stream("base") as chunks:
        await anext(chunks)
        assert (await audit(lie))[0] == honest.tokens[0]
        await servings.draw_again(DrawAgain(peer="o", receipt=honest.opening.to_bytes()), lambda _: None)
        for count in (1, 2, len(honest.tokens)):
            assert await audit(replace(honest, tokens=honest.tokens[:count])) == honest.tokens[:count]
    async with pnode.stream("base", signed=True) as chunks:
        await anext(chunks)
        await pnode.answer("base")  # Meanwhile, further chunks are queued.
        await pnode.stop("base")
        with pytest.raises(Unavailable, match="has ended"):
            await anext(chunks)

    lease = auditor_id("base")
    await pnode.serve(lease, base="", audits="base", vocabulary=256).until("ready")
    broken = replace(honest, constraint=replace(DIGITS, grammar="start: x"))
    refusal, contradiction, tokens = await asyncio.gather(audit(broken), audit(lie), audit(honest))
    assert "unknown name" in refusal
    assert (contradiction[0], tokens) == (honest.tokens[0], honest.tokens)
    with pytest.raises(Unavailable, match="only audits"):
        await pnode.answer(lease)

    accepted = asyncio.create_task(audit(replace(honest, constraint=None, tokens=honest.tokens[:1])))
    await asyncio.sleep(0)
    pnode.resize(lease, 1)
    assert (await pnode.resized.get()).size_bytes == 1
    assert len(await accepted) == 1
    assert "too little memory" in await audit(honest, "not remembered")
    pnode.resize(lease, 64 << 20)
    assert await audit(honest) == honest.tokens
    await pnode.stop(lease)
