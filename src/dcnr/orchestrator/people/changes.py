"""Answers the requests that change a person in the directory."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

from dcnr.community.people import joining, moderation, organizers, standing
from dcnr.community.people.actions import Decision
from dcnr.community.people.directory import Directory, Person
from dcnr.community.people.log import Entry
from dcnr.community.people.organizers import Actor
from dcnr.community.people.votes import Votes
from dcnr.errors import Refused, UnknownName, UsageError
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.people.stored_log import StoredLog
from dcnr.orchestrator.people.submissions import StoredSubmissions
from dcnr.protocol import messages as m

_ORGANIZERS_ACTIONS = "confirm", "unconfirm", "renew", "remove"


@dataclass(eq=False, repr=False)
class PeopleChanges:
    """The handlers of the requests that add, confirm, renew and remove people, and that appoint organizers."""

    effects: Effects
    directory: StoredLog[Directory]
    submissions: StoredSubmissions
    votes: StoredLog[Votes]

    async def act(self, actor: Actor, decide: Callable[[Directory], Decision]) -> dict[str, Any]:
        """Appends a decision to the directory's log in the actor's name, if the actor may make it. Returns its outcome."""
        unix_s = self.effects.unix_s()
        return await self.directory.act(
            lambda directory: organizers.attributed(directory, decide(directory), actor, unix_s)
        )

    async def change(self, message: m.ChangePerson, actor: Actor) -> tuple[Person, dict[str, Any]]:
        """Returns the person, and the outcome."""
        name, digest = message.name, message.key_sha256
        if actor.organizer and message.action not in _ORGANIZERS_ACTIONS:
            raise Refused(f"an organizer may only {', '.join(_ORGANIZERS_ACTIONS)}")
        match message.action:
            case "add":
                outcome = await self.act(actor, lambda directory: directory.add(name, digest, self.effects.unix_s()))
            case "renew":
                barred_vote = await self._barred_vote(actor)
                outcome = await self._act_on(message, actor, lambda state: state.renew(name, digest, barred_vote))
                # The new link goes to the person whom the actor means, whoever has typed the name.
                if not message.seen:
                    await self._act_on(message, actor, lambda directory: joining.confirm(directory, name))
            case "confirm":
                outcome = await self._act_on(message, actor, lambda directory: joining.confirm(directory, name))
            case "unconfirm":
                outcome = await self._act_on(message, actor, lambda directory: standing.unconfirm(directory.find(name)))
            case "tie":
                outcome = await self.directory.act(lambda directory: directory.tie(name, message.invite))
            case "remove" | "purge":
                return await self._remove(message, actor)
            case action:
                raise UsageError(
                    f"unknown action {action!r}: expected add, renew, tie, confirm, unconfirm, remove or purge"
                )
        directory = self.directory.state
        return directory.present_or_removed(message.person) or directory.find(name), outcome

    async def _act_on(
        self, message: m.ChangePerson, actor: Actor, decide: Callable[[Directory], Entry | None]
    ) -> dict[str, Any]:
        """Acts on the present person whom a request means, as the actor saw her."""

        def checked(directory: Directory) -> Entry | None:
            if message.person and directory.find(message.name).id != message.person:
                raise UnknownName(f"{message.name!r} was removed, and is now the name of somebody else")
            return decide(directory)

        return await self.act(
            actor, lambda state: standing.as_seen(state, message.person, message.seen, partial(checked, state))
        )

    async def _barred_vote(self, actor: Actor) -> int:
        """Returns the vote in which a key that this actor renews cannot vote, because the actor sees the key; 0 = none."""
        running = (await self.votes.fresh()).running if actor.organizer else None
        return 0 if running is None else running.number

    async def _remove(self, message: m.ChangePerson, actor: Actor) -> tuple[Person, dict[str, Any]]:
        directory = await self.directory.fresh()
        if known := directory.people.get(message.person) or directory.removed.get(message.person):
            people = [known]
        elif message.person:
            raise UnknownName("there is no such person")
        else:
            people = directory.find_removable(message.name)
        outcome = await self.act(actor, lambda directory: standing.remove(directory, people[0].id, message.seen))
        for person in people if people[0].id in directory.removed else ():
            if message.action == "purge":
                await self.submissions.withdraw(person.id, None)
            else:
                await self._dequeue(person, actor)
        return people[0], outcome

    async def _dequeue(self, person: Person, actor: Actor) -> None:
        """Takes a removed person's waiting submissions out of the queues. A repeated removal completes this."""
        who = moderation.attribution(actor, self.effects.unix_s())
        for submission in standing.left_waiting(await self.submissions.fresh(), person.id):
            await self.submissions.log.commit(partial(standing.dequeue, id=submission.id, who=who))

    async def set_organizer(self, message: m.SetOrganizer, actor: Actor) -> Person:
        await self.act(
            actor, lambda directory: organizers.appoint(directory, message.name, organizer=message.organizer)
        )
        return self.directory.state.find(message.name)
