"""Decides who gets which object of the data service, and what a caller learns about sessions."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from dcnr.community.membership.callers import BECOME_A_MEMBERS, STARTING
from dcnr.community.membership.community import Community
from dcnr.community.trust.evidence import described, description_key, privacy_of
from dcnr.community.trust.read_requests import CheckRead, ReadAllowed
from dcnr.community.trust.readers import (
    COMMUNITY_DATA,
    PUBLIC_DATA,
    TRUSTED,
    TRUSTED_DATA,
    Privacy,
    Reader,
    documents_privacy,
    may_read,
)
from dcnr.community.trust.responses import WrongResponse
from dcnr.community.trust.standing import WITHDRAWN_TEXT
from dcnr.errors import NotFound, Refused, StoreUnavailable
from dcnr.ids import PeerId, SessionId, Sha256, is_sha256, is_temporary
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.owner import Owner
from dcnr.orchestrator.ownership.sessions import Sessions
from dcnr.orchestrator.people.audiences import Audiences
from dcnr.orchestrator.releases import StoredReleases
from dcnr.protocol.session.record import Record
from dcnr.protocol.session.release import weights_key


def check_reader(reader: Reader | None, privacy: Privacy, what: str) -> None:
    """Raises :class:`Refused` unless a caller may read ``what``, which has this privacy. ``reader`` is ``None`` without a community."""
    if reader is None or may_read(reader, privacy):
        return
    if privacy == COMMUNITY_DATA:
        raise Refused(
            f"only trusted machines and those of members may read {what}, and this is a guest's. {BECOME_A_MEMBERS}",
            reason_code="guest_machine",
        )
    raise Refused(f"only trusted machines may read {what}, and no operator trusts this one")


async def session_privacy(owner: Owner) -> Privacy:
    """Returns the privacy of a session. That of an active one is kept current, so that it needs no store."""
    return owner.privacy if owner.active and owner.access.is_known else (await owner.access.refresh()).privacy


async def reads_session(reader: Reader | None, owner: Owner) -> bool:
    """Whether a caller may have what is derived from a session's examples."""
    return reader is None or may_read(reader, TRUSTED_DATA) or may_read(reader, await session_privacy(owner))


async def check_session(reader: Reader | None, owner: Owner) -> None:
    """Raises :class:`Refused` unless :func:`reads_session`."""
    if not await reads_session(reader, owner):
        check_reader(reader, owner.privacy, f"session {owner.id[:12]}")


def takes_part(owner: Owner, peer: PeerId) -> bool:
    """Whether a PNode computes in a session, and so gets its examples."""
    return peer in owner.participants() or owner.strategy.computes(peer)


