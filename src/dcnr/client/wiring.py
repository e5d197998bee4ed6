"""Wires the client library to gRPC, data files and tokenizers; defines ``dcnr.connect``, ``dcnr.local`` and others."""

from __future__ import annotations

import asyncio
import os
import tempfile
from array import array
from collections.abc import AsyncGenerator, Iterable, Iterator, Mapping, Sequence
from contextlib import aclosing, contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from dcnr.base.limits import LIMITS
from dcnr.client.blocking import Client
from dcnr.client.connect import AsyncClient
from dcnr.client.local import LocalClient
from dcnr.client.ports import ChatSplits, ChooseColumns, DataSource, Prepared, Progress, ReadOptions, Tokenizer, Toolkit
from dcnr.community.membership.invite import Invite, is_invite, parse_invite
from dcnr.compute.datasets.in_memory import columns_of, is_text
from dcnr.compute.datasets.preparation import PreparedDataset, shared_rows, with_validation
from dcnr.errors import InvalidData, UsageError
from dcnr.ids import PeerId
from dcnr.model.builder import Graph
from dcnr.model.io.yaml_file import load_definition
from dcnr.model.recipe.dataset import VALIDATION_SPLIT, Manifest, tokenizer_key
from dcnr.protocol.messages import Answered, Ask, GetStatus, RowsRef, Status
from dcnr.runtime.driver.tensors import CountedTable, NumpyBackend
from dcnr.runtime.home.home import community_of
from dcnr.runtime.transport.grpc.client import OrchestratorClient
from dcnr.runtime.transport.grpc.data_client import DataClient
from dcnr.runtime.transport.grpc.transport import Channels, PlainChannels

if TYPE_CHECKING:
    from dcnr.compute.datasets.chat.records import Conversation
    from dcnr.compute.datasets.remote.files import Files
    from dcnr.compute.datasets.tables.series import TableOptions
    from dcnr.runtime.transport.grpc.credentials import Security
    from dcnr.runtime.transport.grpc.tunnels import Tunnels


class NumpyDataClient(DataClient):
    """A client of one data service, which returns rows as numpy arrays, and of the PNodes that serve inference requests."""

    def __init__(self, address: str, security: Security | None = None, member: Security | None = None) -> None:
        """``member``: the credentials for PNodes, if the orchestrator is called without any. Default: the user's."""
        self._member = member
        self._arrays = CountedTable(NumpyBackend())
        self._orchestrator = address
        self._routed: Channels = security or PlainChannels(LIMITS)
        self._security = security
        self._pnodes_client: tuple[DataClient, Channels, Tunnels] | None = None
        self._pnodes_lock = asyncio.Lock()
        super().__init__(address, self._arrays, channels=self._routed)

    async def answer(self, addresses: Sequence[str], request: Ask) -> AsyncGenerator[Answered]:
        async with self._pnodes_lock:
            self._pnodes_client = self._pnodes_client or await self._open_pnodes()
        client, channels, tunnels = self._pnodes_client
        channels.route = tunnels.target  # The clients of all orchestrators share the user's credentials.
        async with aclosing(client.answer(addresses, request)) as parts:
            async for part in parts:
                yield part

    async def _open_pnodes(self) -> tuple[DataClient, Channels, Tunnels]:
        """Returns a client for inference requests, with its routes. In a community it proves membership, which PNodes demand even where a
        local orchestrator does not."""
        from dcnr.runtime.transport.grpc.client_tunnels import ClientTunnels

        channels = self._member or self._routed
        if self._security is self._member is None and (status := await self._status()).community:
            from dcnr.runtime.process.joining import client_security, local_key
            from dcnr.runtime.process.state import joined_home

            invite = Invite(community=status.community, addresses=(self._orchestrator,))
            channels = client_security(invite, local_key(status.descriptor.peer), joined_home())
        tunnels = ClientTunnels(channels, LIMITS, self._orchestrator, self._routed, self._status)
        return DataClient(self._orchestrator, channels=channels), channels, tunnels

    async def _status(self) -> Status:
        async with OrchestratorClient(self._orchestrator, LIMITS, security=self._security) as client:
            status: Status = await client.call(GetStatus(), LIMITS.dial_timeout_s)
        return status

    async def close(self) -> None:
        await super().close()
        if self._pnodes_client is not None:
            client, _, tunnels = self._pnodes_client
            await client.close()
            await tunnels.close()

    async def columns(self, ref: RowsRef) -> dict[str, Any]:
        tensors = await self.rows(PeerId(""), ref)
        arrays = {name: self._arrays.get(tensor.handle) for name, tensor in zip(ref.columns, tensors, strict=True)}
        for tensor in tensors:
            self._arrays.release(tensor.handle)
        return arrays


