"""Which requests a standby passes on to the store."""

import asyncio
from contextlib import aclosing
from dataclasses import replace
from types import SimpleNamespace

import pytest

from dcnr.base.limits import Limits
from dcnr.community.membership.callers import ACCESS, BALLOTS, MACHINE_CALLS
from dcnr.protocol import messages as m
from dcnr.runtime.store.standby.calls import FORWARDED, StandbyCalls
from tests.client.test_inference import Network, news, replica


def test_a_standby_forwards_all_requests_of_members_and_ballots_except_those_about_itself():
    names = MACHINE_CALLS | {name for name, access in ACCESS.items() if access is BALLOTS}
    permitted = {getattr(m, name) for name in names if hasattr(m, name)} | {m.SessionQuery}
    assert set(FORWARDED) == permitted - {m.Register, m.GetStatus, m.FetchGovernorKey}


@pytest.mark.parametrize("preemptible", [False, True])
async def test_a_standby_does_not_load_a_model_that_the_store_has_yielded(preemptible):
    link, own = SimpleNamespace(connection=Network(reason="no memory"), during=lambda work: work), Network()
    follower = SimpleNamespace(link=link, next_link=lambda: asyncio.sleep(0, link))
    calls = StandbyCalls(machine=own, follower=follower, takeover=None)
    async with aclosing(calls.stream(m.FollowReplicas(target="current", preemptible=preemptible))) as updates:
        await anext(updates)
        await news()
    assert bool(own.asked) != preemptible


@pytest.mark.parametrize(
    ("at_store", "at_standby", "expected"),
    [("queued", "", "queued"), ("queued", "too_large", "queued"), ("too_large", "", ""), ("too_large",) * 3],
)
async def test_a_client_waits_for_a_turn_at_the_store_and_gives_up_only_if_neither_has_room(
    at_store, at_standby, expected
):
    store, own, told = Network(reason="no memory"), Network(reason="no memory"), []
    for network, flag in ((store, at_store), (own, at_standby)):
        network.replicas = replace(network.replicas, queued=flag == "queued", too_large=flag == "too_large")
    lost = asyncio.Event()

    async def during(work):
        pump = asyncio.create_task(work)
        await lost.wait()
        pump.cancel()

    async def follow():
        async for update in calls.stream(m.FollowReplicas(target="current")):
            told.append("too_large" if update.too_large else "queued" if update.queued else "")

    link = SimpleNamespace(connection=store, during=during)
    follower = SimpleNamespace(link=link, next_link=lambda: asyncio.sleep(0, link), limits=Limits())
    calls = StandbyCalls(machine=own, follower=follower, takeover=None)
    client = asyncio.create_task(follow())
    await news()
    assert told[-1] == expected
    assert "too_large" not in told[:-1]
    lost.set()
    await news()
    assert told[-1] == at_standby
    client.cancel()


async def test_a_client_waits_for_a_turn_at_the_standby_beside_the_replicas_of_a_lost_store():
    store, own, lost = Network(replica("a")), Network(reason="no memory"), asyncio.Event()
    own.replicas = replace(own.replicas, queued=True)

    async def during(work):
        pump = asyncio.create_task(work)
        await lost.wait()
        pump.cancel()

    link = SimpleNamespace(connection=store, during=during)
    follower = SimpleNamespace(link=link, next_link=lambda: asyncio.sleep(0, link), limits=Limits())
    calls = StandbyCalls(machine=own, follower=follower, takeover=None)
    async with aclosing(calls.stream(m.FollowReplicas(target="current"))) as updates:
        assert not (await anext(updates)).queued
        lost.set()
        update = await asyncio.wait_for(anext(updates), 10)
    assert update.queued
    assert update.replicas
