"""The endpoints with which organizers see the community's health, and free space in its store."""

from __future__ import annotations

from dataclasses import asdict
from typing import Any

from starlette.requests import Request

from dcnr.community.membership import health
from dcnr.community.membership.names import name_of
from dcnr.compute.completions.fields import Fields
from dcnr.gateway.contributions import JSON, people_of
from dcnr.gateway.organizers import as_organizer, organizer_route
from dcnr.protocol import messages as m


async def _health(request: Request, fields: Fields) -> dict[str, Any]:
    await as_organizer(request, m.CheckOrganizer())
    calls = people_of(request).calls
    status = await calls.expect(m.GetStatus(of_store=True), m.Status)
    nodes = (await calls.expect(m.ListNodes(), m.NodeList)).nodes
    servers = (
        len((await as_organizer(request, m.ListPeople()))["server_urls"]) if health.is_alone_on_bucket(status) else 1
    )
    listed = (await as_organizer(request, m.ListMachines()))["machines"] if status.community else ()
    admitted = [m.MachineInfo(**machine) for machine in listed]
    absent = health.absent(nodes, admitted)
    findings = [health.with_remedy(finding, absent) for finding in health.findings(status, nodes, servers)]
    paused = {info.descriptor.peer for info in nodes if info.paused}
    older = set(health.older(status, nodes))
    trusted_until = [info.trusted_until_unix_s for info in health.present(nodes) if not info.untrusted]
    return {
        "unix_s": status.unix_s,
        "findings": list(map(asdict, findings)),
        "serving": list(map(name_of, health.serving(nodes))),
        "copies": list(map(asdict, health.copies(status))),
        "in_bucket": status.store.startswith("s3:"),
        "machines": [asdict(machine) | {"is_older": machine in older} for machine in health.machines(status, nodes)],
        "absent": [{"name": info.name, "is_paused": info.machine in paused} for info in absent],
        "owners": {info.name: info.owner for info in admitted if info.owner},
        "domains": [{"name": domain.name, "unix_s": domain.expires_unix_s} for domain in health.domains(status)],
        "trusted_until_unix_s": min(filter(None, trusted_until), default=0),
    }


async def _plan(request: Request, fields: Fields) -> dict[str, Any]:
    return await as_organizer(request, m.PlanCleanup(unreleased=bool(fields.integer("unreleased", 0, 0, 1))))


async def _clean_up(request: Request, fields: Fields) -> dict[str, Any]:
    return await as_organizer(request, m.CleanUp(items=tuple(item.text("id") for item in fields.objects("items"))))


ROUTES = (
    organizer_route("health", _health),
    organizer_route("cleanup", _plan),
    organizer_route("cleanup/delete", _clean_up, post=JSON),
)
