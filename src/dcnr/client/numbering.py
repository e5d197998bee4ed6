"""Reads new data with the tokenizer and the class numbers of a session, so that its weights can be trained on them."""

from __future__ import annotations

from dataclasses import replace

from dcnr.client.ports import ReadOptions
from dcnr.client.requests import Requests
from dcnr.errors import CorruptObject, NotFound, UnknownName
from dcnr.model.analysis import analyse
from dcnr.model.graph import Definition
from dcnr.model.positions import declared_length, positions
from dcnr.model.recipe.columns import Choice, Wanted
from dcnr.model.recipe.dataset import Manifest, tokenizer_key
from dcnr.model.recipe.fit import sized
from dcnr.protocol.session.numbering import Learned, check_numbers, check_template
from dcnr.protocol.session.record import Record


async def learned(client: Requests, name: str) -> Learned:
    """Fetches the tokenizer and class numbers of a session or release, by id, name or id prefix. Raises :class:`UnknownName`."""
    try:
        info = await client.find(name)
    except UnknownName:
        if (named := await client.named_release(name)) is None:
            raise
        release = named.release
        return Learned(
            name=release.name,
            kind="release",
            tokenizer=release.reads,
            generation=release.generation,
            release=release,
            columns=release.columns,
            definition=(await client.network(release.network))[1],
            manifest=await _manifest(client, release.dataset),
        )
    record, base = Record.from_bytes(info.record), await client.base_release(info)
    return Learned(
        name=name,
        tokenizer=record.tokenizer,
        generation={} if base is None else base.generation,
        release=base,
        columns=record.recipe.columns,
        definition=(await client.network(record.network))[1],
        manifest=await _manifest(client, record.dataset),
    )


async def _manifest(client: Requests, dataset: str) -> Manifest | None:
    try:
        return Manifest.from_bytes((await client.dataset(dataset))[1]) if dataset else None
    except (UnknownName, CorruptObject):
        return None


async def like(client: Requests, name: str, reading: ReadOptions) -> ReadOptions:
    """Returns ``reading`` with the tokenizer and class numbers of a session or release. Raises :class:`NotFound` if they were deleted."""
    source = await learned(client, name)
    if source.manifest is None and not source.tokenizer:
        raise NotFound(
            f"the dataset of {source} was deleted, and the numbers of its classes with it: add the same files again"
        )
    return with_limit(await numbered(client, source, reading, reading.columns), source.definition)


def with_limit(reading: ReadOptions, definition: Definition) -> ReadOptions:
    """Returns ``reading`` with a model's length limits for chat examples. Raises :class:`InvalidNetwork` if its ``context`` is too long."""
    model = sized(analyse(definition), reading.context)
    return replace(reading, context=declared_length(model.definition), positions=positions(model))


async def numbered(
    client: Requests, source: Learned, reading: ReadOptions, columns: Wanted, *, tokenized: bool = False
) -> ReadOptions:
    """Returns ``reading`` with the class numbers of ``source`` and, unless the user has chosen one (``tokenized``), its tokenizer."""
    reading = replace(reading, labels=source.labels(columns))
    if tokenized or not source.tokenizer:
        return reading
    data = await client.data.get_dataset_object(tokenizer_key(source.tokenizer))
    return replace(
        reading, tokenizer=f"of {source}", tokenizer_data=data, generation=source.generation, release=source.release
    )


def checked(source: Learned | None, definition: Definition, choice: Choice, manifest: Manifest) -> Choice:
    """Checks a dataset's tokens, classes and chat template against those of the initial weights (``source``), if there are any. Returns
    ``choice`` with any warnings."""
    remarks = [] if source is None else check_numbers(source, definition, choice.columns, manifest)
    return replace(choice, remarks=(*choice.remarks, *remarks, *check_template(source, manifest)))
