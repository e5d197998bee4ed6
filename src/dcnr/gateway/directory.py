"""The endpoints with which organizers manage people and join links, and with which members see who has changed what."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from starlette.requests import Request

from dcnr.completions.fields import Fields
from dcnr.errors import UnknownName
from dcnr.gateway.contributions import JSON, NUMBER_MOST, key_of, people_of, route
from dcnr.gateway.joining import address_in, derived_secret, qr_code
from dcnr.gateway.links import join_links, personal_links
from dcnr.gateway.organizers import as_organizer, organizer_route
from dcnr.gateway.routes import MEMBERS
from dcnr.people.directory import KEY_BYTES, KEY_PREFIX, PEOPLE_MOST, key_sha256, no_key
from dcnr.people.joining import DAY_S, DAYS, DAYS_MOST, SECRET_BYTES, USES
from dcnr.protocol import messages as m

_SHOWN = "person", "name", "added_unix_s", "link", "unconfirmed", "organizer"
"""The fields of a person that the page gets."""


async def _people(request: Request, fields: Fields) -> dict[str, Any]:
    listed, links = await as_organizer(request, m.ListPeople()), await as_organizer(request, m.ListJoinLinks())
    people = [
        {name: person[name] for name in _SHOWN} | {"locked_out": person["key_sha256"] == no_key(person["person"])}
        for person in listed["people"]
    ]
    return {"people": people, "voting": listed["voting"], "links": links["links"], "unix_s": links["unix_s"]}


async def _change(request: Request, fields: Fields, action: str, digest: str = "") -> dict[str, Any]:
    message = m.ChangePerson(action=action, name=fields.text("name"), person=fields.text("person"), key_sha256=digest)
    return await as_organizer(request, message)


async def _confirm(request: Request, fields: Fields) -> dict[str, Any]:
    """Confirms one person, or all ``people`` who have not been removed meanwhile."""
    if fields.get("people") is None:
        return _done(await _change(request, fields, "confirm"))
    reply: dict[str, Any] = {}
    for person in fields.objects("people"):
        with suppress(UnknownName):
            reply = await _change(request, person, "confirm")
    return _done(reply)


async def _remove(request: Request, fields: Fields) -> dict[str, Any]:
    return _done(await _change(request, fields, "remove"))


async def _renew(request: Request, fields: Fields) -> dict[str, Any]:
    """Replaces a person's key, and returns the new links. ``url`` is their address if no gateway has announced one."""
    url, key = address_in(fields), KEY_PREFIX + derived_secret(key_of(request), fields, KEY_BYTES)
    reply = await _change(request, fields, "renew", key_sha256(key))
    links = personal_links(key, reply["url"] or url, (*reply["server_urls"], *reply["standby_urls"]))
    return _done(reply) | {"links": links, "qr_code": await qr_code(links[0])}


async def _create_link(request: Request, fields: Fields) -> dict[str, Any]:
    url, secret = address_in(fields), derived_secret(key_of(request), fields, SECRET_BYTES)
    uses, days = fields.integer("uses", USES, 1, PEOPLE_MOST), fields.integer("days", int(DAYS), 1, int(DAYS_MOST))
    servers = (await as_organizer(request, m.ListPeople()))["server_urls"]
    message = m.CreateJoinLink(secret_sha256=key_sha256(secret), uses=uses, valid_s=days * DAY_S)
    reply = await as_organizer(request, message)
    links = join_links(secret, reply["url"] or url, servers)
    return _done(reply) | {"links": links, "qr_code": await qr_code(links[0])}


async def _revoke_link(request: Request, fields: Fields) -> dict[str, Any]:
    people, unconfirmed = fields.flag("people"), fields.flag("unconfirmed")
    message = m.RevokeJoinLink(link=fields.text("link"), people=people, unconfirmed=unconfirmed)
    return _done(await as_organizer(request, message))


def _done(reply: dict[str, Any]) -> dict[str, Any]:
    """Returns what a page needs of any reply to a change: whether only one machine has that."""
    return {"single_copy": reply.get("single_copy", False)}


async def _changes(request: Request, fields: Fields) -> dict[str, Any]:
    message = m.ListPeopleChanges(key=key_of(request), before=fields.integer("before", 0, 0, NUMBER_MOST))
    return await people_of(request).calls.document(message)


ROUTES = (
    route("people/changes", _changes, MEMBERS),
    organizer_route("people", _people),
    organizer_route("people/confirm", _confirm, post=JSON),
    organizer_route("people/renew", _renew, post=JSON),
    organizer_route("people/remove", _remove, post=JSON),
    organizer_route("links", _create_link, post=JSON),
    organizer_route("links/revoke", _revoke_link, post=JSON),
)