@dataclass(frozen=True, slots=True, kw_only=True)
class ObjectAccess:
    """Answers :class:`CheckRead` in a community. An object is as private as the most public thing that it is part of."""

    effects: Effects
    community: Community
    sessions: Sessions
    releases: StoredReleases
    audiences: Audiences

    async def check(self, asked: CheckRead) -> ReadAllowed:
        """Raises :class:`Refused` unless the caller may have the object, and :class:`StoreUnavailable` while that is not known."""
        privacy = await self._privacy(asked)
        reader = self._reader(asked)  # It may have changed while the store was read.
        if not may_read(reader, privacy) and self.sessions.reading:
            raise StoreUnavailable(STARTING)
        check_reader(reader, privacy, asked.key)
        return ReadAllowed(is_public=privacy == PUBLIC_DATA)

    def _reader(self, asked: CheckRead) -> Reader:
        reader = TRUSTED if asked.has_role else self.community.reader(asked.peer, asked.invite)
        if reader is None:
            raise StoreUnavailable(STARTING)  # PNodes repeat a transfer after this kind of error.
        return reader

    async def _privacy(self, asked: CheckRead) -> Privacy:
        *folders, name = asked.key.split("/")
        sha256 = Sha256(name.partition(".")[0])
        match folders:
            case ["rows"]:
                return await self._of_rows(name, asked)
            case ["datasets", "shards"] if name.endswith(".json"):
                return await self._of_tokenizer(sha256, asked.datasets)
            case ["datasets", "shards"]:
                return await self._of_shard(asked)
            case ["datasets", dataset]:
                return await self._of_manifest(dataset, asked)
            case ["releases", "weights"]:
                return await self._of_weights(sha256) or TRUSTED_DATA
            case ["sessions", session, _] if is_sha256(sha256):
                return await self._of_state(SessionId(session), sha256, asked)
            case ["community", "evidence", id] if is_sha256(id):
                return await self._of_evidence(id, asked)
            case _:
                raise Refused(f"{asked.key!r} is not an object of the data service")

    # --- datasets -------------------------------------------------------------------------------------------

    async def _of_examples(self, dataset: str) -> Privacy:
        """Raises :class:`Refused` if the dataset holds a withdrawn text."""
        standing = await self.audiences.of_dataset(dataset)
        if standing.withdrawn:
            raise Refused(f"dataset {dataset[:12]} {WITHDRAWN_TEXT}")
        return standing.privacy

    async def _of_rows(self, dataset: str, asked: CheckRead) -> Privacy:
        """A token ties the examples to a session. For a running one, the store is not read for each microbatch."""
        for owner in self.sessions.owners.values():
            is_current = owner.record.dataset == dataset and owner.active and owner.access.is_known
            if is_current and may_read(self._reader(asked), owner.privacy):
                if owner.access.standing.withdrawn or self.audiences.is_withdrawn(dataset):
                    break
                return owner.privacy
        return await self._of_examples(dataset)

    async def _of_manifest(self, dataset: str, asked: CheckRead) -> Privacy:
        """A manifest has no examples, and producers need it to name and delete a dataset with a withdrawn text."""
        return TRUSTED_DATA if asked.has_role else await self._of_examples(dataset)

    async def _of_shard(self, asked: CheckRead) -> Privacy:
        """A shard needs no token, so PNodes only get those of public datasets, and the bitmap by which they read a remote table."""
        standings = {dataset: await self.audiences.of_dataset(dataset) for dataset in asked.datasets}
        served = {dataset: standing.privacy for dataset, standing in standings.items() if not standing.withdrawn}
        if standings and not served:
            raise Refused(f"dataset {asked.datasets[0][:12]} {WITHDRAWN_TEXT}")
        if PUBLIC_DATA in served.values():
            return PUBLIC_DATA
        if asked.has_role:
            return TRUSTED_DATA
        for dataset, privacy in served.items():
            manifest = await self.effects.dataset(dataset)
            if manifest and manifest.origin and manifest.origin.held_out and manifest.origin.held_out in asked.key:
                return privacy
        raise Refused("a PNode only gets the examples of its own sessions, and whole datasets are for producers")

    async def _of_tokenizer(self, sha256: Sha256, datasets: Sequence[str]) -> Privacy:
        """A tokenizer may be trained on a dataset's text."""
        await self.releases.fresh()
        found = [self.releases.privacy(id) for id, one in self.releases.readable.items() if one.reads == sha256]
        if PUBLIC_DATA not in found:
            found += [(await self.audiences.of_dataset(dataset)).privacy for dataset in datasets]
        return next((one for one in (PUBLIC_DATA, COMMUNITY_DATA) if one in found), self._private)

    # --- weights --------------------------------------------------------------------------------------------

    @property
    def _private(self) -> Privacy:
        """The privacy of what may be derived from any data of the community, but from no question."""
        return documents_privacy(self.community.charter)

    async def _of_weights(self, sha256: Sha256) -> Privacy | None:
        if self.releases.object_privacy(sha256) != PUBLIC_DATA:
            await self.releases.fresh()
        return self.releases.object_privacy(sha256)

    async def _of_state(self, session: SessionId, sha256: Sha256, asked: CheckRead) -> Privacy:
        """The store finds the weights of every release under the key of any session, so the hash decides before the session does."""
        if not may_read(self._reader(asked), self._private):
            is_unknown = await self._of_weights(sha256) is None
            if is_unknown and await self.effects.listed(weights_key(sha256)):  # Its release is deleted or unfinished.
                return self._private
        if (privacy := self.releases.object_privacy(sha256)) is not None:
            return privacy
        if is_temporary(session):  # Auditors upload evidence there, of sessions that they were admitted to.
            return PUBLIC_DATA
        owner = self.sessions.owners.get(session)
        return self._private if owner is None else await session_privacy(owner)

    # --- evidence -------------------------------------------------------------------------------------------

    async def _of_evidence(self, id: str, asked: CheckRead) -> Privacy:
        """The evidence of a step has its examples, so a PNode only gets that of public sessions and of its own."""
        if (sealed := await self.effects.read(description_key(id))) is None:
            raise NotFound(f"no evidence {id[:12]} is stored")
        evidence = described(sealed)
        if isinstance(evidence, WrongResponse):
            return privacy_of(sealed)
        record = Record.from_bytes(evidence.record)
        await self._of_examples(record.dataset)
        privacy = (await self.audiences.of_session(record)).privacy
        if asked.has_role or privacy == PUBLIC_DATA:
            return privacy
        has_computed = any(receipt.peer == asked.peer for receipt in (evidence.claim, *evidence.others))
        owner = self.sessions.owners.get(record.id)
        if has_computed or (owner is not None and takes_part(owner, asked.peer)):
            return privacy
        raise Refused("this evidence has examples of a session, so only producers, governors and its PNodes get it")
