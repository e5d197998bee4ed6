"""Who belongs to the community: invites, admissions, exclusions, and the charter, in the store that all orchestrators share.

::

    charter/<n>                              the charters, as they were signed
    community/invites/<id>.json              an invite: until when it is valid, for how many machines, and the secret of a copy
    community/invites/<id>/<n>               the machine that joined as number n
    community/members/<peer>                 its key, and the invite by which it has joined
    community/members/<peer>.<n>             the same when it joined for the nth time, because the invite before was revoked with
                                             all its members
    community/excluded/<n>                   decisions to exclude a peer or an invite's members, or to admit a peer again

All objects are created once and never changed, so two orchestrators cannot admit more machines than an invite allows. Numbers
have 20 digits and begin with 1.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

from dcnr.community.membership.community import Community, admit
from dcnr.community.membership.identity import is_hexadecimal, is_peer_id, may_have
from dcnr.community.membership.invite import INVITE_ID_CHARACTERS, SECRET_CHARACTERS, invite_id
from dcnr.community.membership.rate_limit import TokenBuckets
from dcnr.community.trust.store_keys import VERSION_FENCE, decision_key
from dcnr.errors import DCNRError, NotAdmitted, ProtocolError, Refused, StoreUnavailable, UnknownName, UsageError
from dcnr.ids import PeerId, sha256_of
from dcnr.model.graph import json_bytes
from dcnr.orchestrator.community.charter_log import OpenCharterLog, StoredCharters
from dcnr.orchestrator.community.ledger import StoredLedger
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.pace import Poll
from dcnr.orchestrator.shared_log import SharedLog
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Close, StoreFailed, StoreList

_INVITES = "community/invites/"
_NEWS_PER_S = 0.1
"""Rate limit per member for ``CommunityNews``, by which it offers charters that the store lacks, on a new link and after news."""
_NEWS_BURST = 10.0
USES_MOST = 1000
"""Maximum number of machines per invite. Each takes one object in the store, and these are searched in order."""


def member_key(peer: PeerId, number: int = 1) -> str:
    """Store key of the object with a member's public key and the invite of its nth admission."""
    return f"community/members/{peer}" + (f".{number}" if number > 1 else "")


def _parse_member(data: bytes | None) -> tuple[str, str]:
    """Parses a member's object into its public key and invite."""
    key, _, invite = (data or b"").decode(errors="replace").partition(" ")
    return key, invite


def invite_key(invite: str) -> str:
    return f"{_INVITES}{invite}.json"


def slot_key(invite: str, number: int) -> str:
    return f"{_INVITES}{invite}/{number:020d}"


@dataclass(frozen=True, slots=True, kw_only=True)
class _StoredInvite:
    until_unix_s: int = 0
    uses: int = 0
    join_key_sha256: str = ""
    """Hash of the invite's join key; '' = there is no such invite."""
    copy_secret: str = ""
    standby: PeerId = PeerId("")

    def has_key(self, join_key: str) -> bool:
        return self.join_key_sha256 == sha256_of(join_key.encode())


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreCopy:
    """A copy of the store beside a PNode. It calls with a key of its own, whose id is ``peer``."""

    peer: PeerId
    invite: str
    """Id of the invite that has granted the copy."""
    machine: PeerId


def _parse_invite(data: bytes | None) -> _StoredInvite:
    try:
        value = json.loads(data or b"{}")
        return _StoredInvite(
            until_unix_s=int(value["until_unix_s"]),
            uses=int(value["uses"]),
            join_key_sha256=str(value["join_key_sha256"]),
            copy_secret=str(value.get("copy_secret", "")),
            standby=PeerId(str(value.get("standby", ""))),
        )
    except (ValueError, TypeError, KeyError, OverflowError, RecursionError):
        return _StoredInvite()


def is_invite_id(text: str) -> bool:
    return is_hexadecimal(text, INVITE_ID_CHARACTERS)


