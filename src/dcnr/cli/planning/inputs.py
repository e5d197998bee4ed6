"""Finds the model and measures the data of a plan. It uploads nothing, and downloads no weights."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path

from dcnr.client.blocking import Client
from dcnr.client.fitting import BYTE_TOKENS, is_files
from dcnr.client.model_sources import outside_network
from dcnr.client.numbering import with_limit
from dcnr.client.ports import ReadOptions
from dcnr.client.train_options import TrainOptions
from dcnr.community.people.submissions import DATASET, is_frozen_name
from dcnr.compute.formats import hub
from dcnr.compute.formats.gguf.sources import GgufSource
from dcnr.compute.formats.importing import ModelDescription, read_description
from dcnr.compute.formats.sources import is_published
from dcnr.errors import InvalidData, UnknownName, Unreachable, UsageError
from dcnr.model.analysis import analyse
from dcnr.model.io.yaml_file import load_analysed
from dcnr.model.metrics import predicts_tokens
from dcnr.model.model import Model
from dcnr.model.positions import declared_length
from dcnr.model.recipe.chat import default_held_out
from dcnr.model.recipe.dataset import Manifest
from dcnr.model.recipe.defaults import DataSize
from dcnr.model.recipe.fit import fitted
from dcnr.model.recipe.recipe import Recipe
from dcnr.protocol.session.release import Release, tokenizer_of

ASSUMED_EXAMPLES, ASSUMED_TOKENS = 1000, 512
"""The dataset that is assumed without ``--data``."""
_CHARACTERS_PER_TOKEN = 3.5
"""Between English and German prose, with the tokenizers of the recommended models."""
_TEMPLATE_TOKENS = 45
"""Tokens that a chat template adds to an example: measured 30 for SmolLM2, and 65 for SmolLM3."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PlannedModel:
    """A model, and the release with whose weights its training would begin, if there is one."""

    written: Model
    release: Release | None = None
    weights_bytes: int = 0
    """Size of the release's weights, as they are stored."""
    stored: bool = True
    """Whether the network's store has the release already."""
    tokenizer: bytes = b""


@dataclass(frozen=True, slots=True, kw_only=True)
class PlannedData:
    """The size of a dataset. Without a ``manifest``, it is only assumed."""

    size: DataSize
    manifest: Manifest | None = None
    stored: bool = False
    """Whether the network's store has the dataset already."""
    is_submitted: bool = False
    """Whether the dataset is made of the community's submissions."""


def planned_model(name: str, connect: Callable[[], Client], *, offline: bool) -> PlannedModel:
    """Finds a model file, a model or release of the network, a GGUF model, or a model on the hub. ``offline``: there may be no network."""
    if Path(name).is_file() and not is_published(name):
        return PlannedModel(written=load_analysed(Path(name)))
    try:
        net = connect()
    except (Unreachable, UsageError):
        if not offline or not is_published(name):
            raise
        net = None
    found = outside_network(name, net)
    if not isinstance(found, str):
        return _published(found)
    assert net is not None
    try:
        return PlannedModel(written=analyse(net.network(found)[1]))
    except UnknownName:
        if (known := net.named_release(found)) is None:
            raise
    release = known.release
    return PlannedModel(
        written=analyse(net.network(release.network)[1]),
        release=release,
        weights_bytes=release.size_bytes,
        tokenizer=net.weights(known.id).tokenizer,
    )


def _published(source: hub.OnHub | GgufSource) -> PlannedModel:
    model: ModelDescription
    if isinstance(source, GgufSource):
        from dcnr.compute.formats.gguf.importing import read_gguf

        model = read_gguf(source)
    elif source.is_adapter:
        raise UsageError(
            f"{source.name} is an adapter: plan for its base model, or import it with `dcnr model import-hf`"
        )
    else:
        model = read_description(hub.describe(source), source.size_bytes)
    written = analyse(model.definition)
    release = Release(
        name=source.name,
        network=written.id,
        network_name=written.definition.name,
        weights={},
        chat_template=model.chat_template,
        generation=model.generation,
    )
    return PlannedModel(
        written=written, release=release, weights_bytes=model.size_bytes, stored=False, tokenizer=model.tokenizer
    )


def planned_data(
    model: PlannedModel,
    options: TrainOptions,
    connect: Callable[[], Client],
    on_progress: Callable[[str, int, int], None] | None = None,
) -> PlannedData:
    """Reads the files of ``options.data`` as ``dcnr train`` would, or the manifest of a stored dataset. The size of a community's
    approved examples is estimated."""
    source, length = str(options.data), options.context or declared_length(model.written.definition)
    if not source:
        tokens = length if options.context or options.lora is None else min(length, ASSUMED_TOKENS)
        tokens *= predicts_tokens(model.written)
        return PlannedData(size=DataSize(train=ASSUMED_EXAMPLES, validation=0, mean_tokens=tokens, chat=False))
    if stored := not is_files(source):
        try:
            manifest = Manifest.from_bytes(connect().dataset(source)[1])
        except UnknownName:
            if source == DATASET:
                return approved_data(*connect().approved_size())
            raise UnknownName(f"{source!r} is neither a file, nor a glob that matches files, nor a dataset") from None
    else:
        from dcnr.client.wiring import TOOLKIT

        reading = ReadOptions(
            tokenizer=f"bpe:{max(tokenizer_of(model.written.definition, '').vocab, BYTE_TOKENS)}",
            chat_columns=options.columns or {},
            context=options.context,
            tokenizer_data=model.tokenizer,
            generation={} if model.release is None else model.release.generation,
            release=model.release,
        )
        prepared = TOOLKIT.prepare(
            source, with_limit(reading, model.written.definition), on_progress or (lambda *_: None)
        )
        manifest = Manifest.from_bytes(prepared.manifest)
    size = DataSize.of(manifest, length if manifest.kind == "text" else 0)
    return PlannedData(size=size, manifest=manifest, stored=stored, is_submitted=is_frozen_name(manifest.name))


def approved_data(examples: int, mean_characters: float) -> PlannedData:
    """Estimates the dataset of a community's approved examples before it is frozen. Raises :class:`InvalidData` if there is none."""
    if not examples:
        raise InvalidData("no example is approved yet: leave out --data to plan with assumed examples")
    held, tokens = default_held_out(examples), _TEMPLATE_TOKENS + mean_characters / _CHARACTERS_PER_TOKEN
    size = DataSize(train=examples - held, validation=held, mean_tokens=tokens, chat=True, longest=round(tokens))
    return PlannedData(size=size, is_submitted=True)


def planned_recipe(options: TrainOptions, data: PlannedData) -> Recipe:
    """Returns the recipe that ``dcnr train`` would choose. Without LoRA and without a length, it has one step."""
    if options.lora is None and options.steps is None and options.epochs is None:
        options = replace(options, steps=1)
    recipe = options.recipe(data.size)
    if data.manifest is not None:
        return fitted(recipe, data.manifest)
    return recipe if options.lora is None else replace(recipe, context=int(data.size.mean_tokens))
