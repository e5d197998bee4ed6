"""Makes a backup: finds the community's store, or else this machine's copy of it, and writes and verifies the file."""

from __future__ import annotations

import asyncio
import io
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import BinaryIO

from dcnr.base.limits import LIMITS
from dcnr.base.platform.durable import TEMPORARY, lock, open_file, remove, replacing
from dcnr.client.connect import AsyncClient
from dcnr.client.wiring import connect_async
from dcnr.community.membership.invite import is_invite, parse_invite
from dcnr.community.trust.charter import Charters
from dcnr.community.trust.store_keys import charter_key
from dcnr.compute.datasets.compressed import is_compressed
from dcnr.errors import (
    CorruptObject,
    DCNRError,
    Refused,
    StoreError,
    StoreUnavailable,
    Unavailable,
    Unreachable,
    UsageError,
)
from dcnr.protocol.messages import InspectStandby, Message, StandbyCopy
from dcnr.protocol.session import leases
from dcnr.protocol.session.lineage import SUPERSEDED
from dcnr.protocol.session.release import WEIGHTS
from dcnr.runtime.data_service.pacer import Pacer
from dcnr.runtime.driver.ports import Store
from dcnr.runtime.home import clock
from dcnr.runtime.process.joining import known_charters, stored_charters
from dcnr.runtime.process.state import copy_home, joined_home, standby_home, state_folder
from dcnr.runtime.store.backup.archive import Archive, Description, Progress, begins_as_backup
from dcnr.runtime.store.backup.copying import WithLocalFiles, add_running_sessions, fill
from dcnr.runtime.store.folder import FolderStore
from dcnr.runtime.store.mirror import checking
from dcnr.runtime.store.replication import markers
from dcnr.runtime.store.replication.objects import exists, read
from dcnr.runtime.store.standby import takeover
from dcnr.runtime.store.standby.remote import RemoteStore
from dcnr.runtime.store.standby.served import ServedMirror

_ATTEMPTS, _RETRY_S = 3, 1.0
"""Attempts to reach a server, and the pause between them, before it counts as gone."""
_READ_ATTEMPTS = 30
_MAGIC_BYTES = 8
_STATUS_S = 4 * LIMITS.dial_timeout_s
"""Deadline of all attempts at one address."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Source:
    """A store from which a backup is made."""

    store: Store
    stores: tuple[str, ...]
    """Ids of the community's store and its predecessors."""
    folder: Path | None = None
    """The folder on this machine; ``None`` = it is the store of a server that answers."""
    complete_unix_s: int
    """Time up to which it has everything; 0 = it was never complete."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Verified:
    """An open backup file that is complete and undamaged."""

    archive: Archive
    description: Description
    charters: Charters


@dataclass(frozen=True, slots=True, kw_only=True)
class Written:
    """A new backup."""

    description: Description
    charters: Charters
    findings: list[checking.Finding]
    """The objects that the backup lacks, because its source lacks them."""


@asynccontextmanager
async def open_source(network: str, tell: Callable[[str], None]) -> AsyncIterator[Source]:
    """Yields the store at ``network``, or if that is '' or does not answer, this machine's freshest copy. ``tell`` gets the reasons.
    Raises :class:`Unreachable` if there is neither, and :class:`Refused` if the user is no governor."""
    invite = parse_invite(network) if is_invite(network) else None
    addresses = [str(replace(invite.place, addresses=(address,))) for address in invite.addresses] if invite else []
    async with AsyncExitStack() as stack:
        clients = [connect_async(address) for address in addresses or filter(None, network.split(","))]
        for client in clients:
            await stack.enter_async_context(client)
        problems = await asyncio.gather(*map(_why_no_store, clients))
        if "" in problems:
            yield await _remote(clients[problems.index("")])
            return
    for problem in problems:
        tell(problem)
    copies = [copy for folder in _store_folders() if (copy := await _local(folder, invite.community if invite else ""))]
    if not copies:
        raise Unreachable(
            "the store does not answer, and this machine has no copy of the community. To restore an earlier backup, sign its takeover: "
            " dcnr backup FILE --takeover"
        )
    yield max(copies, key=lambda copy: (len(copy.stores), copy.complete_unix_s))


async def _why_no_store(client: AsyncClient) -> str:
    """Returns why a client does not reach the store; '' = it does. Raises :class:`UsageError` and :class:`Refused`."""
    server = client.address.rpartition("@")[2]
    if problem := await _why_no_orchestrator(client, server):
        return problem
    try:
        with suppress(Refused):  # Then it refuses the backup too, with the reason.
            await client.expect(InspectStandby(), StandbyCopy)
    except (StoreError, Unavailable) as error:
        return f"{server} cannot read its store: {error}"
    return ""


async def _why_no_orchestrator(client: AsyncClient, server: str) -> str:
    """Returns why the store's orchestrator does not answer a client; '' = it does."""
    problem = f"{server} does not answer"
    with suppress(TimeoutError):
        async with asyncio.timeout(_STATUS_S):
            for attempt in range(_ATTEMPTS):
                await asyncio.sleep(_RETRY_S if attempt else 0)
                try:
                    # Everybody may ask for the charters, so a refusal of the user is not taken for a loss.
                    await client.charters()
                except UsageError as error:
                    raise UsageError(f"{client.address} is no community: name one with --network") from error
                except DCNRError as error:
                    problem = str(error)
                    continue
                return f"{server} is a standby" if (await client.status()).is_standby else ""
    return problem


