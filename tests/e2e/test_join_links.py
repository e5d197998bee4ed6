"""Join links in a real community: the commands, and a standby."""

import asyncio
from contextlib import ExitStack

import aiohttp
import pytest

import dcnr
from dcnr.protocol import messages as m
from tests.e2e.test_moderation import RULES, local, send, waits_for  # noqa: F401
from tests.e2e.test_people import call, run  # noqa: F401
from tests.e2e.test_standby_pages import Standby
from tests.gateway.serving import post
from tests.waiting import until

pytestmark = pytest.mark.trial


async def join(link, name, at=""):
    url, secret = link["link"].split("/#join=")
    async with aiohttp.ClientSession(at or url) as session:
        return (await post(session, "/api/v1/join", secret=secret, name=name))[1] | {"base_url": f"{url}/v1"}


async def test_a_producer_makes_a_link_confirms_people_and_revokes_it(local, run):  # noqa: F811
    assert "wait until you let them in" in await run("people", "link")
    link = await run("people", "link", "--uses", 3, "--days", 1, "--json")
    ana, _, eve, late = [await join(link, name) for name in ("Ana", "Ben B.", "Eve", "Late")]
    assert late["error"]["reason"] == "link_used_up"
    assert "3 of 3" in await run("people", "link", "list")
    assert "3 people have joined by a link" in await run("status")
    await run("people", "confirm", "ana", "Ben B.")
    assert "1 person has joined by a link" in await run("people", "list")
    assert [(await call(one, "api/v1/documents"))[0] for one in (ana, eve)] == [200, 403]
    assert "Eve is confirmed" in await run("people", "confirm", "--all", "--yes")
    assert (await call(eve, "api/v1/documents"))[0] == 200
    assert "3 people joined by it and can stay" in await run("people", "link", "revoke", link["link"])
    revoked = await run("people", "link", "revoke", link["id"], "--people", "--json")
    assert revoked["removed"] == ["Ana", "Ben B.", "Eve"]
    assert [(await call(one, "api/v1/me"))[0] for one in (ana, eve)] == [401, 401]


@pytest.mark.trial(long=True)
async def test_a_standby_serves_no_unconfirmed_person_and_no_withdrawn_document(local, run, tmp_path):  # noqa: F811
    await run("charter", "propose", "--approvals", 0)
    home = tmp_path / "standby"
    await run("charter", "propose", "--add-standby", (await run("identity", "show", "--home", home)).split()[0])
    link, invite = await run("people", "link", "--json"), (await run("invite", "--json"))["invite"]

    def is_mirrored():
        with dcnr.connect(local.address) as net:
            return any(state.confirmed for state in net.status("people").standbys)

    with ExitStack() as stack:
        standby = Standby(stack, home, invite)
        await asyncio.to_thread(until, is_mirrored)
        ana, eve = await join(link, "Ana"), await join(link, "Eve", f"http://{standby.http}")
        await run("people", "confirm", "Ana")
        await send(standby.commands, m.UploadDocument(key=ana["key"], text=RULES.to_bytes()))
        at_standby = {"base_url": f"http://{standby.http}/v1"}
        assert (await call(eve | at_standby, "api/v1/review", after=0))[0] == 403
        await asyncio.to_thread(until, is_mirrored)

        local.orchestrators[0].kill()
        await asyncio.to_thread(until, lambda: waits_for(standby))
        assert (await call(eve | at_standby, "api/v1/documents"))[0] == 403
        assert (await join(link, "Late", f"http://{standby.http}"))["error"]["reason"] == "join_waits"
        (document,) = (await call(ana | at_standby, "api/v1/documents"))[1]["documents"]
        query = RULES.passages[0].text
        assert (await call(ana | at_standby, "api/v1/search", query=query))[1]["sources"]
        assert (await call(ana | at_standby, "api/v1/submissions/withdraw", submission=document["id"]))[1]["waiting"]
        assert (await call(ana | at_standby, "api/v1/search", query=query))[1]["sources"] == []
        assert (await call(ana | at_standby, f"api/v1/documents/text?id={document['id']}"))[0] == 404
