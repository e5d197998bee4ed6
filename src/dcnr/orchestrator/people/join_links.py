"""Answers requests about join links: creates, lists and revokes them, and admits people by them."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from functools import partial
from typing import Any

from dcnr.errors import UsageError
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.people.changes import PeopleChanges
from dcnr.orchestrator.people.gateways import link_url
from dcnr.orchestrator.people.older import FindOlder, refuse_beside_older
from dcnr.orchestrator.people.stored_log import StoredLog
from dcnr.orchestrator.people.submissions import StoredSubmissions
from dcnr.people import joining
from dcnr.people.directory import KEY_PREFIX, Directory, JoinLink
from dcnr.people.organizers import Actor, may_change
from dcnr.people.submission import APPROVED
from dcnr.protocol import messages as m


@dataclass(eq=False, repr=False)
class JoinLinks:
    """The handlers of requests about join links."""

    effects: Effects
    directory: StoredLog[Directory]
    submissions: StoredSubmissions
    changes: PeopleChanges
    older: FindOlder
    """Returns the addresses of the store's orchestrators that know no join links."""

    async def create(self, message: m.CreateJoinLink, actor: Actor) -> m.JoinLinkList:
        await refuse_beside_older(self.older, "no link can be made")
        digest, unix_s = message.secret_sha256, self.effects.unix_s()
        directory = await self.changes.commit(
            actor, lambda directory: joining.create(directory, digest, message.uses, message.valid_s, unix_s)
        )
        return self._listed([directory.links[joining.link_id(digest)]])

    async def list(self) -> m.JoinLinkList:
        return self._listed((await self.directory.fresh()).links.values())

    async def revoke(self, message: m.RevokeJoinLink, actor: Actor) -> m.JoinLinkList:
        """Ends the link first, so that nobody joins while its people are removed. A repetition completes an interrupted request."""
        id = joining.find(await self.directory.fresh(), message.link).id
        removes = message.people or message.unconfirmed
        directory = await self.changes.commit(actor, lambda directory: joining.revoke(directory, id, people=removes))
        people = [
            person.id
            for person in directory.joined_by(id)
            if removes and (person.unconfirmed or (message.people and may_change(actor, person)))
        ]
        for person in people:
            if person in directory.people:
                await self.changes.commit(actor, partial(Directory.remove, id=person))
        state = await self.submissions.fresh()
        for person in people:
            if ids := [one.id for one in state.by_author.get(person, {}).values() if one.status != APPROVED]:
                await self.submissions.withdraw(person, ids)
        return self._listed([directory.links[id]])

    async def join(self, message: m.JoinByLink) -> dict[str, Any]:
        secret, key, unix_s = message.secret, message.key, self.effects.unix_s()
        if not key.startswith(KEY_PREFIX):
            raise UsageError(f"expected a personal key, which begins with {KEY_PREFIX}")
        directory = await self.directory.fresh()
        if directory.by_key(key) is None:
            link = joining.admitting(directory, secret, unix_s)
            if message.check_only:
                return {"name": ""}
            await self.directory.commit(lambda directory: joining.join(directory, secret, message.name, key, unix_s))
            self.effects.emit("person_joined", None, {"link": link.id})
        return {"name": directory.authenticate(key, community=True).name}

    def _listed(self, links: Iterable[JoinLink]) -> m.JoinLinkList:
        directory = self.directory.state
        infos = tuple(
            m.JoinLinkInfo(
                link=one.id,
                uses=one.uses,
                joined=len(directory.joined_by(one.id)),
                until_unix_s=one.until_unix_s,
                revoked=one.revoked,
            )
            for one in links
        )
        return m.JoinLinkList(links=infos, url=link_url(self.effects, directory), unix_s=self.effects.unix_s())
