"""The endpoints with which a member lends her computers, and with which organizers propose a guest's machine to a person."""

from __future__ import annotations

from dataclasses import asdict
from typing import Any

from starlette.requests import Request

from dcnr.community.membership.invite import SECRET_CHARACTERS, Invite
from dcnr.compute.completions.fields import Fields
from dcnr.gateway.contributions import JSON, key_of, people_of, route
from dcnr.gateway.installers import Installers
from dcnr.gateway.joining import address_in, derived_secret
from dcnr.gateway.links import invite_addresses
from dcnr.gateway.organizers import as_organizer, organizer_route
from dcnr.gateway.routes import MEMBERS, Route
from dcnr.ids import PeerId
from dcnr.protocol import messages as m


async def _own(request: Request, fields: Fields) -> dict[str, Any]:
    return asdict(await people_of(request).calls.expect(m.ListOwnMachines(key=key_of(request)), m.MachineList))


async def _decide(request: Request, fields: Fields) -> dict[str, Any]:
    if fields.get("own") is None:
        raise fields.wrong("own", "true or false")
    machine, seen = PeerId(fields.text("machine")), fields.text("seen")
    message = m.DecideMachine(key=key_of(request), machine=machine, own=fields.flag("own"), seen=seen)
    return asdict(await people_of(request).calls.expect(message, m.MachineList))


async def _guests(request: Request, fields: Fields) -> dict[str, Any]:
    machines = (await as_organizer(request, m.ListMachines()))["machines"]
    return {"machines": [machine for machine in machines if not (machine["trusted"] or machine["owner"])]}


async def _propose(request: Request, fields: Fields) -> dict[str, Any]:
    machine, name, seen = PeerId(fields.text("machine")), fields.text("name"), fields.text("seen")
    return await as_organizer(request, m.ProposeMachine(machine=machine, name=name, seen=seen))


def routes(installers: Installers) -> tuple[Route, ...]:
    async def lend(request: Request, fields: Fields) -> dict[str, Any]:
        """Returns the ``commands`` with which one computer joins as the caller's. A retry with the same ``nonce`` gets the same ones."""
        calls, url = people_of(request).calls, address_in(fields)
        join_key = derived_secret(key_of(request), fields, SECRET_CHARACTERS // 2)
        created = await calls.expect(m.LendMachine(key=key_of(request), join_key=join_key), m.InviteCreated)
        if created.by:
            return {"outcome": created.outcome, "by": created.by}
        status = await calls.expect(m.GetStatus(), m.Status)
        servers = (await calls.expect(m.ListPersonalKeys(), m.PersonList)).server_urls
        addresses = invite_addresses(created.addresses, status, servers)
        invite = Invite(community=created.community, addresses=addresses, join_key=join_key)
        commands = installers.commands(url, invite)
        return {"outcome": created.outcome, "commands": commands, "single_copy": created.single_copy}

    return (
        route("me/machines", _own, MEMBERS),
        route("me/machines/lend", lend, MEMBERS, post=JSON),
        route("me/machines/decide", _decide, MEMBERS, post=JSON),
        organizer_route("guests", _guests),
        organizer_route("guests/propose", _propose, post=JSON),
        *installers.routes(),
    )
