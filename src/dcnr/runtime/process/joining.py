"""Sets up community membership for clients, orchestrators and PNodes: keys, charters, admissions and encrypted connections."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Mapping, Sequence
from pathlib import Path

from dcnr.base.limits import LIMITS
from dcnr.base.platform import files
from dcnr.base.platform.durable import read_file, remove, replace_durably, replace_whole, replacing, sync_folder
from dcnr.community.membership.community import COMMUNITY, Admission, Community, recall, remembered
from dcnr.community.membership.discovery import REMEMBERED
from dcnr.community.membership.gossip import Presence
from dcnr.community.membership.identity import RECORD, PeerRecord, peer_of, sign
from dcnr.community.membership.invite import Invite, copy_seed
from dcnr.community.membership.names import invented
from dcnr.community.trust.charter import Charter, Charters, id_of
from dcnr.community.trust.store_keys import VERSION_FENCE, charter_key, decision_key
from dcnr.errors import AlreadyExists, DCNRError, NotAdmitted, NotFound, ProtocolError, Unavailable, UsageError
from dcnr.ids import PeerId
from dcnr.protocol.messages import Descriptor, Join, Joined, Signed
from dcnr.runtime.driver.keys import PrivateKey, open_key, verify
from dcnr.runtime.driver.ports import Store
from dcnr.runtime.home.charter_files import open_envelope, seal
from dcnr.runtime.home.home import HomeFolder, community_of
from dcnr.runtime.process.state import client_key, copy_home, joined_home, standby_home, state_folder
from dcnr.runtime.store.replication import objects
from dcnr.runtime.transport.grpc.client import OrchestratorClient
from dcnr.runtime.transport.grpc.credentials import Security

logger = logging.getLogger(__name__)

_ADMISSION = "admission.json"
_FIRST_ANSWER_S = 3 * LIMITS.dial_timeout_s
"""Time that a starting PNode waits for admission to its community before it starts anyway and keeps trying."""


def open_community(community: str, envelopes: Sequence[bytes] = ()) -> Community:
    """Verifies the signed charters of a community. Raises :class:`ProtocolError` or :class:`~dcnr.errors.Refused` for another's."""
    charters = Charters(community, open_envelope)
    if envelopes:
        charters.offer(envelopes)
    return Community(charters, verify)


# --- clients -------------------------------------------------------------------------------------------------


def client_security(invite: Invite, key: Path, joined: Path) -> Security:
    """Returns a client's credentials. ``key``: the user's key file, which is made at the first use; the newest charter is kept beside it to
    prevent a rollback. ``joined``: the home of the PNode by which this machine may have joined the community."""
    try:
        files.make_private_folder(key.parent)
        signer = open_key(key)
    except OSError as error:
        raise Unavailable(f"your key {key} cannot be read or written: {error}") from error
    file = key.with_name(f"{invite.community}.json")
    try:
        community = open_community(invite.community, recall(read_file(file)).charters)
    except (OSError, DCNRError):  # Missing or damaged: the network shows it again.
        community = open_community(invite.community)

    def keep() -> None:
        try:
            replace_whole(file, remembered(community, invite.addresses))
        except OSError as error:
            logger.warning("the charter of the community cannot be kept: %s", error)

    security = Security(signer=signer, peer=peer_of(signer.key), community=community, learned=keep)
    security.machine = _machine(joined, security)
    return security


def known_charters(charters: Charters) -> Charters:
    """Returns ``charters`` merged with the versions that this user's commands, PNode, copy and standby have seen, which come first."""
    homes = joined_home(), copy_home(joined_home()), standby_home()
    merged = Charters(charters.community, open_envelope)
    for file in (*(home / COMMUNITY for home in homes), client_key().with_name(f"{charters.community}.json")):
        with contextlib.suppress(OSError, DCNRError):  # It may be missing, or of another community.
            merged.offer(recall(read_file(file)).charters)
    merged.offer(charters.envelopes)
    return merged


