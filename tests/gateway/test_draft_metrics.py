"""Drafts are counted once, wherever a response ends."""

import pytest

from dcnr.model.requests import LENGTH
from tests.gateway.serving import Model, Piece
from tests.gateway.test_people import gateway


class Drafting(Model):
    async def stream(self, params):
        yield Piece(tokens=tuple(b"abc"), newly_drafted=3, newly_accepted=2)
        yield Piece(tokens=tuple(b"de"), newly_drafted=4, newly_accepted=1)
        yield Piece(tokens=tuple(b"f"), finish=LENGTH, drafted=7, accepted=3)


@pytest.mark.parametrize(("stop", "drafted", "accepted"), [("c", 3, 2), ("never", 7, 3)])
async def test_the_drafts_up_to_the_end_of_a_response_are_counted(stop, drafted, accepted):
    async with gateway(Drafting()) as call:
        await call("/v1/completions", {"prompt": "a", "stop": stop}, key="operator")
        lines = (await call("/metrics", key="operator"))[1].splitlines()
    assert f"dcnr_draft_tokens_total {drafted}.0" in lines
    assert f"dcnr_draft_tokens_accepted_total {accepted}.0" in lines
