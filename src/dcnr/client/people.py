"""The client's methods for people, their approved examples, votes, and the provenance of releases."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import AsyncGenerator
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from dcnr.client.documents import DocumentRequests
from dcnr.client.ports import Progress
from dcnr.client.requests import unknown_weights
from dcnr.community.membership.invite import SECRET_CHARACTERS
from dcnr.community.people.directory import KEY_BYTES, KEY_PREFIX, key_sha256
from dcnr.community.people.erasure import Plan
from dcnr.community.people.joining import DAY_S, DAYS, SECRET_BYTES, USES
from dcnr.community.people.votes import QUOTA
from dcnr.errors import DCNRError, NoCapacity, Refused, UnknownName, UsageError
from dcnr.ids import PeerId
from dcnr.protocol import messages as m
from dcnr.protocol.session.checkpoint import checkpoint_named
from dcnr.protocol.session.release import CURRENT, check_release_name

_OWNERS_PATIENCE_S = 3.0
"""Time for which a list of PNodes waits for the names of their owners, which a standby does not tell."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PersonalKey:
    """A person's new key, which is not stored anywhere."""

    name: str
    key: str
    url: str
    """The address of the network's gateway; '' = none has announced itself."""
    standby_urls: tuple[str, ...] = ()
    """The addresses of the standbys' gateways, at which the key works too."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NewJoinLink:
    """A new join link, ``URL/#join=SECRET``. Its secret is not stored anywhere."""

    id: str
    secret: str
    url: str
    """The address of the network's gateway; '' = none has announced itself."""