class Admissions:
    """Handles invites, joins, exclusions and new charters. ``addresses`` returns those of the living orchestrators, for invites.
    ``changed`` is called when another charter comes into force."""

    def __init__(
        self,
        effects: Effects,
        community: Community,
        addresses: Callable[[], tuple[str, ...]],
        changed: Callable[[], None] = lambda: None,
        ledger: StoredLedger | None = None,
        open_charter_log: OpenCharterLog = StoredCharters,
    ) -> None:
        self._effects = effects
        self._community = community
        self._addresses = addresses
        self._changed = changed
        self._ledger = ledger
        self._poll = Poll(effects.pace)
        self._decisions = SharedLog(effects, decision_key, self._decide, community.decisions)
        self._charters = open_charter_log(effects, community, self._adopt)
        self._logged = set(community.charters.envelopes)
        """The signed charter versions that the store has. This process also learns of others from the servers to which it connects."""
        self._applied = community.charters.newest.id, community.charters.frozen
        """The charter version and the fork of which PNodes and sessions have been told."""
        self._heard = TokenBuckets(_NEWS_PER_S, _NEWS_BURST)
        self._slots: dict[str, list[str]] = {}
        """The machines that are known here to have joined by each invite, in slot order."""
        self.rights: m.ReadRights | None = None
        """Who may read at PNodes, as they are told."""
        self._granted: dict[str, PeerId] = {}
        """The id of the copy that each invite grants, as far as those were read; '' = it grants none."""

    def begin(self) -> None:
        """Reads new exclusions, charters and ledger entries from the store, now and every few seconds."""
        self._effects.flows.start(self._read())

    async def _read(self) -> None:
        ledger = self._ledger
        if self._poll.is_due() or (ledger is not None and ledger.has_unwritten):
            await self.refresh()
            if ledger is not None:
                ledger.synchronize()  # After the charters, because they say whose entries count.
        self._effects.after(self._effects.limits.community_interval_s, self.begin)

    async def refresh(self) -> None:
        """Reads new exclusions and charters from the store, and stores the charters that other peers have shown."""
        await self._decisions.read()
        await self._charters.read()
        await self._store(tuple)

    # --- news -----------------------------------------------------------------------------------------------

    def tell(self, peers: Iterable[PeerId]) -> None:
        """Sends the community's charters, exclusions and read rights to those of ``peers`` that are linked."""
        community = self._community
        news = m.CommunityNews(
            charters=community.charters.envelopes,
            blocked=tuple(sorted(community.blocked)),
            revoked=tuple(sorted(community.revoked)),
            rights=self.rights,
        )
        for peer in peers:
            node = self._effects.nodes[peer]
            if node.linked:
                with_trust = replace(
                    news,
                    operator=node.operator,
                    person=node.person,
                    operator_known=node.operator_known,
                    trusted_until_unix_s=node.trusted_until_unix_s,
                )
                self._effects.send(peer, with_trust)

    def _adopt(self, envelope: bytes) -> None:
        """Applies the next version of the charter log, and tells PNodes and sessions if it changes anything."""
        if envelope == VERSION_FENCE:
            return
        charters = self._community.charters
        self._logged.add(envelope)
        try:
            charters.offer((envelope,))
        except DCNRError as error:
            self._effects.emit("charter_refused", None, {"reason": str(error)})
            return
        before, self._applied = self._applied, (charters.newest.id, charters.frozen)
        if before == self._applied:
            return
        self._community.changes += 1
        if charters.frozen:
            self._effects.emit("charter_fork", None, {"reason": charters.frozen})
        self.tell(self._effects.nodes)
        if charters.newest.id == before[0]:
            return
        self._effects.emit("charter_adopted", None, {"version": charters.current.version})
        self._changed()
        self._charters.check_named()

    async def fresh_charter(self) -> None:
        """Reads the charters that other orchestrators have stored since the last regular read."""
        await self._charters.read()

    async def publish(
        self, message: m.PublishCharter | m.PublishVoteCharter | m.PublishAuditCharter
    ) -> m.CharterPublished:
        """Stores new charters. Every orchestrator, this one included, applies them when it reads them from the store."""
        charters = self._community.charters
        await self._store(lambda: charters.following(message.charters))
        return m.CharterPublished(version=charters.current.version)

    def heard(self, peer: PeerId, news: m.CommunityNews) -> None:
        """Stores charters that a member knows and the store lacks, as after a restore from a backup, or if others use another store."""
        # It takes milliseconds to check the signatures of many versions, and everybody else would wait.
        if self._heard.take(peer, self._effects.now):
            self._effects.flows.start(self._store_unknown(news))

    async def _store_unknown(self, news: m.CommunityNews) -> None:
        with suppress(DCNRError):  # Members may send anything. What is wrong changes nothing.
            await self._store(lambda: self._community.charters.unknown(news.charters))

    async def _store(self, missing: Callable[[], tuple[bytes, ...]]) -> None:
        """Adds the charter versions that ``missing`` returns to the log until there is none. Other orchestrators may do the same.
        Those that only this process knows come first."""
        charters = self._community.charters
        while envelopes := [one for one in charters.envelopes if one not in self._logged] or missing():
            await self._charters.add(envelopes[0])

    # --- exclusions -----------------------------------------------------------------------------------------

    def _decide(self, data: bytes) -> None:
        """Applies the next exclusion, readmission or revoked invite from the store, and disconnects newly excluded PNodes."""
        before = self._community.blocked
        value = self._community.decide(data)
        for peer in sorted(self._community.blocked - before):
            if peer in self._effects.nodes:
                self._effects.out.append(Close(peer=peer, reason="it was excluded from the community"))
        if value:
            self._effects.emit("community_changed", None, value)
            self.tell(self._effects.nodes)

    async def append(self, value: dict[str, Any]) -> None:
        """Appends a decision to the exclusion log, retrying after lost races."""
        while not await self.try_append(value):
            pass

    async def try_append(self, value: dict[str, Any]) -> bool:
        """Appends a decision to the exclusion log; ``False`` = another one won the race, and was applied instead."""
        return await self._decisions.append(json_bytes(value))

    async def block(self, message: m.BlockPeer) -> m.PeerBlocked:
        known = {peer for peer in (*self._effects.nodes, *self._community.blocked) if peer.startswith(message.peer)}
        # A complete id is enough for one that is not connected: it may come back.
        peers = [message.peer] if is_peer_id(message.peer) else sorted(known)
        if len(peers) != 1:
            matches = ", ".join(p[:12] for p in peers) or "none"
            raise UnknownName(
                f"expected the id of a PNode, or the beginning of one that `dcnr nodes` shows, found {message.peer!r}: {matches}"
            )
        peer = PeerId(peers[0])
        if message.undo:
            key, invite = await self.member(peer)
            if invite and not key:
                raise Refused(
                    f"PNode {peer[:12]} was excluded with all that had joined by invite {invite}: invite it again with `dcnr invite`"
                )
        await self.append({"peer": peer, "invite": "", "undo": message.undo})
        return m.PeerBlocked(peer=peer, undo=message.undo)

    # --- invites --------------------------------------------------------------------------------------------

    async def create(self, message: m.CreateInvite) -> m.InviteCreated:
        if not 1 <= message.uses <= USES_MOST:
            raise UsageError(f"an invite is for 1 to {USES_MOST} machines, found {message.uses}")
        return await self._store_invite(self._effects.draw_key(), message.valid_s, {"uses": message.uses})

    async def create_for_copy(self, message: m.CreateCopyInvite) -> m.InviteCreated:
        drawn = message.join_key, message.secret
        if not all(is_hexadecimal(text, SECRET_CHARACTERS) for text in drawn) or not is_peer_id(message.standby):
            raise ProtocolError(
                f"the invite for a copy has two secrets of {SECRET_CHARACTERS} hexadecimal characters, and the id of a standby"
            )
        terms = {"uses": 1, "copy_secret": message.secret, "standby": message.standby}
        return await self._store_invite(message.join_key, message.valid_s, terms)

    async def create_single(self, join_key: str, valid_s: float) -> m.InviteCreated:
        """Stores an invite for one machine with the caller's join key, unless it exists. Raises :class:`Refused` if that is for more."""
        if not is_hexadecimal(join_key, SECRET_CHARACTERS):
            raise ProtocolError(f"a join key has {SECRET_CHARACTERS} hexadecimal characters")
        created = await self._store_invite(join_key, valid_s, {"uses": 1})
        stored = _parse_invite(await self._effects.read(invite_key(created.invite)))
        if stored.uses != 1 or not stored.has_key(join_key):
            raise Refused("only an invite for one machine can be a person's own")
        return created

    async def _store_invite(self, join_key: str, valid_s: float, terms: dict[str, Any]) -> m.InviteCreated:
        if not 0 < valid_s < 100 * 366 * 86400:
            raise UsageError(f"an invite is valid for a time above 0, found {valid_s:g} s")
        invite = invite_id(join_key)
        # Only orchestrators judge this by clocks, and those of one store are expected to agree within minutes.
        until = round(self._effects.unix_s() + valid_s)
        value = {"join_key_sha256": sha256_of(join_key.encode()), "until_unix_s": until, **terms}
        await self._effects.write(invite_key(invite), json_bytes(value))
        addresses = *self._addresses(), *(address for one in self._effects.standbys for address in one.direct)
        return m.InviteCreated(invite=invite, join_key=join_key, community=self._community.id, addresses=addresses)

    async def revoke(self, message: m.RevokeInvite) -> m.InviteRevoked:
        invite = message.invite
        if not is_invite_id(invite):
            raise UnknownName(
                f"expected the id of an invite, {INVITE_ID_CHARACTERS} characters that `dcnr invite list` shows, found {invite!r}"
            )
        if await self._effects.read(invite_key(invite)) is None:
            raise UnknownName(f"unknown invite {invite!r}: `dcnr invite list` shows the ids")
        await self.append({"peer": "*" if message.members else "", "invite": invite, "undo": False})
        return m.InviteRevoked(invite=invite)

    async def _closed(self) -> frozenset[str]:
        """The invites that admit no further machine: the revoked ones, and those that a blocked machine could use with a new key."""
        of_blocked = [(await self.member(peer))[1] for peer in sorted(self._community.blocked)]
        return self._community.closed.union(of_blocked)

    async def copies(self) -> list[StoreCopy]:
        """Returns the copies that the charter names, and whose invites were used."""
        if not self._community.standbys:
            return []
        names = [key.removeprefix(_INVITES) for key in await self._effects.listed(_INVITES)]
        invites = [name.removesuffix(".json") for name in names if name.endswith(".json")]
        unread = [invite for invite in invites if invite not in self._granted]
        for invite, data in zip(unread, await self._read_all(list(map(invite_key, unread))), strict=True):
            self._granted[invite] = _parse_invite(data).standby
        return [
            StoreCopy(peer=self._granted[invite], invite=invite, machine=machine)
            for invite in invites
            if self._granted[invite] in self._community.standbys
            for machine in await self.joined_by(invite)
        ]

    async def joined_by(self, invite: str) -> list[PeerId]:
        """Returns the machines that have used an invite, oldest first."""
        peers: list[PeerId] = []
        while (data := await self._effects.read(slot_key(invite, len(peers) + 1))) is not None:
            peers.append(PeerId(data.decode(errors="replace")))
        return peers

    async def list_invites(self, beginning: str = "") -> m.InviteList:
        """Lists all invites, or the one whose id starts with ``beginning``, with the machines that have joined by it."""
        event = await self._effects.asked(lambda id: StoreList(id=id, prefix=_INVITES))
        if isinstance(event, StoreFailed):
            raise StoreUnavailable(event.reason)
        names = [key.removeprefix(_INVITES) for key in event.keys]
        joined = Counter(invite for name in names if (invite := name.partition("/")[0]) != name)
        ids = sorted(n.removesuffix(".json") for n in names if n.endswith(".json") and n.startswith(beginning))
        if beginning and len(ids) != 1:
            raise UnknownName(
                f"expected the id of an invite, or its beginning, which `dcnr invite list` shows, found {beginning!r}"
            )
        terms = map(_parse_invite, await self._read_all([invite_key(id) for id in ids]))
        closed = await self._closed()
        infos = [
            m.InviteInfo(
                invite=id,
                until_unix_s=stored.until_unix_s,
                uses=stored.uses,
                joined=joined[id],
                revoked=id in closed,
                standby=stored.standby,
            )
            for id, stored in zip(ids, terms, strict=True)
            if stored.join_key_sha256
        ]
        if beginning:
            if not infos:
                raise UnknownName(f"invite {beginning!r} is damaged in the store: make a new one")
            infos = [replace(infos[0], machines=tuple(await self.joined_by(ids[0])))]
        return m.InviteList(unix_s=self._effects.unix_s(), invites=tuple(infos))

    async def _read_all(self, keys: Sequence[str]) -> list[bytes | None]:
        """Reads store objects concurrently."""
        values: dict[str, bytes | None] = {}

        async def read(key: str) -> None:
            values[key] = await self._effects.read(key)

        await self._effects.flows.together(map(read, keys))
        return [values[key] for key in keys]

    # --- joining --------------------------------------------------------------------------------------------

    async def join(self, message: m.Join) -> m.Joined:
        """Admits a machine. A member needs no invite for a new admission, because the signer of its old one may have been removed."""
        if not may_have(message.peer, message.key) or not message.key:
            raise ProtocolError("a machine joins with its own key")
        key, invite = await self.member(message.peer)
        if key != message.key.hex():
            invite = await self.take_slot(message)
            await self._bind(message, invite)
        signer = self._effects.signer
        assert signer is not None
        admission = admit(signer, self._community.id, message.peer, message.key, invite)
        return m.Joined(admission=admission, copy_secret=await self._copy_secret(message))

    async def _copy_secret(self, message: m.Join) -> str:
        """Returns the secret of an invite for a copy to its one machine; '' = it is another invite. A member takes the slot too, and
        keeps the invite of its admission, on which its trust may depend."""
        invite = invite_id(message.join_key)
        stored = _parse_invite(await self._effects.read(invite_key(invite)) if message.join_key else None)
        if not stored.copy_secret or not stored.has_key(message.join_key):
            return ""
        if await self._effects.read(slot_key(invite, 1)) != message.peer.encode():
            await self.take_slot(message)
        return "" if invite in self._community.closed else stored.copy_secret

    async def member(self, peer: PeerId) -> tuple[str, str]:
        """A member's public key and the invite by which it joined. For a non-member: an empty key, and its last invite, if any."""
        number, revoked = 1, ""
        while True:
            key, invite = _parse_member(await self._effects.read(member_key(peer, number)))
            if not key:
                return "", revoked
            if invite not in self._community.revoked:
                return key, invite
            number, revoked = number + 1, invite

    async def take_slot(self, message: m.Join) -> str:
        """Finds the machine's slot in its invite or takes the first free one, so that a retry costs no second slot. Returns the invite's
        id; '' = the community is open."""
        if not message.join_key:
            if self._community.charter.open:
                return ""
            raise NotAdmitted(
                "this community admits machines by invite only: ask one of its producers or governors for one"
            )
        invite = invite_id(message.join_key)
        if invite in await self._closed():
            raise NotAdmitted("this invite was revoked, or a machine that had used it was excluded: ask for a new one")
        stored = _parse_invite(await self._effects.read(invite_key(invite)))
        if not stored.has_key(message.join_key):
            raise NotAdmitted("this community does not know the invite's join key: copy the whole invite")
        if self._effects.unix_s() > stored.until_unix_s:
            raise NotAdmitted("this invite has expired: ask for a new one")
        taken = self._slots.setdefault(invite, [])
        while message.peer not in taken:
            if len(taken) >= stored.uses:
                raise NotAdmitted(f"this invite is used up (number of machines: {stored.uses}): ask for a new one")
            place = len(taken) + 1
            existing = await self._effects.write(slot_key(invite, place), message.peer.encode())
            if len(taken) == place - 1:  # Another request may have been faster.
                taken.append(message.peer if existing is None else existing.decode(errors="replace"))
        return invite

    async def _bind(self, message: m.Join, invite: str) -> None:
        """Binds a peer id to its public key. An id of the first release could have any key: the first that joins with it keeps it."""
        number, key = 1, message.key.hex()
        while True:
            existing = await self._effects.write(member_key(message.peer, number), f"{key} {invite}".encode())
            known, earlier = _parse_member(existing)
            if existing is not None and known != key:
                raise NotAdmitted(
                    f"peer {message.peer} has joined with another key: use the home folder that has it, or a new one"
                )
            if earlier == invite or earlier not in self._community.revoked:
                break
            number += 1
        self._effects.emit("joined_community", None, {"peer": message.peer, "invite": invite})
