"""Answers the requests of :mod:`dcnr.protocol.messages.machines`, and gives a machine that joins with a member's own invite to her."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from dcnr.community.membership.community import Community
from dcnr.community.membership.identity import is_peer_id
from dcnr.community.membership.invite import invite_id
from dcnr.community.membership.names import invented, readable
from dcnr.community.people import machines
from dcnr.community.people.directory import Directory, Person
from dcnr.community.people.log import Entry
from dcnr.community.people.organizers import Actor, check_change
from dcnr.community.trust.readers import GUEST
from dcnr.errors import UnknownName
from dcnr.ids import PeerId
from dcnr.orchestrator.community.admissions import Admissions, StoreCopy, is_invite_id
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.people.stored_log import StoredLog
from dcnr.protocol import messages as m
from dcnr.protocol.machine import StoreHint

_LENDING_VALID_S = 7 * 86400
"""Time for which a member's command admits her machine: enough to get to it, and to install DCNR there."""
_NAMES = "machine-names/"


@dataclass(eq=False, repr=False)
class Machines:
    """The owners of a community's machines."""

    effects: Effects
    community: Community
    admissions: Admissions
    directory: StoredLog[Directory]

    # --- for the standing of machines -----------------------------------------------------------------------

    async def read(self) -> None:
        await self.directory.try_fresh()

    @property
    def position(self) -> int:
        return self.directory.state.position

    def owner_of(self, peer: PeerId) -> str:
        return machines.owner_of(self.directory.state, peer)

    def owned(self) -> set[tuple[str, str]]:
        return {(peer, owner) for peer in self.directory.state.machines if (owner := self.owner_of(PeerId(peer)))}

    # --- names ----------------------------------------------------------------------------------------------

    def remember_name(self, peer: PeerId) -> None:
        """Stores the name that was chosen for a trusted machine or a member's, so that people can be told which one is off."""
        node = self.effects.nodes[peer]
        if (node.operator or node.person) and (name := readable(node.capabilities.name)):
            self.effects.out.append(StoreHint(key=_NAMES + peer, data=name.encode()))

    async def _name(self, peer: PeerId) -> str:
        if (node := self.effects.nodes.get(peer)) is not None:
            return readable(node.capabilities.name) or invented(peer)
        stored = await self.effects.read(_NAMES + peer) or b""
        return readable(stored.decode(errors="replace")) or invented(peer)

    # --- rights that end with others ------------------------------------------------------------------------

    async def exclude_lapsed(self) -> None:
        """Excludes the machines that a removed person has admitted, unless they have become trusted or another person's, and the
        copies of the store that have lapsed. It looks only at the present state, whichever version has made the decisions."""
        directory = self.directory.state
        for invite, lending in list(directory.lendings.items()):
            if not lending.machine or lending.person not in directory.removed or invite in self.community.revoked:
                continue
            if self.community.reader(PeerId(lending.machine), invite) == GUEST:
                await self.admissions.append({"peer": "*", "invite": invite, "undo": False})
        if not (self.community.blocked or self.community.revoked or machines.former_members_have_machines(directory)):
            return  # No copy can have lapsed, and finding them lists the store's invites.
        for copy in await self.admissions.copies():
            # An excluded copy deletes itself, and the winner of a race may have admitted its machine again.
            while copy.peer not in self.community.blocked and await self._has_lapsed(copy):
                await self.admissions.try_append({"peer": copy.peer, "invite": "", "undo": False})

    async def _has_lapsed(self, copy: StoreCopy) -> bool:
        """Whether the machine of a copy is excluded, or has been left as a guest's by a former member."""
        _, admitted_by = await self.admissions.member(copy.machine)
        invites = admitted_by, copy.invite
        if any(self.community.has_excluded(copy.machine, invite) for invite in invites):
            return True
        is_guests = self.community.reader(copy.machine, admitted_by) == GUEST
        return is_guests and machines.is_of_former_member(self.directory.state, copy.machine, invites)

    async def block(self, message: m.BlockPeer) -> m.PeerBlocked:
        """Blocks a machine, or admits it again together with its copy."""
        reply = await self.admissions.block(message)
        for copy in await self.admissions.copies() if message.undo else ():
            if copy.machine == reply.peer and copy.peer in self.community.blocked and not await self._has_lapsed(copy):
                await self.admissions.append({"peer": copy.peer, "invite": "", "undo": True})
        return reply

    # --- requests -------------------------------------------------------------------------------------------

    async def join(self, message: m.Join) -> m.Joined:
        """Admits a machine. With a lending, it becomes that person's first, also if it has joined before as a guest's."""
        invite = invite_id(message.join_key)
        if invite in (await self.directory.fresh()).lendings:
            is_admitted = (await self.admissions.member(message.peer))[0] == message.key.hex()
            is_trusted = (self.community.reader(message.peer, invite) or GUEST).trusted
            # An ended lending refuses only those who need it: a machine shows its invite at every start, and an operator's outlasts it.
            if not (is_admitted or is_trusted) or machines.is_open(self.directory.state, invite):
                machines.arrive(self.directory.state, message.peer, invite)
                await self.admissions.take_slot(message)
                await self.directory.commit(lambda directory: machines.arrive(directory, message.peer, invite))
        joined = await self.admissions.join(message)
        if joined.copy_secret:
            await self.exclude_lapsed()
        return joined

    async def lend(self, message: m.LendMachine, person: Person) -> m.Message:
        created = await self.admissions.create_single(message.join_key, _LENDING_VALID_S)
        outcome = await self.directory.act(lambda directory: machines.lend(directory, person, created.invite))
        return replace(created, **outcome)

    async def decide(self, message: m.DecideMachine, person: Person) -> m.MachineList:
        machine, own, invite = message.machine, message.own, await self._invite_of(message.machine)
        outcome = await self._act(message, lambda state: machines.decide(state, person, machine, invite, own=own))
        return replace(await self.list_own(person), **outcome)

    async def propose(self, message: m.ProposeMachine, actor: Actor) -> m.MachineList:
        await self._invite_of(message.machine)
        check_change(await self.directory.fresh(), actor)
        outcome = await self._act(message, lambda state: machines.propose(state, message.machine, message.name))
        return replace(await self.list_all(), **outcome)

    async def _act(
        self, message: m.DecideMachine | m.ProposeMachine, decide: Callable[[Directory], Entry | None]
    ) -> dict[str, Any]:
        return await self.directory.act(
            lambda directory: machines.as_seen(directory, message.machine, message.seen, partial(decide, directory))
        )

    async def _invite_of(self, machine: PeerId) -> str:
        """Returns the invite with which a machine has joined. Raises :class:`UnknownName` if it has not, or is excluded."""
        key, invite = await self.admissions.member(machine) if is_peer_id(machine) else ("", "")
        if not key or machine in self.community.blocked:
            raise UnknownName(f"no machine of the community has the id {machine[:40]!r}: `dcnr nodes` shows the ids")
        return invite

    async def list_own(self, person: Person) -> m.MachineList:
        peers = [PeerId(peer) for peer, one in self.directory.state.machines.items() if one.person == person.id]
        for invite in person.invites:
            peers += await self.admissions.joined_by(invite)
        infos = await self._described(peers)
        return m.MachineList(machines=tuple(one for one in infos if person.name in (one.owner, one.proposed_to)))

    async def list_all(self) -> m.MachineList:
        directory = await self.directory.fresh()
        infos = await self._described([*self.effects.nodes, *map(PeerId, directory.machines), *await self._certified()])
        copies = {copy.machine: copy.peer for copy in await self.admissions.copies()}
        return m.MachineList(machines=tuple(replace(info, copy=copies.get(info.machine, "")) for info in infos))

    async def _certified(self) -> list[PeerId]:
        """Returns the machines that are trusted, by their own id or by their invite, also those that are off."""
        rights, peers = self.admissions.rights, list[PeerId]()
        for standing in () if rights is None else rights.machines:
            if standing.reader.trusted:
                subject = standing.subject
                peers += await self.admissions.joined_by(subject) if is_invite_id(subject) else [PeerId(subject)]
        return peers

    async def _described(self, peers: Iterable[PeerId]) -> tuple[m.MachineInfo, ...]:
        """Describes those of the machines that are admitted."""
        directory, infos = self.directory.state, []

        def name_of(id: str) -> str:
            return directory.people[id].name if id else ""

        for peer in dict.fromkeys(peers):
            key, invite = await self.admissions.member(peer)
            if not key or peer in self.community.blocked:
                continue
            node = self.effects.nodes.get(peer)
            info = m.MachineInfo(
                machine=peer,
                name=await self._name(peer),
                connected=node is not None and node.usable,
                trusted=(self.community.reader(peer, invite) or GUEST).trusted,
                owner=name_of(machines.owner_of(directory, peer)),
                proposed_to=name_of(machines.proposed_to(directory, peer, invite)),
                seen=machines.revision(directory, peer),
            )
            infos.append(info)
        return tuple(infos)