def local_key(orchestrator: PeerId) -> Path:
    """Returns the key file with which a client on an orchestrator's machine proves its membership to PNodes.

    That is the orchestrator's own if it has this user's default home, so a server need not keep a governor's key. Otherwise it is the user's.
    """
    own = state_folder() / "orchestrator" / "key"
    return own if own.exists() and peer_of(open_key(own).key) == orchestrator else client_key()


def _machine(home: Path, person: Security) -> Security | None:
    """Returns the credentials of this machine's PNode, if it is a member and its charter does not name the user."""
    known = community_of(home)
    if known is None or known.community != person.community.id:
        return None
    charter = open_community(known.community, known.charters).charter
    if person.signer.key.hex() in (*charter.producers, *charter.keys):
        return None
    return machine_security(home, person.community)


def machine_security(home: Path, community: Community, http_proxy: str = "") -> Security | None:
    """Returns the credentials of the PNode with this home; ``None`` = it has no admission."""
    if not (home / _ADMISSION).exists():
        return None
    saved = _parse(read_file(home / _ADMISSION))
    peer = Admission.from_bytes(saved.body).peer
    machine = Security(signer=open_key(home / "key"), peer=peer, community=community, http_proxy=http_proxy)
    machine.admission = (saved,)
    return machine


# --- orchestrators -------------------------------------------------------------------------------------------


async def found_or_find(store: Store, folder: HomeFolder, founder: Path, charters: Sequence[bytes]) -> Community:
    """Loads an orchestrator's community from the charter in the store. If there is none, the person with the key ``founder`` founds one,
    with ``charters`` or with a charter that names this orchestrator.

    Raises :class:`UsageError` if the charter does not name this orchestrator, and the errors of :meth:`Charters.offer`.
    """
    envelopes = await objects.read_numbered(store, charter_key)
    if not envelopes:
        first = charters or (_private_charter(folder, founder),)
        _check_named(_community_of(first), folder)  # What is in the store stays there.
        for number, envelope in enumerate(first, 1):
            try:
                await store.create(charter_key(number), envelope)
            except AlreadyExists:
                break  # Another orchestrator founds one at the same moment.
        envelopes = await objects.read_numbered(store, charter_key)
        if charters and (len(charters) > 1 or folder.load(REMEMBERED) is not None):
            logger.info("restored a community from its charter: machines that had joined come back by themselves")
        else:
            logger.info("founded a community; `dcnr invite` prints how others join it")
    community = _community_of(envelopes)
    logger.info("community %s, charter %d", community.id, community.charter.version)
    if charters and _community_of(charters).id != community.id:
        raise UsageError(f"--charter is of another community than the store's, which is {community.id}")
    # The orchestrators that the store's charter names may be lost, so that nobody can publish one that names another.
    if charters and folder.key.key.hex() not in community.charter.orchestrators:
        newer = community.charters.following(charters)
        _check_named(_community_of([*envelopes, *newer]), folder)
        with contextlib.suppress(AlreadyExists):
            for number, envelope in enumerate(newer, len(envelopes) + 1):
                await store.create(charter_key(number), envelope)
        community = await stored_community(store)
    _check_named(community, folder)
    await read_exclusions(store, community)
    return community


async def read_exclusions(store: Store, community: Community) -> None:
    """Applies the store's exclusions before a server starts, so that excluded peers get no connection at all."""
    for decision in await objects.read_numbered(store, decision_key):
        community.decide(decision)


async def stored_community(store: Store) -> Community:
    """Returns the community of a store that has a charter."""
    return _community_of(await objects.read_numbered(store, charter_key))


async def has_charter(store: Store) -> bool:
    """Whether the store contains a charter, and so belongs to a community."""
    return await objects.read(store, charter_key(1)) is not None


async def stored_charters(store: Store) -> Charters:
    """Reads and verifies the charters in a store. Raises :class:`NotFound` without any, and the errors of :meth:`Charters.offer`."""
    if not await has_charter(store):
        raise NotFound(f"{store.url} has no charter")
    return (await stored_community(store)).charters


