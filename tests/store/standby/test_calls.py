"""Which requests a standby passes on to the store."""

import asyncio
from contextlib import aclosing
from types import SimpleNamespace

import pytest

from dcnr.membership.community import BALLOT_CALLS, MEMBER_CALLS
from dcnr.protocol import messages as m
from dcnr.store.standby.calls import FORWARDED, StandbyCalls
from tests.client.test_inference import Network, news


def test_a_standby_forwards_all_requests_of_members_and_ballots_except_those_about_itself():
    permitted = {getattr(m, name) for name in MEMBER_CALLS | BALLOT_CALLS if hasattr(m, name)}
    assert set(FORWARDED) == permitted - {m.Register, m.GetStatus}


@pytest.mark.parametrize("preemptible", [False, True])
async def test_a_standby_does_not_load_a_model_that_the_store_has_yielded(preemptible):
    link, own = SimpleNamespace(connection=Network(reason="no memory"), during=lambda work: work), Network()
    follower = SimpleNamespace(link=link, next_link=lambda: asyncio.sleep(0, link))
    calls = StandbyCalls(machine=own, follower=follower, takeover=None)
    async with aclosing(calls.stream(m.FollowReplicas(target="current", preemptible=preemptible))) as updates:
        await anext(updates)
        await news()
    assert bool(own.asked) != preemptible