async def _remote(client: AsyncClient) -> Source:
    calls = Pacer(LIMITS.calls_per_s / 2)  # The user's other commands share the rate limit.
    nothing = Archive(io.BytesIO(), "")
    remote = partial(RemoteStore, partial(_call, client), mirror=nothing, pacer=Pacer())
    try:
        stores = await markers.stores_of(remote(""))
    except (Refused, StoreUnavailable) as error:
        raise Refused(f"a backup needs a governor's key, and a server with this version of DCNR: {error}") from error
    store = remote(stores[-1], turn=partial(calls.take, 1))
    return Source(store=store, stores=stores, complete_unix_s=int(clock.unix_s()))


async def _call(client: AsyncClient, request: Message) -> Message:
    """Makes a read at the server, and repeats it during a short outage, which would otherwise cost the whole download."""
    for _ in range(_READ_ATTEMPTS - 1):
        with suppress(Unavailable):
            return await client.expect(request, Message)
        await asyncio.sleep(_RETRY_S)
    return await client.expect(request, Message)


def _store_folders() -> list[Path]:
    """Returns the folders of this machine's copies, and of its stopped server."""
    homes = copy_home(joined_home()), standby_home(), state_folder() / "orchestrator"
    return [home.absolute() / "store" for home in homes if (home / "store" / charter_key(1)).is_file()]


async def _local(folder: Path, community: str) -> Source | None:
    """Opens a folder, unless it is of another community than this one ('' = any), or has been replaced."""
    store = FolderStore(folder)
    if community not in ("", (await stored_charters(store)).community) or await exists(store, SUPERSEDED):
        return None
    if renewed := await store.list(leases.PREFIX):  # It was a server's, until that last renewed its lease.
        stores, complete_unix_s = await markers.stores_of(store), max((folder / key).stat().st_mtime for key in renewed)
    elif (source := await markers.source_of(store)) is not None:
        stamp = await read(store, markers.COPIED) or b""
        stores, complete_unix_s = source.stores, int(stamp) if stamp.isdigit() else 0
    else:
        return None
    return Source(store=store, stores=stores, folder=folder, complete_unix_s=int(complete_unix_s))