def check_reading(source: Sequence[str], reading: ReadOptions) -> None:
    """Check paths and options before a network is contacted or data are read. Raises :class:`UsageError` for wrong options,
    and :class:`~dcnr.errors.UnknownName` for a path or glob without files."""
    from dcnr.compute.datasets import text

    _table_options(reading)
    text.check_options(reading.tokenizer, reading.invalid_utf8)
    if missing := [one for one in source if "://" not in one and not os.path.exists(os.path.expanduser(one))]:
        text.data_files(missing)


def _table_options(reading: ReadOptions) -> TableOptions:
    from dcnr.compute.datasets.tables.series import TableOptions

    return TableOptions(
        dtypes=reading.dtypes,
        classes=reading.classes,
        missing=reading.missing,
        only=reading.only,
        without=reading.without,
        columns={name: (of,) if isinstance(of, str) else tuple(of) for name, of in reading.columns.items()},
    )


def _prepare(
    source: DataSource, reading: ReadOptions, progress: Progress, *, data_from: Sequence[str] = ()
) -> Prepared:
    # Load the tokenizers library only when data are added.
    from dcnr.compute.datasets.chat.record_lists import as_paths, with_row_indices
    from dcnr.compute.datasets.remote.opening import open_sources
    from dcnr.compute.datasets.tables.prepare import prepare_columns, table_of

    if isinstance(source, ChatSplits):
        return _prepare_splits(source, reading, progress)
    choice = _table_options(reading)
    columns = columns_of(source, "data")
    if columns is not None and not _means_text(columns, reading):
        if reading.dtypes:
            raise UsageError("dtypes apply to files only: convert arrays with astype()")
        table = table_of(columns, replace(choice, named=reading.named, labels=reading.labels))
        return prepare_columns(
            table.arrays,
            name=reading.name or "columns",
            split=reading.split or 0.0,
            labels=table.labels,
            notes=table.notes,
        )
    with as_paths(source) as given, open_sources(data_from).as_files(given, progress) as paths:
        prepared = _prepare_files(given, paths, reading, progress)
    understood = {heading: with_row_indices(note, source, given) for heading, note in prepared.understood.items()}
    return replace(prepared, understood=understood)


def _prepare_files(
    given: Sequence[str | Path], paths: Files, reading: ReadOptions, progress: Progress
) -> PreparedDataset:
    """Prepares chats, texts or tables, whichever the files have. ``given``: the user's paths."""
    from dcnr.compute.datasets import text
    from dcnr.compute.datasets.chat.fields import ADVICE
    from dcnr.compute.datasets.chat.records import is_chat
    from dcnr.compute.datasets.tables.series import TableOptions

    wanted = {**reading.columns, **reading.chat_columns}
    parts = {part: given if isinstance(given, str) else ",".join(given) for part, given in wanted.items()}
    # Options for plain text or for numbers say that the files are not meant as chats.
    may_be_chat = not reading.text_field and replace(_table_options(reading), columns={}) == TableOptions()
    files = text.data_files(paths.train)
    reading = replace(reading, name=reading.name or paths.name or text.default_name(given[0]))
    if not (may_be_chat and is_chat(files, parts, for_chat_model=bool(reading.tokenizer_data))):
        return _prepare_plain(given, files, paths, reading, progress)
    if reading.tokenizer_data:
        return _prepare_chats(files, paths, parts, reading, progress)
    try:  # The files may also have numbers or a text, which can be used without a release.
        prepared = _prepare_plain(given, files, paths, reading, progress)
    except InvalidData as error:
        raise InvalidData(f"{str(error).removesuffix(f'. {ADVICE}')}. {ADVICE}") from error
    return replace(prepared, understood={**prepared.understood, "looks like": f"chat data. {ADVICE}"})


def _means_text(columns: Mapping[str, Any], reading: ReadOptions) -> bool:
    """Whether a table in memory has chat examples or documents, and not numbers with their labels."""
    if reading.classes or reading.only or reading.without:
        return False
    texts = [is_text(column) for column in columns.values()]
    return any(texts) and bool(all(texts) or reading.tokenizer_data or reading.text_field)


