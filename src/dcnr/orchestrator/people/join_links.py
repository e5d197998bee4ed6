"""Answers requests about join links: creates, lists and revokes them, and admits people by them."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from dcnr.community.people import joining, standing
from dcnr.community.people.actions import outcome_of
from dcnr.community.people.directory import KEY_PREFIX, Directory, JoinLink, Person
from dcnr.community.people.organizers import Actor, may_change
from dcnr.errors import UsageError
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.people.changes import PeopleChanges
from dcnr.orchestrator.people.gateways import link_url
from dcnr.orchestrator.people.stored_log import StoredLog
from dcnr.orchestrator.people.submissions import StoredSubmissions
from dcnr.protocol import messages as m


@dataclass(eq=False, repr=False)
class JoinLinks:
    """The handlers of requests about join links."""

    effects: Effects
    directory: StoredLog[Directory]
    submissions: StoredSubmissions
    changes: PeopleChanges

    async def create(self, message: m.CreateJoinLink, actor: Actor) -> m.JoinLinkList:
        digest, unix_s = message.secret_sha256, self.effects.unix_s()
        outcome = await self.changes.act(
            actor, lambda directory: joining.create(directory, digest, message.uses, message.valid_s, unix_s)
        )
        return replace(self._listed([self.directory.state.links[joining.link_id(digest)]]), **outcome)

    async def list(self) -> m.JoinLinkList:
        return self._listed((await self.directory.fresh()).links.values())

    async def revoke(self, message: m.RevokeJoinLink, actor: Actor) -> m.JoinLinkList:
        """Ends the link first, so that nobody joins while its people are removed. A repetition completes an interrupted request."""
        directory = await self.directory.fresh()
        link = joining.find(directory, message.link)

        def is_leaving(person: Person) -> bool:
            if person.unconfirmed:
                return message.people or message.unconfirmed
            return message.people and may_change(actor, person)

        outcome = await self.changes.act(actor, lambda state: standing.revoke(state, link.id, message.seen, is_leaving))
        people = [] if "by" in outcome else [person.id for person in directory.joined_by(link.id) if is_leaving(person)]
        for person in people:
            if person in directory.people:
                outcome = await self.changes.act(actor, partial(Directory.remove, id=person))
        state = await self.submissions.fresh()
        for person in people:
            own = state.by_author.get(person, {}).values()
            if ids := [submission.id for submission in own if not standing.outlives_membership(submission)]:
                await self.submissions.withdraw(person, ids)
        return replace(self._listed([directory.links[link.id]]), **outcome)

    async def join(self, message: m.JoinByLink) -> dict[str, Any]:
        secret, key, unix_s = message.secret, message.key, self.effects.unix_s()
        if not key.startswith(KEY_PREFIX):
            raise UsageError(f"expected a personal key, which begins with {KEY_PREFIX}")
        directory = await self.directory.fresh()
        outcome = outcome_of(None)
        if directory.by_key(key) is None:
            link = joining.admitting(directory, secret, unix_s)
            if message.check_only:
                return {"name": ""}
            outcome = await self.directory.act(lambda state: joining.join(state, secret, message.name, key, unix_s))
            self.effects.emit("person_joined", None, {"link": link.id})
        return {"name": directory.authenticate(key, community=True).name} | outcome

    def _listed(self, links: Iterable[JoinLink]) -> m.JoinLinkList:
        directory = self.directory.state
        infos = tuple(
            m.JoinLinkInfo(
                link=one.id,
                uses=one.uses,
                joined=len(directory.joined_by(one.id)),
                until_unix_s=one.until_unix_s,
                revoked=one.revoked,
                seen=standing.link_revision(directory, one.id),
            )
            for one in links
        )
        return m.JoinLinkList(links=infos, url=link_url(self.effects, directory), unix_s=self.effects.unix_s())
