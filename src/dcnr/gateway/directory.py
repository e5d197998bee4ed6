"""The endpoints with which organizers manage people and join links, and with which members see who has changed what."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import Any

from starlette.requests import Request

from dcnr.community.people.actions import outcome_of
from dcnr.community.people.directory import KEY_BYTES, KEY_PREFIX, PEOPLE_MOST, key_sha256, no_key
from dcnr.community.people.joining import DAY_S, DAYS, DAYS_MOST, SECRET_BYTES, USES
from dcnr.compute.completions.fields import Fields
from dcnr.errors import UnknownName
from dcnr.gateway.contributions import JSON, NUMBER_MOST, key_of, people_of, route
from dcnr.gateway.joining import address_in, derived_secret, qr_code
from dcnr.gateway.links import join_links, personal_links
from dcnr.gateway.organizers import as_organizer, organizer_route
from dcnr.gateway.routes import MEMBERS
from dcnr.protocol import messages as m

_SHOWN = "person", "name", "added_unix_s", "link", "unconfirmed", "organizer", "seen"
"""The fields of a person that the page gets."""
_OUTCOMES = "done", "already", "overtaken"


async def _people(request: Request, fields: Fields) -> dict[str, Any]:
    # The links come first, so that their ``seen`` covers nobody whom the page does not get.
    links, listed = await as_organizer(request, m.ListJoinLinks()), await as_organizer(request, m.ListPeople())
    people = [
        {name: person[name] for name in _SHOWN} | {"locked_out": person["key_sha256"] == no_key(person["person"])}
        for person in listed["people"]
    ]
    return {"people": people, "voting": listed["voting"], "links": links["links"], "unix_s": links["unix_s"]}


async def _change(request: Request, fields: Fields, action: str, digest: str = "") -> dict[str, Any]:
    name, person, seen = fields.text("name"), fields.text("person"), _seen(fields)
    message = m.ChangePerson(action=action, name=name, person=person, key_sha256=digest, seen=seen)
    return await as_organizer(request, message)


def _seen(fields: Fields) -> int:
    return fields.integer("seen", 0, 0, NUMBER_MOST)


async def _change_all(request: Request, fields: Fields, action: str) -> dict[str, Any]:
    """Changes one person, or all ``people``. The reply's ``people`` have each one's outcome and new ``seen``, and its own outcome is the
    best of those."""
    if fields.get("people") is None:
        replies = [await _change(request, fields, action)]
    else:
        replies = []
        for person in fields.objects("people"):
            with suppress(UnknownName):  # She was removed meanwhile.
                replies.append(await _change(request, person, action))
    people = [{name: reply["people"][0][name] for name in _SHOWN} | _done(reply) for reply in replies]
    best = min(replies, key=lambda reply: _OUTCOMES.index(reply["outcome"]), default=outcome_of(None))
    return _done(best) | {"people": people}


async def _remove(request: Request, fields: Fields) -> dict[str, Any]:
    return _done(await _change(request, fields, "remove"))


async def _renew(request: Request, fields: Fields) -> dict[str, Any]:
    """Replaces a person's key, and returns the new links. ``url`` is their address if no gateway has announced one."""
    url, key = address_in(fields), KEY_PREFIX + derived_secret(key_of(request), fields, KEY_BYTES)
    reply = await _change(request, fields, "renew", key_sha256(key))
    if reply["by"]:
        return _done(reply)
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
    message = m.RevokeJoinLink(link=fields.text("link"), people=people, unconfirmed=unconfirmed, seen=_seen(fields))
    return _done(await as_organizer(request, message))


def _done(reply: dict[str, Any]) -> dict[str, Any]:
    """Returns what a page needs of any reply to a change: its outcome, and whether only one machine has it."""
    return {"outcome": reply["outcome"], "by": reply.get("by", ""), "single_copy": reply.get("single_copy", False)}


async def _changes(request: Request, fields: Fields) -> dict[str, Any]:
    message = m.ListPeopleChanges(key=key_of(request), before=fields.integer("before", 0, 0, NUMBER_MOST))
    return await people_of(request).calls.document(message)


ROUTES = (
    route("people/changes", _changes, MEMBERS),
    organizer_route("people", _people),
    organizer_route("people/confirm", partial(_change_all, action="confirm"), post=JSON),
    organizer_route("people/unconfirm", partial(_change_all, action="unconfirm"), post=JSON),
    organizer_route("people/renew", _renew, post=JSON),
    organizer_route("people/remove", _remove, post=JSON),
    organizer_route("links", _create_link, post=JSON),
    organizer_route("links/revoke", _revoke_link, post=JSON),
)