def _prepare_plain(
    given: Sequence[str | Path], files: Sequence[Path], paths: Files, reading: ReadOptions, progress: Progress
) -> PreparedDataset:
    """Prepares text files or tables of numbers. ``given``: the user's paths. ``files``: those of the training split."""
    from dcnr.compute.datasets import text
    from dcnr.compute.datasets.remote.in_place import in_place
    from dcnr.compute.datasets.tables.prepare import prepare_tables
    from dcnr.compute.datasets.tables.series import TableOptions
    from dcnr.model.io.file_kinds import is_table

    choice, name = _table_options(reading), reading.name
    options = replace(choice, named=reading.named, labels=reading.labels)
    share = VALIDATION_SPLIT if reading.split is None else reading.split
    if is_table(files, table_options=choice != TableOptions(), text_field=reading.text_field, has_text=text.has_text):
        if reading.skip_unreadable:
            raise UsageError("skip_unreadable applies to text, not to tables", argument="skip_unreadable")
        parts = [files, text.data_files(paths.validation)] if paths.validation else [files]
        prepared = _split_by_names(prepare_tables(parts, options, name=name, split=share), paths)
        return replace(prepared, in_place=in_place(prepared, paths)) if paths.uris and not reading.copy else prepared
    prepare = partial(
        text.prepare_text,
        name=name,
        tokenizer_data=reading.tokenizer_data,
        generation=reading.generation,
        invalid_utf8=reading.invalid_utf8,
        text_field=reading.text_field,
        lossy=reading.lossy,
        skip_unreadable=reading.skip_unreadable,
        dask=reading.dask,
        progress=progress,
    )
    if not paths.validation:
        return prepare(given, tokenizer=reading.tokenizer, split=share, files=files)
    held_files = text.data_files(paths.validation)
    hashes = array("q"), array("q")
    train = prepare(given, tokenizer=reading.tokenizer, split=0.0, files=files, others=held_files, hashes=hashes[0])
    with _tokenizer_file(train) as path:
        held = prepare(held_files, tokenizer=path, split=0.0, files=held_files, hashes=hashes[1])
    both = with_validation(train, held)
    return _split_by_names(replace(both, understood={**both.understood, **shared_rows(*hashes, "document")}), paths)


def _prepare_chats(
    files: Sequence[Path], paths: Files, columns: Mapping[str, str], reading: ReadOptions, progress: Progress
) -> PreparedDataset:
    from dcnr.compute.datasets.chat.records import read_conversations
    from dcnr.compute.datasets.text import data_files

    notes: dict[str, str] = {}
    read = partial(read_conversations, columns=columns, invalid_utf8=reading.invalid_utf8, notes=notes)
    validation = read(data_files(paths.validation)) if paths.validation else None
    return _split_by_names(_tokenized(read(files), validation, reading, progress, notes), paths)


def _prepare_splits(splits: ChatSplits, reading: ReadOptions, progress: Progress) -> PreparedDataset:
    """Prepares people's examples. Those that the chat template refuses are left out, because only their authors could remove them."""
    from dcnr.compute.datasets.chat.records import Conversation

    if not reading.tokenizer_data:
        raise UsageError("the community's examples are for a chat model: train a release, such as `current`")
    train, validation = (
        (Conversation(tuple(map(dict, messages)), where) for where, messages in split.items())
        for split in (splits.train, splits.validation)
    )
    return _tokenized(train, validation, replace(reading, name=splits.name), progress, {}, strict=False)


def _tokenized(
    train: Iterable[Conversation],
    validation: Iterable[Conversation] | None,
    reading: ReadOptions,
    progress: Progress,
    notes: Mapping[str, str],
    *,
    strict: bool = True,
) -> PreparedDataset:
    from dcnr.compute.datasets.chat.prepare import prepare_chats

    return prepare_chats(
        train,
        name=reading.name,
        tokenizer_data=reading.tokenizer_data,
        release=reading.release,
        context=reading.context,
        positions=reading.positions,
        split=reading.split,
        validation=validation,
        notes=notes,
        progress=progress,
        strict=strict,
    )


def _split_by_names(prepared: PreparedDataset, files: Files) -> PreparedDataset:
    """Adds to a prepared dataset's summary which files became the validation split because of their names, and which were left out."""
    understood = dict(prepared.understood)
    if files.validation:
        names = [Path(path).name for path in files.validation]
        more = f" and {len(names) - 1:,} other files" if len(names) > 1 else ""
        remark = f"validation rows from {names[0]}{more}"
        read_as = ", ".join(filter(None, (understood.pop("read as", ""), remark)))
        understood = {"kind": understood.pop("kind"), "read as": read_as, **understood}
    if files.unused:
        left_out = f"{', '.join(files.unused)} (there are other files for validation)"
        understood["left out"] = ", ".join(filter(None, (understood.get("left out"), left_out)))
    return replace(prepared, understood=understood)


