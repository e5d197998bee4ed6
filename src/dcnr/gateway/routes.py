"""The route of all web servers, which declares who may call it. :class:`~dcnr.gateway.middleware.RequestGuard` enforces that."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterable
from enum import Flag, auto

from starlette import routing  # noqa: TID251
from starlette.requests import Request
from starlette.responses import Response
from starlette.types import Scope

from dcnr.community.people.joining import not_confirmed
from dcnr.community.people.organizers import not_an_organizer
from dcnr.errors import NotAdmitted, Refused
from dcnr.gateway.errors import path_advice


class Callers(Flag):
    """Kinds of callers. A request has exactly one, and a route admits a set of them."""

    VISITOR = auto()
    """Somebody without a key, at a server that needs one."""
    OTHER_ACCOUNT = auto()
    """A program of another account of this machine, at a server on loopback that has no keys."""
    UNCONFIRMED = auto()
    """A person who has joined by a link, and whom nobody has confirmed yet."""
    MEMBER = auto()
    """A confirmed person who is no organizer."""
    ORGANIZER = auto()
    OWNER = auto()
    """The holder of one of the server's API keys, or without any, the account that has started it."""


ANYONE = ~Callers(0)
MODERATORS = Callers.ORGANIZER | Callers.OWNER
MEMBERS = Callers.MEMBER | MODERATORS
"""The callers who may read the community's data."""
PEOPLE = Callers.UNCONFIRMED | MEMBERS
"""The callers of the routes that only have a person's own data."""
MODEL_USERS = MEMBERS | Callers.OTHER_ACCOUNT
"""The callers of the OpenAI-compatible API. :func:`~dcnr.gateway.generation.gateway_of` decides which models each one reaches."""
SCRAPERS = Callers.OWNER | Callers.OTHER_ACCOUNT
"""The callers of ``/metrics``."""


class Route(routing.Route):
    """An endpoint with the ``callers`` that it admits."""

    def __init__(
        self,
        path: str,
        endpoint: Callable[[Request], Awaitable[Response]],
        callers: Callers,
        methods: Collection[str] = ("GET",),
    ) -> None:
        super().__init__(path, endpoint, methods=methods)
        self.callers = callers


def admitted_callers(routes: Iterable[Route], scope: Scope) -> Callers:
    """Returns who may send a request. A path that no route declares is the owner's."""
    with_other_method = None
    for route in routes:
        match, _ = route.matches(scope)
        if match is routing.Match.FULL:
            return route.callers
        if match is routing.Match.PARTIAL:
            with_other_method = with_other_method or route
    return with_other_method.callers if with_other_method else Callers.OWNER


def not_the_owners_account() -> NotAdmitted:
    return NotAdmitted(
        "another account of this machine has started this server, and only that account needs no key. To let others in, such as a "
        "proxy or a container, start a gateway with --api-key-file FILE"
    )


def check_caller(caller: Callers, admitted: Callers, path: str) -> None:
    """Raises :class:`Refused` or :class:`NotAdmitted`, with what the caller lacks, unless a route admits the caller."""
    if caller in admitted:
        return
    if caller is Callers.OTHER_ACCOUNT:
        raise not_the_owners_account()
    if Callers.MEMBER in admitted:
        raise not_confirmed()
    if Callers.ORGANIZER in admitted:
        raise not_an_organizer()
    raise Refused(f"a personal key does not reach {path[:100]!r}. {path_advice(path)}")