def _community_of(envelopes: Sequence[bytes]) -> Community:
    return open_community(
        id_of(open_envelope(envelopes[0])[0]), [entry for entry in envelopes if entry != VERSION_FENCE]
    )


def _check_named(community: Community, folder: HomeFolder) -> None:
    key = folder.key.key.hex()
    if key not in community.charter.orchestrators:
        raise UsageError(
            f"the charter of community {community.id[:12]} does not name this orchestrator. A governor can add it with "
            f"`dcnr charter propose --add-orchestrator {key}`. If no orchestrator runs, they add it to a charter file, "
            "which this one gets with --charter. For a new community, `dcnr charter new --orchestrator KEY` takes the same key"
        )


def _private_charter(folder: HomeFolder, founder: Path) -> bytes:
    files.make_private_folder(founder.parent)
    signer = open_key(founder)
    governor = signer.key.hex()
    charter = Charter(
        name=f"community {invented(governor)}",  # A host name often contains that of a person.
        keys=(governor,),
        orchestrators=(folder.key.key.hex(),),
        producers=(governor,),
        operators=(governor,),
        gateway_keys=True,
    )
    return seal(charter.to_bytes(), signer)


# --- PNodes --------------------------------------------------------------------------------------------------


class Membership:
    """A PNode's membership in a community: its credentials, and its admission from the first orchestrator that it reaches."""

    def __init__(
        self,
        folder: HomeFolder,
        invite: Invite,
        http_proxy: str = "",
        environment: Mapping[str, str] | None = None,
    ) -> None:
        """``environment`` names the hosts that bypass the proxy. Raises :class:`UsageError` if the home belongs to another community."""
        known = community_of(folder.path)
        if known is not None and known.community != invite.community:
            raise UsageError(
                f"home folder {folder.path} belongs to community {known.community[:12]}, and the invite is of "
                f"{invite.community[:12]}: leave the other one with `dcnr leave`, or choose another --home"
            )
        self.community = open_community(invite.community, known.charters if known else ())
        self.addresses = tuple(dict.fromkeys((*invite.addresses, *(known.addresses if known else ()))))
        self.security = Security(
            signer=folder.key,
            peer=folder.peer,
            community=self.community,
            certificate=folder.certificate,
            http_proxy=http_proxy,
            environment=environment,
        )
        self._join_key = invite.join_key
        self._joining = asyncio.Lock()
        self._folder = folder
        self.copy_peer = _copy_peer(copy_home(folder.path), invite.community)
        """The standby's id of the copy of the store that this machine keeps; '' = no invite has granted one."""
        self._renew = bool(invite.join_key)
        """Whether the invite has yet to be shown to an orchestrator: the saved admission may be of one that was revoked."""
        if (saved := folder.load(_ADMISSION)) is not None:
            try:
                self.security.admission = (_parse(saved),)
            except ProtocolError:
                if not self._renew:  # Otherwise a new admission replaces the damaged one.
                    raise

    @property
    def is_admitted(self) -> bool:
        """Whether this PNode has an admission from an orchestrator of the newest charter that it knows."""
        return any(signed.key.hex() in self.community.orchestrators for signed in self.security.admission)

    async def join(self, address: str) -> None:
        """Ask an orchestrator for an admission, unless this PNode has one from an orchestrator of the charter. Raises its refusal."""
        async with self._joining:  # Several addresses of the invite are tried at the same time.
            admitted = self.is_admitted
            if admitted and not self._renew:
                return
            try:
                async with OrchestratorClient(address, LIMITS, security=self.security) as client:
                    joined: Joined = await client.call(Join(join_key=self._join_key), LIMITS.dial_timeout_s)
            except Unavailable:
                if admitted:  # A standby admits nobody, but accepts the saved admission.
                    return
                raise
            if joined.copy_secret:
                self._save_copy_key(copy_seed(self._join_key, joined.copy_secret))
            signed, self._renew = joined.admission, False
            parts = "\n".join((signed.body.decode(), signed.key.hex(), signed.signature.hex()))
            self._folder.persist(_ADMISSION, parts.encode())
            self.security.admission = (signed,)
            logger.info("joined community %s", self.community.id)

    def _save_copy_key(self, seed: bytes) -> None:
        """Gives the copy's home its key. The copy of another community is moved aside. Raises ``OSError``."""
        home, peer = copy_home(self._folder.path), peer_of(PrivateKey(seed).key)
        if peer == self.copy_peer:
            return
        try:
            saved = community_of(home)
        except ProtocolError:
            saved = None
        if saved is not None and saved.community != self.community.id:
            aside = home.rename(home.with_name(f"{home.name}-{saved.community[:12]}-{self._folder.incarnation.boot}"))
            logger.warning("the copy of community %s is now in %s", saved.community[:12], aside)
        files.make_private_folder(home)
        sync_folder(home.parent)
        with replacing(home / "key", durable=True) as file:
            file.write(seed)
        if saved is None or saved.community != self.community.id:
            replace_durably(home / COMMUNITY, remembered(self.community, self.addresses))
        self.copy_peer = peer


