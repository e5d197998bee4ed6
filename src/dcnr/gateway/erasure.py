"""The endpoints with which members download their data and ask for its erasure, and with which organizers erase a person."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any

from starlette.requests import Request

from dcnr.community.people.erasure import PARTS, lagging_copies
from dcnr.compute.completions.fields import Fields
from dcnr.errors import Unavailable
from dcnr.gateway.contributions import JSON, NUMBER_MOST, key_of, people_of, route
from dcnr.gateway.organizers import as_organizer, organizer_route
from dcnr.gateway.routes import PEOPLE
from dcnr.protocol import messages as m


async def _own_data(request: Request, fields: Fields) -> dict[str, Any]:
    message = m.GetOwnData(key=key_of(request), after=fields.integer("after", 0, 0, NUMBER_MOST))
    return await people_of(request).calls.document(message)


async def _request_erasure(request: Request, fields: Fields) -> dict[str, Any]:
    message = m.RequestErasure(key=key_of(request), requested=fields.flag("requested"))
    return await people_of(request).calls.document(message)


async def _erasable(request: Request, fields: Fields) -> dict[str, Any]:
    return await as_organizer(request, m.ListErasable())


async def _plan(request: Request, fields: Fields) -> dict[str, Any]:
    return await as_organizer(request, m.GetErasurePlan(person=fields.text("person")))


async def _erase(request: Request, fields: Fields) -> dict[str, Any]:
    """Erases a person, waits briefly for this gateway's search index and for the copies of the store, and names those that lag."""
    confirmed = fields.get("confirmed")
    if not isinstance(confirmed, list) or not all(isinstance(id, str) for id in confirmed):
        raise fields.wrong("confirmed", "a list of ids")
    message = m.ErasePerson(person=fields.text("person"), confirmed=tuple(confirmed), seen=fields.text("seen"))
    if "by" in (reply := await as_organizer(request, message)):
        return reply
    people, statuses = people_of(request), None
    await people.library.refresh()
    with suppress(Unavailable):  # The erasure has succeeded.
        asked = (people.calls.expect(m.GetStatus(mirrored=part), m.Status) for part in PARTS)
        statuses = await asyncio.gather(*asked)
    return reply | {"remains": reply["remains"] | lagging_copies(statuses)}


ROUTES = (
    route("me/data", _own_data, PEOPLE),
    route("me/erasure", _request_erasure, PEOPLE, post=JSON),
    organizer_route("erasure", _erasable),
    organizer_route("erasure/plan", _plan, post=JSON),
    organizer_route("erasure", _erase, post=JSON),
)
