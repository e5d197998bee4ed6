"""Authenticates personal keys against the hashes that the orchestrators have, and applies each person's request limits."""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field

from dcnr.base.limits import Limits
from dcnr.base.privacy import Audience, Privacy
from dcnr.community.membership.rate_limit import TokenBuckets
from dcnr.community.people.directory import UNKNOWN_KEY, key_sha256
from dcnr.community.people.joining import not_confirmed
from dcnr.errors import DCNRError, NoCapacity, NotAdmitted, Unavailable
from dcnr.gateway.errors import described
from dcnr.gateway.ports import PeopleCalls
from dcnr.gateway.routes import Callers
from dcnr.gateway.siblings import siblings_in
from dcnr.protocol import messages as m

_FETCH_PAUSE_S = 0.1
"""Least time between two fetches, which requests with wrong keys can cause."""
_SIBLINGS_AGE_S = 10.0
"""Age from which the list of the community's gateways is fetched again. Requests without a key can cause that."""
_SIBLINGS_PATIENCE_S = 1.0
"""Time for which a page waits for that list. Without an orchestrator, it gets the last one."""
_MAX_PERSON_WEIGHT = 4.0
"""Share of the queue for the person with the most validated work, relative to that of a person without any."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Caller:
    """The person who has sent a request."""

    person: str
    key: str = field(repr=False)
    weight: float = 1.0
    """The person's share of the queue: 1 without validated work, and ``_MAX_PERSON_WEIGHT`` with the most."""
    unconfirmed: bool = False
    organizer: bool = False
    audience: Audience = Audience.TRUSTED
    """The machines that may read the person's questions, beside her own."""

    @property
    def privacy(self) -> Privacy:
        return Privacy(audience=self.audience, person=self.person)

    @property
    def kind(self) -> Callers:
        if self.unconfirmed:
            return Callers.UNCONFIRMED
        return Callers.ORGANIZER if self.organizer else Callers.MEMBER


