"""An auditor's memory of the pieces of a response."""

import asyncio
from dataclasses import replace

from dcnr.community.trust.responses import ResponseReceipt
from dcnr.model.requests import Ask, Sampling
from dcnr.pnode.workers.serving.resampling import Resampler

OPENING = ResponseReceipt.of(
    Ask(serving="s", token="", prompt=(7,), max_tokens=9, sampling=Sampling()), "p", "c", 0, ()
)


async def test_each_token_is_resampled_once_and_a_wrong_one_is_never_taken_from_memory():
    resampler, computed = Resampler(), []

    async def count_up(response):
        await asyncio.sleep(0)
        computed.append(len(response.tokens))
        return [token + 1 for token in (response.prompt[-1], *response.tokens[:-1])]

    def audit(*tokens, salt=""):
        return resampler.results(replace(OPENING, vocabulary=99, tokens=tokens), salt, count_up)

    assert await asyncio.gather(resampler.results(OPENING, "", count_up), audit(8)) == [[], [8]]
    assert await audit(8, 9, 10) == [8, 9, 10]
    assert computed == [1, 2]
    for _ in range(2):
        assert await audit(8, 9, 10, 50, 51) == [8, 9, 10, 11, 51]
    assert await audit(8, 0, 10) == [8, 9, 1]
    assert await audit(8, 9, salt="another person") == [8, 9]
    assert computed == [1, 2, 2, 2, 2, 2]
