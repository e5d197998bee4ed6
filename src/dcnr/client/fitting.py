"""Finds or prepares the dataset of a new session, with the columns, dtypes and shapes that its model needs."""

from __future__ import annotations

import asyncio
import glob
import logging
import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from dcnr.base.platform.background import in_background
from dcnr.client import chat_examples, numbering
from dcnr.client.ports import REMARKS, DataCalls, DataSource, Prepared, Progress, ReadOptions, Toolkit
from dcnr.client.requests import Requests
from dcnr.client.train_options import TrainOptions
from dcnr.client.values import check_values
from dcnr.errors import CorruptObject, InvalidData, Refused, StoreUnavailable, Unavailable, UnknownName, UsageError
from dcnr.ids import DatasetId
from dcnr.model.analysis import analyse
from dcnr.model.graph import Definition
from dcnr.model.node_type import integer
from dcnr.model.positions import declared_length
from dcnr.model.recipe.columns import Choice, applied, made_of_several
from dcnr.model.recipe.dataset import Column, Manifest, listed
from dcnr.model.recipe.defaults import DataSize
from dcnr.model.recipe.fit import columns_for, context_of, conversions, fitted
from dcnr.model.recipe.recipe import Recipe
from dcnr.protocol.session.numbering import Learned

logger = logging.getLogger(__name__)

BYTE_TOKENS = 256
"""Vocabulary size of the smallest tokenizer that can be trained: one token for each byte."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DataFitter:
    """Turns the ``data`` argument of ``train`` into a stored dataset that fits the model, and chooses its columns."""

    client: Requests
    written: Definition
    """The definition of the model to train as the user wrote it, which still says which dataset columns it reads."""
    options: TrainOptions
    learned: Learned | None
    """Tokenizer and class numbers of the initial weights, if these come from a session or a release."""

    async def added(self, toolkit: Toolkit, source: DataSource, definition: Definition) -> tuple[DatasetId, Choice]:
        """Prepare a new session's files or arrays, and upload them if they fit the model, whose registered form is ``definition``."""
        options, columns, classes = self.options, self.options.columns or {}, as_names(self.options.classes)
        made = made_of_several(columns)
        mapping = {name: name if name in made else str(given) for name, given in columns.items()}
        read = applied(self.written, tuple(mapping.items()))
        reading = ReadOptions(
            tokenizer=options.tokenizer or f"bpe:{max(_vocabulary(definition), BYTE_TOKENS)}",
            named=(*(entry.column for entry in read.inputs), *(cost.target for cost in read.costs)),
            columns=made,
            chat_columns=columns,
            context=options.context,
            classes=classes,
            skip_unreadable=options.skip_unreadable,
        )
        if self.learned is not None:
            tokenized = options.tokenizer is not None
            reading = await numbering.numbered(self.client, self.learned, reading, columns, tokenized=tokenized)
        prepared = await prepare(toolkit, source, numbering.with_limit(reading, definition), options.on_progress)
        manifest = Manifest.from_bytes(prepared.manifest)
        for name, meaning in prepared.understood.items():
            if name in REMARKS or (classes and name.startswith("classes of ")) or (manifest.chat and name != "kind"):
                options.told(f"{name}: {meaning}")
        if manifest.chat is not None:
            mapping = {}  # The user's choices were for reading the files.
        if options.tokenizer is not None and manifest.tokenizer is None:
            raise UsageError("tokenizer must be left out: the data are columns, not text", argument="tokenizer")
        if manifest.tokenizer is not None:
            _check_tokenizer(reading.tokenizer, manifest.tokenizer.vocab, definition)
        convertible = prepared.with_columns is not None
        choice = columns_for(self.written, manifest, mapping, convertible=convertible, left_out=prepared.left_out)
        analysed = analyse(definition)
        if prepared.with_columns is not None and (needs := conversions(analysed, manifest.stored, choice.columns)):
            before = {column.name: (column.dtype == "int64", column.shape) for column in manifest.stored}
            changed = {n: c for n, c in needs.items() if before[n] != (c.dtype == "int64", c.shape)}
            try:
                prepared = await asyncio.to_thread(prepared.with_columns, needs)
            except InvalidData as error:
                raise InvalidData(
                    f"{error} (the model needs {_needed(needs)}; --column chooses another column)"
                ) from error
            if changed:  # Rounding numbers to fewer digits is no surprise.
                options.told(f"read as: {_needed(changed)}, as the model needs it")
            manifest = Manifest.from_bytes(prepared.manifest)
        if definition.costs:
            context_of(analysed, manifest, self.recipe(choice, manifest))
            if manifest.tokenizer is None:
                await asyncio.to_thread(check_values, analysed, choice.columns, manifest, prepared.objects)
        choice = numbering.checked(self.learned, self.written, choice, manifest)
        return await upload(self.client.data, prepared, options.on_progress), choice

    async def stored(self, source: str) -> tuple[DatasetId, Choice]:
        """Find a stored dataset. If some of its columns need other dtypes or shapes, a converted copy is used."""
        options, columns, classes = self.options, self.options.columns or {}, as_names(self.options.classes)
        if options.tokenizer is not None:
            raise UsageError(f"tokenizer must be left out: dataset {source!r} already has one", argument="tokenizer")
        if options.skip_unreadable:
            raise UsageError(f"skip_unreadable must be left out: {source!r} is no file", argument="skip_unreadable")
        if classes:
            raise UsageError(
                f"classes must be left out: dataset {source!r} is stored already. `dcnr data add --classes` numbers labels",
                argument="classes",
            )
        try:
            dataset, data = await self.client.dataset(source)
        except UnknownName:
            raise UnknownName(f"{source!r} is neither a file, nor a glob that matches files, nor a dataset") from None
        mapping = {name: given if isinstance(given, str) else ",".join(given) for name, given in columns.items()}
        manifest = Manifest.from_bytes(data)
        copied = manifest.tokenizer is None and manifest.origin is None
        choice = columns_for(self.written, manifest, mapping, convertible=copied)
        choice = numbering.checked(self.learned, self.written, choice, manifest)
        dtypes = {column.name: column.dtype for column in manifest.stored}
        needs = conversions(analyse(self.written), manifest.stored, choice.columns) if copied else {}
        # Ignored targets are only counted when integer columns are added, so none may become one here.
        needs = {name: column for name, column in needs.items() if column.dtype in ("float32", "float64", dtypes[name])}
        if needs:
            # Only here, because numpy takes long to load.
            from dcnr.client.converted import converted, existing, planned

            name = f"{manifest.name[:80]} for {self.written.name[:80]}, from {dataset[:12]}"
            plan = planned(manifest, needs, name)
            if self.written.costs:
                context_of(analyse(self.written), plan, self.recipe(choice, plan))
            copy = await existing(self.client.data, plan)
            dataset = copy or await converted(self.client.data, manifest, plan, options.on_progress)
            new = "" if copy else "new "
            options.told(f"read as: {_needed(needs)}, as the model needs it, in the {new}dataset {name!r}")
        if manifest.chat is not None:
            for name, meaning in (await chat_examples.summary(self.client, manifest)).items():
                options.told(f"{name}: {meaning}")
        return dataset, choice

    def recipe(self, choice: Choice, manifest: Manifest) -> Recipe:
        """Returns the session's recipe, with all that depends on the dataset."""
        return fitted(replace(self.options.recipe(self.size(manifest)), columns=choice.columns), manifest)

    def size(self, manifest: Manifest) -> DataSize:
        context = (self.options.context or declared_length(self.written)) if manifest.kind == "text" else 0
        return DataSize.of(manifest, context)