class PeopleRequests(DocumentRequests):
    """The client's methods that manage people and votes."""

    async def add_person(self, name: str, *, renew: bool = False) -> PersonalKey:
        """Add a person, and return the new key. ``renew``: replace the key of an existing person. Raises :class:`UsageError`."""
        key = KEY_PREFIX + secrets.token_hex(KEY_BYTES)
        request = m.ChangePerson(action="renew" if renew else "add", name=name, key_sha256=key_sha256(key))
        reply = await self.expect(request, m.PersonList)
        return PersonalKey(name=reply.people[0].name, key=key, url=reply.url, standby_urls=reply.standby_urls)

    async def people(self) -> tuple[m.PersonInfo, ...]:
        """All people, in the order in which they were added."""
        return (await self.expect(m.ListPeople(), m.PersonList)).people

    async def server_urls(self) -> tuple[str, ...]:
        """In a community with several servers, the addresses of their gateways, whether they run or not."""
        return (await self.expect(m.ListPersonalKeys(), m.PersonList)).server_urls

    async def announce_server(self, orchestrator: str, url: str) -> None:
        """Set the address of the gateway beside an orchestrator of the charter, given by its peer id, before that gateway runs."""
        await self.expect(m.AnnounceGateway(url=url, public=True, server=orchestrator), m.PersonList)

    async def remove_person(self, name: str, *, withdraw: bool = False) -> str:
        """Remove a person, whose key stops working, and return the name. ``withdraw``: also delete the person's submissions."""
        request = m.ChangePerson(action="purge" if withdraw else "remove", name=name)
        return (await self.expect(request, m.PersonList)).people[0].name

    async def erasable_people(self) -> list[dict[str, Any]]:
        """The present and the removed people, each with the ``stage`` of the erasure: '', ``requested`` or ``begun``."""
        return list((await self.document(m.ListErasable()))["people"])

    async def plan_erasure(self, name: str) -> Plan:
        """What erasing a present or removed person would delete, what must end first, and what would remain."""
        return Plan.from_json(await self.document(m.GetErasurePlan(name=name)))

    async def erase_person(self, plan: Plan) -> Plan:
        """Carry out a plan of :meth:`plan_erasure`, and return what was deleted and what remains. Raises :class:`~dcnr.errors.Refused`
        if something must end first, or if the plan has changed."""
        request = m.ErasePerson(person=plan.person, confirmed=(*plan.documents, *plan.datasets), seen=plan.seen)
        if "by" in (reply := await self.document(request)):
            raise Refused(
                "the plan has changed, so nothing was erased: repeat the erasure to see the new one",
                reason_code="erasure_changed",
            )
        return Plan.from_json(reply)

    async def confirm_person(self, name: str) -> str:
        """Make a person who has joined by a link a member, and return the name. Raises :class:`UnknownName`."""
        return (await self.expect(m.ChangePerson(action="confirm", name=name), m.PersonList)).people[0].name

    async def set_organizer(self, name: str, organizer: bool = True) -> str:
        """Let a confirmed person administer the community with a personal key, or end that, and return the name. It is for producers."""
        return (await self.expect(m.SetOrganizer(name=name, organizer=organizer), m.PersonList)).people[0].name

    async def create_join_link(self, uses: int = USES, days: float = DAYS) -> NewJoinLink:
        """Make a link by which ``uses`` people can add themselves. They read nothing until they are confirmed."""
        secret = secrets.token_hex(SECRET_BYTES)
        request = m.CreateJoinLink(secret_sha256=key_sha256(secret), uses=uses, valid_s=days * DAY_S)
        reply = await self.expect(request, m.JoinLinkList)
        return NewJoinLink(id=reply.links[0].link, secret=secret, url=reply.url)

    async def join_links(self) -> m.JoinLinkList:
        """All join links, the oldest first."""
        return await self.expect(m.ListJoinLinks(), m.JoinLinkList)

    async def revoke_join_link(self, id: str, *, people: bool = False, unconfirmed: bool = False) -> m.JoinLinkInfo:
        """End a join link. ``people``: also remove everybody who has used it, and delete their submissions that are not approved.
        ``unconfirmed``: do that with the unconfirmed ones."""
        request = m.RevokeJoinLink(link=id, people=people, unconfirmed=unconfirmed)
        return (await self.expect(request, m.JoinLinkList)).links[0]

    async def tie_invite(self, name: str, invite: str) -> None:
        """Propose the machines that join with an invite, given by its id, to a person, and credit her with their work."""
        await self.expect(m.ChangePerson(action="tie", name=name, invite=invite), m.PersonList)

    async def lend_machine(self, key: str, join_key: str = "") -> m.InviteCreated:
        """Make an invite whose one machine becomes that of the person with this personal key. ``join_key``: that of an existing one."""
        request = m.LendMachine(key=key, join_key=join_key or secrets.token_hex(SECRET_CHARACTERS // 2))
        return await self.expect(request, m.InviteCreated)

    async def decide_machine(self, key: str, machine: str, *, own: bool = True) -> None:
        """Accept a proposed machine as the person with this personal key. ``own=False`` declines it, or gives it up."""
        await self.expect(m.DecideMachine(key=key, machine=PeerId(machine), own=own), m.MachineList)

    async def propose_machine(self, machine: str, name: str) -> None:
        """Ask a person whether a machine, given by its id, is hers."""
        await self.expect(m.ProposeMachine(machine=PeerId(machine), name=name), m.MachineList)

    async def machines(self) -> tuple[m.MachineInfo, ...]:
        """The community's machines, with their owners."""
        return (await self.expect(m.ListMachines(), m.MachineList)).machines

    async def machine_owners(self) -> dict[str, str]:
        """The names of the machines' owners, by machine id. Only administrators get them, and only from the store."""
        with suppress(DCNRError, TimeoutError):
            async with asyncio.timeout(_OWNERS_PATIENCE_S):
                return {info.machine: info.owner for info in await self.machines() if info.owner}
        return {}

    async def approved_examples(self) -> AsyncGenerator[m.ApprovedList]:
        """Yield the approved submissions in pages, the oldest first. There is at least one page."""
        page = await self.expect(m.ListApproved(), m.ApprovedList)
        yield page
        while page.examples:
            request = m.ListApproved(after=page.examples[-1].number, position=page.position)
            yield (page := await self.expect(request, m.ApprovedList))

    async def check_vote(self, *, ballots: int = QUOTA) -> None:
        """Raise what :meth:`open_vote` would now raise for any candidate, before one is trained."""
        await self.release(CURRENT)
        await self.document(m.OpenVote(candidate="", quota=ballots))

    async def open_vote(
        self,
        candidate: str,
        *,
        name: str = "",
        ballots: int = QUOTA,
        on_progress: Progress | None = None,
        training: int = 0,
    ) -> dict[str, Any]:
        """Open a blind vote between a candidate and ``current``, with ``ballots`` per person. Returns the tally.

        ``candidate``: a release, or ``SESSION[@STEP]``, of which an unpromoted release ``name`` is made (by default ``SESSION-step-N``).
        ``training``: the number of the training request for which this is done. Nothing is opened if that has ended. Since nobody
        could react to a refusal, the PNodes' memory is then not checked, and an existing release may have any name.
        Raises :class:`~dcnr.errors.Refused` if another vote is open, or if these weights have had one, and
        :class:`~dcnr.errors.NoCapacity` if the connected PNodes have too little memory for its ballots.
        """
        for side in () if training else (candidate, CURRENT):
            fit = await self.memory_fit(model=side)
            if obstacle := fit.refusal or fit.unaudited:
                raise NoCapacity(f"no ballot could be answered: {obstacle}")
        if (release := await self.named_release(candidate)) is None:
            try:
                session, step = await self._checkpoint(candidate)
            except UnknownName:
                raise unknown_weights(candidate) from None
            source = {"session": session, "step": step}.items()
            release = next((one for one in await self.releases() if source <= one.release.origin.items()), None)
            if release is None:
                check_release_name(name := name or f"{checkpoint_named(candidate)[0][:40]}-step-{step}")
                request = m.FreezeCandidate(session=session, step=step, release=name, quota=ballots)
                release = await self._await_release(request, "copying", on_progress)
        if name not in ("", release.release.name) and not training:
            raise UsageError(
                f"name must be left out: this is release {release.release.name!r} already", argument="name"
            )
        tally = await self.document(m.OpenVote(candidate=release.id, quota=ballots, training=training))
        self._warn_if_unchecked(release)
        return tally

    async def close_vote(self) -> dict[str, Any]:
        """End the open vote, which the candidate then has not won. Returns the tally of the newest vote."""
        return await self.document(m.CloseVote())

    async def tally(self, vote: int = 0) -> dict[str, Any]:
        """The tally of a vote (0 = the newest) with all its ballots, as ``dcnr vote show --json`` prints it."""
        return await self.document(m.GetTally(vote=vote, ballots=True))

    async def provenance(self, release: str) -> dict[str, Any]:
        """What a release was made of, who has contributed to it, and its audits, validation losses and vote; empty on a guest's machine."""
        return await self._provenance((await self.release(release)).id)
