import pytest

from dcnr.community.membership.invite import Invite
from dcnr.runtime.transport.lan import AnnouncedCommunity, announced, find

pytestmark = pytest.mark.trial


COMMUNITY = "0123456789abcdef" * 4
LOOPBACK = ("127.0.0.1",)


async def test_a_community_is_found_on_the_local_network_as_long_as_it_is_announced() -> None:
    name = "日" * 83  # It was founded with 100 of them, which are 300 bytes.
    async with announced(COMMUNITY, "日" * 100, ["127.0.0.1:50050", "example:50050"], LOOPBACK):
        expected = AnnouncedCommunity(name=name, invite=Invite(community=COMMUNITY, addresses=("127.0.0.1:50050",)))
        assert await find(1.0, LOOPBACK) == (expected,)
    assert await find(0.5, LOOPBACK) == ()