class PersonalKeys:
    """A gateway's cache of the key hashes. Before each request with a personal key, an orchestrator says whether it is up to date."""

    def __init__(self, calls: PeopleCalls, limits: Limits) -> None:
        self._calls, self._limits = calls, limits
        self._people: dict[str, m.PersonInfo] = {}
        self._links: frozenset[str] = frozenset()
        self._most_flops = 0.0
        self.siblings: dict[str, str] = {}
        """The origins of the community's gateways by their URLs, if it has several."""
        self.voting = False
        """Whether a vote is open."""
        self._fetched_at = -math.inf
        """Loop time at which the newest successful fetch began."""
        self._listed_at, self._position = -math.inf, 0
        """Loop time at which the newest fetch of the whole list began, and the directory's position in that list."""
        self._fetching: asyncio.Task[None] | None = None
        self._problem = ""
        self._unknown = 0
        """Number of requests with unknown keys that wait for a fetch."""
        self._rates = TokenBuckets(limits.person_requests_per_minute / 60, limits.person_requests_per_minute)
        self._open: Counter[str] = Counter()

    async def authenticate(self, key: str) -> Caller | None:
        """Returns the person with this key, if there is one. Raises :class:`Unavailable` if no orchestrator has said so recently."""
        limits, digest, now = self._limits, key_sha256(key), asyncio.get_running_loop().time()
        known = digest in self._people
        if not known and self._unknown >= limits.http_visitor_requests:
            raise NoCapacity("too many keys are being checked: try again later")
        usable = known and self._fetched_at >= now - limits.people_stale_s + limits.people_refresh_s
        self._unknown += not known
        try:
            # The person may have been added, confirmed or removed a moment ago.
            await self._fetched(now, limits.people_refresh_s if usable else limits.people_stale_s, at_once=known)
        finally:
            self._unknown -= not known
        if self._fetched_at < now and not usable:
            raise Unavailable(f"personal keys cannot be checked now: {self._problem or 'no orchestrator answers'}")
        if (info := self._people.get(digest)) is None:
            return None
        share = info.flops / self._most_flops if self._most_flops else 0.0
        # The square root gives a small machine a noticeable advantage, too.
        weight = 1 + (_MAX_PERSON_WEIGHT - 1) * math.sqrt(share)
        return Caller(
            person=info.person,
            key=key,
            weight=weight,
            unconfirmed=info.unconfirmed,
            organizer=info.organizer,
            audience=info.questions.audience if info.questions else Audience.TRUSTED,
        )

    async def revoked(self, caller: Caller) -> DCNRError:
        """Returns the refusal once an orchestrator no longer knows the caller's key, or has taken her confirmation back. All open requests share its fetches."""
        pause_s, digest = self._limits.people_refresh_s, key_sha256(caller.key)
        while (info := self._people.get(digest)) and (caller.unconfirmed or not info.unconfirmed):
            await asyncio.sleep(pause_s / 2)
            await self._fetched(asyncio.get_running_loop().time() - pause_s / 2, pause_s)
        return not_confirmed() if info else NotAdmitted(UNKNOWN_KEY)

    async def knows_link(self, id: str) -> bool:
        """Whether a join link exists. Any number of wrong ones share one fetch. Raises :class:`Unavailable`."""
        if id not in self._links:
            now = asyncio.get_running_loop().time()
            await self._fetched(now, self._limits.people_stale_s)
            if self._fetched_at < now:
                raise Unavailable("join links cannot be checked now: no orchestrator answers", reason_code="join_waits")
        return id in self._links

    async def fresh_siblings(self) -> dict[str, str]:
        """Returns :attr:`siblings`, after a brief attempt to fetch an old list again."""
        await self._fetched(asyncio.get_running_loop().time() - _SIBLINGS_AGE_S, _SIBLINGS_PATIENCE_S)
        return self.siblings

    async def _fetched(self, since: float, patience_s: float, *, at_once: bool = False) -> None:
        """Waits for a fetch that has begun at or after ``since``, until one fails or the time is up. ``at_once``: it is for a known key."""
        with suppress(TimeoutError):
            async with asyncio.timeout(patience_s):
                while self._fetched_at < since:
                    if self._fetching is None or self._fetching.done():
                        self._fetching = asyncio.create_task(self._fetch(0 if at_once else _FETCH_PAUSE_S))
                    await asyncio.shield(self._fetching)
                    if self._problem:
                        return

    async def _fetch(self, interval_s: float) -> None:
        loop = asyncio.get_running_loop()
        await asyncio.sleep(_FETCH_PAUSE_S if self._problem else max(self._fetched_at + interval_s - loop.time(), 0))
        begun = loop.time()
        # Credit, votes and standbys change without the directory.
        position = self._position if begun < self._listed_at + self._limits.people_refresh_s else 0
        try:
            reply = await self._calls.expect(m.ListPersonalKeys(position=position), m.PersonList)
        except DCNRError as error:
            self._problem = described(error)[1]["error"]["message"]
            return
        self._fetched_at, self._problem = begun, ""
        if position and reply.position == position:
            return
        self._people = {one.key_sha256: one for one in reply.people}
        self._links = frozenset(reply.links)
        self.siblings = siblings_in(reply)
        self._most_flops = max((one.flops for one in reply.people), default=0.0)
        self._listed_at, self._position, self.voting = begun, reply.position, reply.voting

    @contextmanager
    def admitted(self, caller: Caller) -> Iterator[None]:
        """Counts a request as open during the block. Raises :class:`NoCapacity` beyond the person's limits."""
        limits, person = self._limits, caller.person
        if self._open[person] >= limits.person_requests_open:
            raise NoCapacity(
                f"a person can have {limits.person_requests_open} open requests: wait for one to end",
                reason_code="too_many_requests",
            )
        if not self._rates.take(person, asyncio.get_running_loop().time()):
            raise NoCapacity(
                f"a person can send {limits.person_requests_per_minute} requests a minute: try again later",
                reason_code="too_many_requests",
            )
        self._open[person] += 1
        try:
            yield
        finally:
            self._open[person] -= 1
