"""``/v1/checks/{id}``: tells the asker whether a response of untrusted PNodes has passed its audit."""

from __future__ import annotations

from collections.abc import Collection

from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from dcnr.completions.outputs import Check
from dcnr.errors import UnknownName
from dcnr.gateway.generation import Gateway, gateway_of
from dcnr.gateway.routes import MEMBERS, Route
from dcnr.protocol.inference import CHECKED, PENDING, UNCHECKED, WRONG

RESPONSES_KEPT = 10_000
"""Number of responses whose checks a gateway remembers, without their texts: about 6 MB."""
_SEVERITY = {CHECKED: 0, UNCHECKED: 1, PENDING: 2, WRONG: 3}


def remember_checks(gateway: Gateway, id: str, checks: frozenset[Check]) -> None:
    gateway.checks[gateway.person, id] = checks
    if len(gateway.checks) > RESPONSES_KEPT:
        del gateway.checks[next(iter(gateway.checks))]


def check_entry(id: str, checks: Collection[Check]) -> dict[str, str]:
    """The JSON for the state of a response, which is that of its worst part."""
    worst = max(checks, key=lambda check: _SEVERITY.get(check.result, _SEVERITY[UNCHECKED]))
    return {"id": id, "result": worst.result, "reason": worst.reason}


async def _retrieve(request: Request) -> Response:
    gateway, id = gateway_of(request), request.path_params["id"]
    if (checks := gateway.checks.get((gateway.person, id))) is None:
        raise UnknownName(
            "this gateway knows no check of such a response of yours, as after a restart", reason_code="check_not_found"
        )
    return JSONResponse(check_entry(id, checks), headers={"Cache-Control": "no-store"})


ROUTES = (Route("/v1/checks/{id}", _retrieve, MEMBERS),)
