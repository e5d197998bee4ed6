"""The interfaces through which the client library does I/O: connections, data files, tokenizers and model files.

:mod:`dcnr.client.wiring` passes the real implementations, and tests pass fakes.
"""

from __future__ import annotations

import secrets
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Protocol, runtime_checkable

from dcnr.base.platform.durable import Content
from dcnr.community.trust.signatures import Verify
from dcnr.compute.inference.detokenizer import Tokenizer as Tokenizer
from dcnr.ids import VNodeId
from dcnr.model.graph import Definition
from dcnr.model.lora import LoRA
from dcnr.model.recipe.columns import Wanted
from dcnr.model.recipe.dataset import Column
from dcnr.protocol.messages import Answered, Ask, Message, RowsRef
from dcnr.protocol.session.release import Release


@dataclass(frozen=True, slots=True, kw_only=True)
class ChatSplits:
    """Conversations whose split is decided already: the messages of each, by the name under which errors refer to it."""

    name: str
    train: Mapping[str, Sequence[Mapping[str, Any]]]
    validation: Mapping[str, Sequence[Mapping[str, Any]]]


DataSource = str | Path | Sequence[str | Path] | Mapping[str, Any] | Sequence[Mapping[str, Any]] | ChatSplits
"""Training data as a user gives them: a path, a glob, a dataset handle, several paths, arrays [rows, ...] by column name, or a list of
records as in a JSON Lines file."""


class HasDefinition(Protocol):
    """An object that gives a model's definition, such as a :class:`dcnr.Graph`."""

    def definition(self) -> Definition: ...


ModelLike = HasDefinition | Definition | str | Path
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

    async def put_dataset_object(self, key: str, data: Content, token: str = "") -> None:
        """Upload an object under its key in the store. Succeeds if it already exists. Weights of releases need a token."""
        ...

    async def get_dataset_object(self, key: str, token: str = "") -> bytes:
        """Read an object by its key in the store and check its sha256. Objects of sessions need a token."""
        ...

    async def columns(self, ref: RowsRef) -> dict[str, Any]:
        """Read rows of a dataset: column to array of shape [rows, ...]."""
        ...

    def answer(self, addresses: Sequence[str], request: Ask) -> AsyncGenerator[Answered]:
        """Streams a PNode's response to an inference request. Raises its refusal, or :class:`~dcnr.errors.Unreachable` if it is silent."""
        ...

    async def close(self) -> None: ...


Progress = Callable[[str, int, int], None]
"""Progress callback, which gets the current activity, the bytes that are done, and all bytes (0 = not known)."""
Understood = Mapping[str, str]
"""A summary of prepared data for the user: headings and values, in order."""
REMARKS = (
    "read as",
    "new labels",
    "similar labels",
    "left out",
    "missing",
    "held out",
    "looks like",
    "also in training",
)
"""Headings in the summary of prepared data whose entries are shown as warnings, because a user may not expect them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadOptions:
    """Options for reading and tokenizing new data: the arguments of :meth:`dcnr.client.connect.AsyncClient.add_data`."""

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
    """New dataset columns to build while reading: each name, with the file's columns that are combined into it."""
    context: int = 0
    """Longest chat example, in tokens; 0 = as the model declares."""
    positions: int | None = None
    """The highest ``context`` that the model allows; ``None`` = not known."""
    chat_columns: Wanted = field(default_factory=dict)
    """The files' names for the parts of a chat example, if they are not among ``columns``."""
    named: tuple[str, ...] = ()
    """Table columns that the model reads by name. They are kept even if they look like an index, and no range ``a..d`` includes them."""
    tokenizer_data: bytes = b""
    """Content of an existing ``tokenizer.json`` to use; ``tokenizer`` then only describes it."""
    generation: Mapping[str, Any] = field(default_factory=dict)
    """Generation defaults of the release that ``tokenizer_data`` is from, which name the separator token between documents."""
    release: Release | None = None
    """The release whose chat template goes with ``tokenizer_data``; ``None`` = the plain template."""
    labels: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    """For each column, class labels in the order in which earlier training numbered them; new data must keep these numbers."""


ChooseColumns = Callable[[Sequence[str]], tuple[Mapping[str, Sequence[str]], Collection[str]]]
"""Callback that gets a file's column names, and returns the columns of each model input, and the targets that ranges (``a..d``) skip."""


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
        """A variant of this dataset whose rows the data service reads from their remote files; ``None`` if there is none."""
        ...

    @property
    def with_columns(self) -> Callable[[Mapping[str, Column]], Prepared] | None:
        """For a table, a function that converts columns to other dtypes and shapes. It raises ``InvalidData`` if a number would change."""
        ...

    @property
    def left_out(self) -> Sequence[str]:
        """Columns of a table that are left out because they contain text; for :class:`ChatSplits`, conversations that the model cannot read."""
        ...


class Pretrained(Protocol):
    """A pretrained model from outside the network, of which a release can be made."""

    @property
    def definition(self) -> Definition: ...

    @property
    def parameters(self) -> int: ...

    @property
    def size_bytes(self) -> int:
        """Total size in bytes of the pretrained model's weight files."""
        ...

    @property
    def tokenizer(self) -> bytes:
        """Content of the pretrained model's ``tokenizer.json``; empty = there is none."""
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
        """Provenance of the weights, as in :attr:`dcnr.protocol.session.release.Release.origin`."""
        ...

    @property
    def ignored(self) -> tuple[str, ...]:
        """Settings in the pretrained model's configuration that DCNR does not know, and therefore ignores."""
        ...

    def weights(self) -> Iterator[tuple[VNodeId, bytes]]:
        """The weights of each VNode as an object of a release (:mod:`dcnr.model.state_format`), made when it is asked for."""
        ...


@runtime_checkable
class LazyWeights(Protocol):
    """A :class:`Pretrained` model whose objects need not be in memory whole."""

    def lazy_weights(self) -> Iterator[tuple[VNodeId, Content]]: ...


@runtime_checkable
class PretrainedAdapter(Protocol):
    """A LoRA adapter from outside the network, of which a release can be made if its base model is one."""

    def base_among(self, releases: Sequence[Release]) -> Release:
        """Finds the release that the adapter names as its base. Raises :class:`~dcnr.errors.UnknownName`."""
        ...

    def fitted(self, base: Release, definition: Definition, tokenizer: bytes) -> tuple[LoRA, Pretrained]:
        """Converts the adapter for ``base``, whose model and tokenizer file are given. The result has only the adapter's weights."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class Toolkit:
    """The I/O implementations that a client is given: connections, data preparation, and loaders of tokenizers and model files."""

    open_calls: Callable[[str], Calls]
    open_data: Callable[[str], DataCalls]
    prepare: Callable[[DataSource, ReadOptions, Progress], Prepared]
    """Prepares a dataset for upload; it blocks for a time that grows with the data."""
    read_rows: Callable[[Path, Mapping[str, tuple[str, ...]], ChooseColumns], Mapping[str, Any]]
    """Reads a file for a forward pass: an array for each input. Gets the labels that have numbers, by column."""
    load_tokenizer: Callable[[bytes], Tokenizer]
    load_definition: Callable[[Path], Definition]
    verify: Verify
    community: str = ""
    """Id of the community that the client connects to; '' = a network without TLS and identities."""
    as_machine: bool = False
    """Whether the client reads in the name of this machine's PNode, because the charter does not name its user."""
    random_bytes: Callable[[int], bytes] = secrets.token_bytes
