"""Corrections and unanswered questions in a real community with a standby."""

import asyncio
from contextlib import ExitStack

import pytest

import dcnr
from dcnr.client.wiring import connect_async
from dcnr.protocol import messages as m
from tests.e2e.test_moderation import MARKUP, example, local, waits_for  # noqa: F401
from tests.e2e.test_people import call, run  # noqa: F401
from tests.e2e.test_standby_pages import Standby
from tests.waiting import until


async def corrections(address, *known):
    async with connect_async(address) as client:
        return await client.expect(m.ListCorrections(known=known), m.CorrectionList)


@pytest.mark.trial
async def test_a_standby_takes_questions_but_serves_corrections_only_with_the_store(local, run, tmp_path):  # noqa: F811
    ana, ben = [await run("people", "add", name, "--json") for name in ("Ana", "Ben")]
    corrected = example("Who is the coach?", chosen="Cem.", rejected="Ben.", public=True)
    (id,) = (await call(ana, "api/v1/submissions", examples=[corrected]))[1]["submissions"]
    await call(ben, "api/v1/review", submission=id, approve=True)
    for person, question in ((ana, "Where can guests park?"), (ben, "where do visitors park"), (ben, MARKUP)):
        await call(person, "api/v1/unanswered", question=question)
    _, frequent, rare = (await run("examples", "unanswered")).splitlines()
    assert (frequent.split()[0], "visitors park" in frequent, "\x1b" in rare) == ("2", True, False)

    home = tmp_path / "standby"
    await run("charter", "propose", "--add-standby", (await run("identity", "show", "--home", home)).split()[0])
    with ExitStack() as stack, dcnr.connect(local.address) as net:
        standby = Standby(stack, home, (await run("invite", "--json"))["invite"])
        await asyncio.to_thread(until, lambda: any(one.confirmed for one in net.status("people").standbys))
        assert [one.answer for one in (await corrections(standby.commands)).new] == ["Cem."]
        local.orchestrators[0].kill()
        await asyncio.to_thread(until, lambda: waits_for(standby))
        assert await corrections(standby.commands, id) == m.CorrectionList(new=(), ended=(id,), more=False)
        async with connect_async(standby.commands) as client:
            assert (await client.document(m.SubmitQuestion(key=ana["key"], question="Is there a sauna?")))["waiting"]