def as_names(given: str | Sequence[str]) -> tuple[str, ...]:
    return (given,) if isinstance(given, str) else tuple(given)


def is_files(source: str) -> bool:
    """Whether ``source`` means files: a URI, an existing path, or a glob, even if it matches nothing."""
    return "://" in source or Path(os.path.expanduser(source)).exists() or glob.has_magic(source)


async def prepare(toolkit: Toolkit, source: DataSource, reading: ReadOptions, on_progress: Progress | None) -> Prepared:
    """Prepare a dataset in a thread. Raises :class:`UsageError` for a single array."""
    if hasattr(source, "__array__"):
        raise UsageError(
            f"data: found {type(source).__name__}, expected files or a dict of arrays, which names the columns, as in "
            '{"x": features, "y": labels}'
        )
    return await in_background(lambda tell: toolkit.prepare(source, reading, tell), on_progress)


async def upload(data: DataCalls, prepared: Prepared, on_progress: Progress | None) -> DatasetId:
    """Stores a prepared dataset and returns its id. Remote tables stay in place if the data service can read them there."""
    if prepared.in_place is not None:
        try:
            return await _upload(data, prepared.in_place, on_progress)
        except (Refused, Unavailable, StoreUnavailable, InvalidData, CorruptObject) as error:
            logger.warning(
                "the rows are copied into the store, because the orchestrator, which has its own --data-from, cannot read them "
                "where they are: %s",
                error,
            )
    return await _upload(data, prepared, on_progress)


async def _upload(service: DataCalls, prepared: Prepared, on_progress: Progress | None) -> DatasetId:
    """Upload the objects that the data service does not have yet, then the manifest. A retry resumes an interrupted upload."""
    total = sum(Manifest.from_bytes(prepared.manifest).shard_sizes().values())
    done = 0
    for key in prepared.objects:
        # Large datasets are in files.
        data = await asyncio.to_thread(prepared.objects.__getitem__, key)
        await service.put_dataset_object(key, data)
        done += len(data)
        if on_progress is not None:
            on_progress("uploading", min(done, total), total)
    return DatasetId(await service.create_dataset(prepared.manifest))


def _needed(columns: Mapping[str, Column]) -> str:
    return listed(f"{c.name} {c.dtype} {list(c.shape) or ''}".rstrip() for c in columns.values())


def _check_tokenizer(tokenizer: str, tokens: int, definition: Definition) -> None:
    """Raises :class:`UsageError` if the model's embedder lacks some of the ``tokens``."""
    known = _vocabulary(definition)
    if tokens <= known or not any(node.type == "embedder" for node in definition.nodes):
        return
    trained = ", trained on this text," if tokenizer.startswith("bpe:") else ""
    smaller = f"give tokenizer bpe:{known}, or " if known >= BYTE_TOKENS else ""
    raise UsageError(
        f"tokenizer {tokenizer}{trained} has {tokens:,} tokens, but the model's vocabulary has {known:,}: {smaller}"
        f"set vocab_size to at least {tokens} in the model"
    )


def _vocabulary(definition: Definition) -> int:
    """Size of the vocabulary of the model's embedder; the default tokenizer's size if there is no embedder."""
    sizes = [integer(node.config, "vocab_size") for node in definition.nodes if node.type == "embedder"]
    return sizes[0] if sizes else 4096
