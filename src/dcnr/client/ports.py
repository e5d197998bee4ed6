"""What the client library needs from outside: a connection, data files, tokenizers, model files.

The client only knows these interfaces; :mod:`dcnr.roles.client` passes the real implementations, tests pass others.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Protocol

from dcnr.ids import VNodeId
from dcnr.inference.detokenizer import Tokenizer as Tokenizer
from dcnr.model.graph import Definition
from dcnr.protocol.messages import Answered, Ask, Message, RowsRef
from dcnr.session.columns import Wanted
from dcnr.session.dataset import Column

DataSource = str | Path | Sequence[str | Path] | Mapping[str, Any]
"""A path, a glob, a handle; several paths; or columns: name to array of shape [rows, ...]."""


class HasDefinition(Protocol):
    """A :class:`dcnr.Graph`."""

    def definition(self) -> Definition: ...


Model = HasDefinition | Definition | str | Path
"""A graph, a definition, a model file, or the name or id of a registered model."""


class Calls(Protocol):
    """A connection to an orchestrator. Raises :class:`~dcnr.errors.Unreachable` if it does not answer."""

    async def call(self, message: Message) -> Message: ...

    def stream(self, message: Message) -> AsyncIterator[Message]: ...

    async def close(self) -> None: ...


class DataCalls(Protocol):
    """A connection to an orchestrator's data service."""

    async def create_dataset(self, manifest: bytes) -> str: ...

    async def get_dataset(self, name: str) -> tuple[str, bytes]: ...

    async def list_datasets(self) -> list[tuple[str, bytes]]: ...

    async def delete_dataset(self, name: str) -> str:
        """Delete a dataset and return its id. Raises :class:`~dcnr.errors.Refused` while an unfinished session uses it."""
        ...

    async def get_evidence(self, name: str) -> bytes:
        """The signed description of the evidence of a wrong result, by its id or a unique prefix."""
        ...

    async def put_dataset_object(self, key: str, data: bytes, token: str = "") -> None:
        """Upload an object under its key in the store. Succeeds if it already exists. Weights of releases need a token."""
        ...

    async def get_dataset_object(self, key: str, token: str = "") -> bytes:
        """Read an object by its key in the store and check its sha256. Objects of sessions need a token."""
        ...

    async def columns(self, ref: RowsRef) -> dict[str, Any]:
        """Read rows of a dataset: column to array of shape [rows, ...]."""
        ...

    def answer(self, addresses: Sequence[str], question: Ask) -> AsyncGenerator[Answered]:
        """Ask the PNode with these addresses. Raises :class:`~dcnr.errors.Unreachable` if it is silent or gone, and its refusal."""
        ...

    async def close(self) -> None: ...


Progress = Callable[[str, int, int], None]
"""Called with what is being done, the bytes that are done, and all bytes (0 = not known)."""
Understood = Mapping[str, str]
"""What was found in data, to be shown to the user: names and values, in order."""
REMARKS = ("read as", "new labels", "similar labels", "left out", "missing", "held out", "looks like")
"""Names in :data:`Understood` of what a user may not expect."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadOptions:
    """How data are read: see the arguments of :meth:`dcnr.client.connect.AsyncClient.add_data`."""

    tokenizer: str = "bpe:4096"
    name: str = ""
    split: float | None = None
    invalid_utf8: str = "refuse"
    dtypes: Mapping[str, str] = field(default_factory=dict)
    classes: tuple[str, ...] = ()
    missing: str = "refuse"
    only: tuple[str, ...] = ()
    without: tuple[str, ...] = ()
    text_field: str = ""
    lossy: bool = False
    skip_unreadable: bool = False
    dask: str = ""
    copy: bool = False
    columns: Wanted = field(default_factory=dict)
    """Columns that are made of others."""
    named: tuple[str, ...] = ()
    """Columns that a model reads under their own names: they are kept even if they look like an index, and no range includes
    them."""
    tokenizer_data: bytes = b""
    """The tokenizer itself, which ``tokenizer`` then only describes."""
    generation: Mapping[str, Any] = field(default_factory=dict)
    """Of the release with that tokenizer. It names the token between documents."""
    labels: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    """Labels that have numbers already, by column."""


ChooseColumns = Callable[[Sequence[str]], tuple[Mapping[str, Sequence[str]], Collection[str]]]
"""Gets the names of a file's columns. Returns those of which each input is made, and those that no range includes."""


class Prepared(Protocol):
    """A dataset that is ready to be uploaded: ``objects`` (key to bytes) first, then the manifest."""

    @property
    def manifest(self) -> bytes: ...

    @property
    def objects(self) -> Mapping[str, bytes]: ...

    @property
    def understood(self) -> Understood: ...

    @property
    def in_place(self) -> Prepared | None:
        """The same dataset without the rows, which the data service reads from where they are."""
        ...

    @property
    def with_columns(self) -> Callable[[Mapping[str, Column]], Prepared] | None:
        """Of a table: makes the same dataset with other dtypes and shapes of some columns. Raises
        :class:`~dcnr.errors.InvalidData` if a number would change."""
        ...

    @property
    def left_out(self) -> Sequence[str]:
        """Columns of a table that are left out because they contain text."""
        ...


class Pretrained(Protocol):
    """A model with weights from elsewhere."""

    @property
    def definition(self) -> Definition: ...

    @property
    def parameters(self) -> int: ...

    @property
    def size_bytes(self) -> int:
        """Of the files with the weights."""
        ...

    @property
    def tokenizer(self) -> bytes:
        """A ``tokenizer.json``; empty = there is none."""
        ...

    @property
    def chat_template(self) -> str: ...

    @property
    def generation(self) -> Mapping[str, Any]:
        """Defaults for generated text, as in ``generation_config.json``."""
        ...

    @property
    def licence(self) -> str: ...

    @property
    def origin(self) -> Mapping[str, str | int]:
        """See :attr:`dcnr.session.release.Release.origin`."""
        ...

    @property
    def ignored(self) -> tuple[str, ...]:
        """Settings that DCNR does not know, and therefore ignores."""
        ...

    def weights(self) -> Iterator[tuple[VNodeId, bytes]]:
        """The weights of each VNode as an object of a release (:mod:`dcnr.session.state_format`), made when it is asked for."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class Toolkit:
    """The implementations that a client needs."""

    open_calls: Callable[[str], Calls]
    open_data: Callable[[str], DataCalls]
    prepare: Callable[[DataSource, ReadOptions, Progress], Prepared]
    """Prepares a dataset, which takes as long as its size demands."""
    read_rows: Callable[[Path, Mapping[str, tuple[str, ...]], ChooseColumns], Mapping[str, Any]]
    """Reads a file for a forward pass: an array for each input. Gets the labels that have numbers, by column."""
    load_tokenizer: Callable[[bytes], Tokenizer]
    load_network: Callable[[Path], Definition]
    community: str = ""
    """The community whose orchestrators the connections lead to; '' = a network without identities."""