async def write(
    source: Source, path: Path, *, hub_weights: bool, tell: Callable[[str], None], progress: Progress | None = None
) -> Written:
    """Writes a backup under a temporary name, verifies it, and renames it. ``hub_weights``: whether it includes those of the Hub."""
    _delete_leftovers(path.parent, tell)
    with replacing(path, durable=True) as file:
        lock(file.fileno(), path.parent, wait=True)
        archive = Archive(file, str(path), progress)
        await archive.begin()
        encoder, revision = ("", "") if hub_weights else await _omit(source.store, archive, tell, progress)
        is_copy = source.folder is not None and await markers.is_mirror(source.store)
        running = await add_running_sessions(source.store, archive) if is_copy else []
        for problem in await _copy(source, archive):
            tell(f"warning: {problem}")
        if archive.omitted:
            from dcnr.orchestrator.process.hub_weights import model_keys

            # A release that was deleted meanwhile cannot bring back the weights that others share with it.
            archive.omitted -= {key for key in archive.omitted - await model_keys(archive) if key.startswith(WEIGHTS)}
        omitted = tuple(sorted(archive.omitted))
        await archive.finish(
            Description(
                stores=source.stores,
                complete_unix_s=source.complete_unix_s,
                omitted=omitted,
                encoder=encoder,
                encoder_revision=revision,
            )
        )
        description = await archive.verify()
        findings = await checking.check(archive, None, hashes=False, skip=running)
        return Written(description=description, charters=await stored_charters(archive), findings=findings)


def _delete_leftovers(folder: Path, tell: Callable[[str], None]) -> None:
    """Deletes the hidden, unfinished backups that a kill or a power failure has left in a folder. A running backup locks its file."""
    for path in filter(Path.is_file, folder.glob(TEMPORARY.format("*"))):
        with suppress(OSError), open_file(path, "r+b") as file:
            if not begins_as_backup(file):
                continue
            if lock(file.fileno(), path):
                remove(path)
                tell(f"{path}, which an interrupted backup had left, is deleted")
            else:
                tell(f"warning: {path} is an unfinished backup. Delete it, unless another backup is running")


async def _omit(
    store: Store, archive: Archive, tell: Callable[[str], None], progress: Progress | None
) -> tuple[str, str]:
    """Leaves the weights of the Hub out of a backup. Returns the name and the revision of the encoder."""
    from dcnr.orchestrator.process import hub_weights

    name, revision, pieces = "", "", set[str]()
    try:
        name, revision, pieces = await hub_weights.encoder_keys(store, progress)
    except DCNRError as error:
        tell(f"the encoder stays in the backup, because it cannot be compared with the Hub's: {error}")
    archive.omitted = pieces | await hub_weights.model_keys(store)
    return name, revision


async def _copy(source: Source, archive: Archive) -> list[str]:
    """Fills a backup, and returns why it is incomplete."""
    if source.folder is not None:
        served = ServedMirror(source.store)
        await served.open()
        for key, entry in served.release_log.items():  # The copy's own release log may be behind what it serves.
            await archive.create(key, entry)
    others = [folder for folder in _store_folders() if folder != source.folder]
    problems = await fill(WithLocalFiles(source.store, others, joined_home() / "serving"), archive)
    if source.folder is not None:
        await takeover.prepare(archive, known_charters(await stored_charters(archive)).envelopes)
    return problems


async def verify(file: BinaryIO, name: str, progress: Progress | None = None) -> Verified:
    """Reads a whole backup. Raises :class:`CorruptObject` with the file's ``name``, and ``OSError``."""
    if is_compressed(file.read(_MAGIC_BYTES)):
        raise CorruptObject(f"{name} is compressed: unpack it first, for example with `gunzip`, and name the .tar file")
    archive = Archive(file, name, progress)
    description = await archive.verify()
    try:
        charters = await stored_charters(archive)
    except DCNRError as error:
        raise CorruptObject(f"{name} has no valid charter ({error}): take another backup") from error
    return Verified(archive=archive, description=description, charters=charters)