def _copy_peer(home: Path, community: str) -> PeerId:
    """Returns the id of the copy with this home; '' = there is none of this community. A damaged one must not stop the PNode."""
    try:
        saved = community_of(home)
        if saved is not None and saved.community == community:
            return peer_of(PrivateKey(read_file(home / "key")).key)
    except (OSError, ValueError, ProtocolError) as error:
        logger.warning("the copy in %s cannot be used, and needs a new `dcnr invite --copy`: %s", home, error)
    return PeerId("")


async def join_first(folder: HomeFolder, invite: Invite, http_proxy: str, environment: Mapping[str, str]) -> None:
    """Join a community before anything that takes long, so that the volunteer does not wait for a refusal. If no orchestrator answers soon,
    the PNode goes on trying when it runs. Raises :class:`NotAdmitted`."""
    member = Membership(folder, invite, http_proxy, environment)
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(_FIRST_ANSWER_S):
            for address in member.addresses:
                try:
                    await member.join(address)
                except NotAdmitted:
                    raise
                except DCNRError as error:
                    logger.info("%s does not let this machine join yet: %s", address, error)
                else:
                    return


def _parse(saved: bytes) -> Signed:
    try:
        body, key, signature = saved.decode().split("\n")
        return Signed(body=body.encode(), key=bytes.fromhex(key), signature=bytes.fromhex(signature))
    except ValueError as error:
        raise ProtocolError(f"{_ADMISSION} is damaged: delete it and join again with an invite") from error


def is_member(home: Path) -> bool:
    """Whether a home has all that its PNode needs to start without an invite."""
    return (home / COMMUNITY).exists() and (home / _ADMISSION).exists()


def leave(home: Path) -> None:
    """Forget the community of a home that no process uses."""
    for name in (COMMUNITY, _ADMISSION, REMEMBERED):
        remove(home / name)


# --- both ----------------------------------------------------------------------------------------------------


def presence(security: Security, folder: HomeFolder) -> Presence:
    """Returns the signed record, the key and the remembered peers with which a process takes part in its community's gossip."""
    assert security.record is not None
    return Presence(record=security.record, signer=folder.key, remembered=folder.load(REMEMBERED))


def record_of(security: Security, descriptor: Descriptor) -> Signed:
    """Returns the signed peer record by which others authenticate this process."""
    assert security.certificate is not None
    record = PeerRecord(
        peer=descriptor.peer,
        incarnation=descriptor.incarnation,
        sequence=1,
        role=descriptor.role,
        addresses=descriptor.addresses,
        certificate=security.certificate.sha256,
        community=security.community.id,
    )
    return sign(security.signer, RECORD, record.to_bytes())