@contextmanager
def _tokenizer_file(prepared: PreparedDataset) -> Iterator[str]:
    """Yields the path of a temporary file with the tokenizer of a text dataset."""
    reference = Manifest.from_bytes(prepared.manifest).tokenizer
    assert reference is not None
    with tempfile.TemporaryDirectory(prefix="dcnr-data-", ignore_cleanup_errors=True) as folder:
        path = Path(folder) / "tokenizer.json"
        path.write_bytes(prepared.objects[tokenizer_key(reference.sha256)])
        yield str(path)


def _read_rows(path: Path, labels: Mapping[str, tuple[str, ...]], choose: ChooseColumns) -> Mapping[str, Any]:
    from dcnr.compute.datasets.tables.rows import read_rows

    return read_rows(path, labels, choose)


def _load_tokenizer(data: bytes) -> Tokenizer:
    from dcnr.compute.datasets import text

    return text.load_tokenizer(data)


def _verify(key: bytes, signature: bytes, data: bytes) -> bool:
    from dcnr.runtime.driver.keys import verify

    return verify(key, signature, data)


TOOLKIT = Toolkit(
    open_calls=OrchestratorClient,
    open_data=NumpyDataClient,
    prepare=_prepare,
    read_rows=_read_rows,
    load_tokenizer=_load_tokenizer,
    load_definition=load_definition,
    verify=_verify,
)


def _resolve_address(address: str, data_from: Sequence[str]) -> tuple[str, Toolkit]:
    """Returns the orchestrators' addresses, and the toolkit, which in a community authenticates with the user's key."""
    from dcnr.runtime.process.state import client_key, joined_home

    toolkit = replace(TOOLKIT, prepare=partial(_prepare, data_from=data_from))
    invite = parse_invite(address) if is_invite(address) else _joined(address, joined_home())
    if invite is None:
        return address, toolkit
    from dcnr.runtime.process.joining import client_security

    security = client_security(invite, client_key(), joined_home())
    toolkit = replace(
        toolkit,
        open_calls=partial(OrchestratorClient, security=security),
        open_data=partial(NumpyDataClient, security=security),
        community=invite.community,
        as_machine=security.machine is not None,
    )
    return ",".join(invite.addresses), toolkit


def _joined(address: str, home: Path) -> Invite | None:
    """Returns an invite of the community that this machine has joined if ``address`` names only its orchestrators, which need TLS."""
    addresses = tuple(part.strip() for part in address.split(","))
    known = community_of(home)
    if known is None or not set(addresses) <= set(known.addresses):
        return None
    return Invite(community=known.community, addresses=addresses)


def connect(address: str, *, data_from: Sequence[str] = ()) -> Client:
    """``dcnr.connect``: a blocking client of the network whose orchestrators listen at ``host:port,...``, or of the community at
    ``dcnr://COMMUNITY@host:port,...``.

    ``data_from``: hosts with private addresses from which data may be read, as ``HOST`` or ``HOST:PORT``.
    """
    return Client(*_resolve_address(address, data_from))


def connect_async(address: str, *, data_from: Sequence[str] = ()) -> AsyncClient:
    """``dcnr.AsyncClient``: the asynchronous form of :func:`connect`; call it inside a running loop."""
    return AsyncClient(*_resolve_address(address, data_from))


def local(
    *,
    pnodes: int = 3,
    threads: int = 1,
    home: str | Path | None = None,
    portable: bool = False,
    memory_bytes: int | None = None,
    progress: bool = True,
    device: str = "auto",
    gpu_memory_bytes: int = 0,
) -> LocalClient:
    """``dcnr.local``: a network in child processes; leaving the ``with`` block ends it. See :class:`LocalClient`."""
    from dcnr.runtime.local.devices import check_device
    from dcnr.runtime.local.supervisor import PNodeSetup

    if type(gpu_memory_bytes) is not int or gpu_memory_bytes < 0:
        raise UsageError(f"gpu_memory_bytes must be an integer of at least 0, found {gpu_memory_bytes!r}")
    setup = PNodeSetup(portable=portable, device=check_device(device), gpu_memory_bytes=gpu_memory_bytes)
    return LocalClient(TOOLKIT, pnodes, home, progress, threads=threads, memory_bytes=memory_bytes, pnode_setup=setup)


def load(path: str | Path) -> Graph:
    """``dcnr.load``: the graph of a model file. Raises :class:`~dcnr.errors.InvalidNetwork`."""
    return Graph.from_definition(load_definition(Path(path)))
