"""Reads models from folders in the format of ``transformers``."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import numpy as np

from dcnr.compute.formats.common_fields import DROPOUT, check_common, unknown_fields
from dcnr.compute.formats.decoder import DecoderSpec, build, shown_size
from dcnr.compute.formats.families import family_of
from dcnr.compute.formats.family import Family
from dcnr.compute.formats.fields import CONFIG, ConfigFields
from dcnr.compute.formats.hub_cache import origin_of
from dcnr.compute.formats.layout import HEAD, tensors, unused_tensors
from dcnr.compute.formats.lazy_object import LazyObject
from dcnr.compute.formats.model_card import exported_origin
from dcnr.compute.formats.small_files import file_in, read_generation, read_json, read_licence, read_template, some
from dcnr.compute.formats.tensor_map import TensorMap, joined
from dcnr.compute.formats.tokenizer_files import read_tokenizer
from dcnr.compute.formats.weight_files import DTYPES, Array, FileTensor, finite, row_chunks, stored_tensors
from dcnr.compute.formats.wrappers import bare_name, model_type_of, text_config
from dcnr.compute.inference.sampling_defaults import not_followed
from dcnr.errors import InvalidData, UsageError
from dcnr.ids import VNodeId
from dcnr.model.analysis import analyse
from dcnr.model.graph import Definition
from dcnr.model.model import Model
from dcnr.model.state_format import encode_header

CONTEXT = 1024
"""Cap on the default row length of sessions. Many models take far longer sequences, for which most machines lack memory in training."""
LAYOUT = "layout"
"""Key in a release's origin: the ``model_type`` of an imported model whose modules have other names than those of its export."""
_BUFFERS = (".attn.bias", ".attn.masked_bias", "rotary_emb.inv_freq")
"""Name suffixes of the buffers in old files, which are not weights and are ignored."""
_QUERY_SCALING = "beyond it, the model scales its queries by their position, which is not supported"


@dataclass(frozen=True, slots=True, kw_only=True)
class ModelDescription:
    """The attributes of the client library's port ``Pretrained``. Subclasses add the weights."""

    definition: Definition = field(repr=False)
    """The model's validated graph, in float32."""
    parameters: int = 0
    size_bytes: int = 0
    """Total size of the weight files."""
    tokenizer: bytes = field(default=b"", repr=False)
    """Content of ``tokenizer.json``; empty = none."""
    chat_template: str = field(default="", repr=False)
    generation: Mapping[str, Any] = field(default_factory=dict)
    """Generation defaults, as in :attr:`dcnr.protocol.session.release.Release.generation`; ``eos_token_id`` is a list."""
    licence: str = ""
    origin: Mapping[str, str | int] = field(default_factory=dict)
    ignored: tuple[str, ...] = ()
    """Fields of ``config.json`` that DCNR does not know, and therefore ignores."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Folder(ModelDescription):
    """A pretrained model in a local ``transformers`` folder. Implements the port ``Pretrained`` of the client library."""

    remarks: tuple[str, ...]
    """Further notes on the import for the user, as sentences."""
    model: Model = field(repr=False, compare=False)
    """The analyzed :attr:`definition`."""
    _tensors: tuple[TensorMap, ...] = field(repr=False)
    _stored: Mapping[str, FileTensor] = field(repr=False)

    def weights(self) -> Iterator[tuple[VNodeId, bytes]]:
        """Yields each VNode's weights as a state object (:mod:`dcnr.model.state_format`). Raises :class:`InvalidData`."""
        for vnode in dict.fromkeys(tensor.vnode for tensor in self._tensors):
            yield vnode, self.object_of(vnode)

    def lazy_weights(self) -> Iterator[tuple[VNodeId, LazyObject]]:
        """Like :meth:`weights`, but large tensors that need no conversion stay in their mapped files until they are sliced."""
        for vnode in dict.fromkeys(tensor.vnode for tensor in self._tensors):
            header, arrays = _serialized(self.parameters_of(vnode))
            pieces = ((rows.nbytes, rows.tobytes) for array in arrays for rows in row_chunks(array))
            yield vnode, LazyObject(header, pieces)
            del arrays  # Converted experts can take gigabytes, which the next VNode needs.

    def object_of(self, vnode: VNodeId) -> bytes:
        """Returns one VNode's weights as a state object. Raises :class:`InvalidData`."""
        return weight_object(self.parameters_of(vnode))

    @property
    def paths(self) -> list[Path]:
        """The files with the weights."""
        return sorted({tensor.path for tensor in self._stored.values()})

    def parameters_of(self, vnode: VNodeId) -> dict[str, Array]:
        """Returns a VNode's parameters in the dtypes of the files. Raises :class:`InvalidData`."""
        return _parameters((tensor for tensor in self._tensors if tensor.vnode == vnode), self._stored)


def read_definition(
    folder: Path, *, name: str = "", context: int | None = None, context_most: int = CONTEXT
) -> Definition:
    """Read only the model's graph, for which ``config.json`` is enough. Raises the errors of :func:`read_pretrained`."""
    return _read_config(folder, context, context_most).network(name).definition


def read_description(folder: Path, size_bytes: int) -> ModelDescription:
    """Read all that needs no weights: the graph, the tokenizer and the chat template. ``size_bytes``: of the weight files."""
    config = _read_config(folder, None, CONTEXT)
    tokenizer = read_tokenizer(folder, config.outer, config.decoder.vocab)
    return ModelDescription(
        definition=config.network("").definition,
        size_bytes=size_bytes,
        tokenizer=tokenizer.data,
        chat_template=read_template(folder),
        generation={**read_generation(folder, config.values), **tokenizer.generation},
    )


def read_pretrained(
    folder: Path,
    *,
    name: str = "",
    context: int | None = None,
    context_most: int = CONTEXT,
    origin: Mapping[str, str | int] | None = None,
) -> Folder:
    """Read a ``transformers`` folder. The weights stay in their files until :meth:`Folder.weights` is called.

    ``name`` defaults to family and size, as in ``gpt2-124m``. ``context``, the sequence length, defaults to the model's maximum, capped at
    ``context_most``. ``origin`` defaults to the folder's name, or to name and commit of a snapshot in the hub's cache. Raises
    :class:`InvalidNetwork` for an unsupported model, :class:`InvalidData` for bad files, :class:`UsageError` for a bad ``context``.
    """
    config = _read_config(folder, context, context_most)
    stored, size = stored_tensors(folder)
    unused = unused_tensors(config.family, config.decoder)
    stored = {bare_name(key, config.family.prefix): tensor for key, tensor in stored.items()}
    stored = {key: tensor for key, tensor in stored.items() if key not in unused}
    config = replace(config, decoder=replace(config.decoder, tied=_is_tied(config, stored)))
    model = config.network(name)
    # Which of the two forms of the experts a file has depends on the program that saved it.
    experts = "fused" if any(key.endswith("experts.gate_up_proj") for key in stored) else "separate"
    mappings = tuple(tensors(replace(config.family, experts=experts), config.decoder))
    _check(folder, model, mappings, stored)
    tokenizer = read_tokenizer(folder, config.outer, config.decoder.vocab)
    remarks = list(tokenizer.remarks)
    dropout = [name for name, rate in config.values.items() if name in DROPOUT and rate]
    if dropout:
        remarks.append(
            f"neither inference nor training use dropout, so these fields have no effect: {', '.join(dropout)}"
        )
    if config.cut_at:
        remarks.append(f"the context length is {config.cut_at:,}: {_QUERY_SCALING}")
    generation = {**read_generation(folder, config.values), **tokenizer.generation}
    if ignored := not_followed(generation):
        remarks.append(
            f"these defaults for generated text are kept for the export, but not followed here: {', '.join(ignored)}"
        )
    renamed = config.values is not config.outer or not config.family.exported
    layout = {LAYOUT: model_type_of(config.outer)} if renamed else {}
    return Folder(
        definition=model.definition,
        parameters=model.parameter_count,
        size_bytes=size,
        tokenizer=tokenizer.data,
        chat_template=read_template(folder),
        generation=generation,
        licence=read_licence(folder),
        origin={**(origin or origin_of(folder)), **layout, **exported_origin(folder)},
        ignored=config.ignored,
        remarks=tuple(remarks),
        model=model,
        _tensors=mappings,
        _stored=stored,
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class _ParsedConfig:
    """A parsed ``config.json``: its raw values, family and architecture, and the chosen context length."""

    outer: Mapping[str, Any]
    values: Mapping[str, Any]
    """The config of the language model, which in a multimodal model is a part of ``outer``."""
    family: Family
    decoder: DecoderSpec
    context: int
    cut_at: int
    """The longest sequence that the family supports, if the config allows longer ones; otherwise 0."""
    ignored: tuple[str, ...]

    def network(self, name: str) -> Model:
        return decoder_model(self.family, self.decoder, self.context, name)


def decoder_model(family: Family, decoder: DecoderSpec, context: int, name: str = "") -> Model:
    """Builds and validates a model's graph. ``name`` defaults to family and size."""
    if name:
        return analyse(build(decoder, name, context).definition())
    made = analyse(build(decoder, family.model_type, context).definition())
    name = f"{family.model_type.removesuffix('_text')}-{shown_size(made.parameter_count)}"
    return analyse(replace(made.definition, name=name))


def chosen_context(fields: ConfigFields, decoder: DecoderSpec, context: int | None, context_most: int) -> int:
    """Returns the row length of a model's sessions. Raises :class:`UsageError` if the model has fewer positions than ``context``."""
    positions, limit = decoder.positions, fields.name("max_position_embeddings")
    if context is not None and not 1 <= context <= positions:
        limit = limit if positions == fields.size("max_position_embeddings") else _QUERY_SCALING
        raise UsageError(f"context: found {context}, expected 1 to {positions} ({limit})", argument="context")
    return context or min(positions, context_most)


def _read_config(folder: Path, context: int | None, context_most: int) -> _ParsedConfig:
    path = file_in(folder, CONFIG)
    if not path.is_file():
        found = "a file" if folder.is_file() else f"no {CONFIG}" if folder.is_dir() else "no such folder"
        raise InvalidData(f"{folder}: found {found}, expected a folder in the format of transformers, with {CONFIG}")
    outer = read_json(path)
    values = text_config(outer)
    family = family_of(values)
    fields: ConfigFields = family.fields(values)
    decoder = family.read(fields)
    context = chosen_context(fields, decoder, context, context_most)
    cut_at = decoder.positions if decoder.positions < fields.size("max_position_embeddings") else 0
    window = check_common(values, fields.known, context)
    if window is not None and not decoder.learned_positions:
        decoder = replace(decoder, positions=min(decoder.positions, window))
    return _ParsedConfig(
        outer=outer,
        values=values,
        family=family,
        decoder=decoder.within(decoder.positions),
        context=context,
        cut_at=cut_at,
        ignored=unknown_fields(values, fields.known),
    )


def _is_tied(config: _ParsedConfig, stored: Mapping[str, FileTensor]) -> bool:
    """Whether the head is tied to the embedding. If the files have both, their values decide, as in ``transformers``."""
    embedding = next(tensors(config.family, config.decoder)).name
    first, second = stored.get(embedding), stored.get(f"{HEAD}.weight")
    if not config.decoder.tied or first is None or second is None:
        return config.decoder.tied
    same = (first.dtype, first.shape) == (second.dtype, second.shape)
    if not same or first.dtype not in DTYPES or len(first.shape) != 2:
        return False
    # Row by row, because a comparison of whole tables takes a gigabyte.
    return all(map(np.array_equal, first.read(), second.read()))


def _check(folder: Path, model: Model, expected: tuple[TensorMap, ...], stored: Mapping[str, FileTensor]) -> None:
    """Raises :class:`InvalidData` unless the files have exactly the model's tensors, with the right shapes and supported dtypes."""
    known = {tensor.name for tensor in expected}
    weights = (name for name in stored if name in known or not (name.endswith(_BUFFERS) or name == f"{HEAD}.weight"))
    check_tensors(str(folder), CONFIG, model, expected, {name: stored[name].shape for name in weights})
    for tensor in expected:
        actual = stored[tensor.name]
        if actual.dtype not in DTYPES:
            raise InvalidData(
                f"{actual.path}: {tensor.name}: found dtype {actual.dtype}, expected {', '.join(DTYPES)}: quantized weights are "
                "not supported"
            )


def check_tensors(
    where: str, config: str, model: Model, expected: Sequence[TensorMap], shapes: Mapping[str, tuple[int, ...]]
) -> None:
    """Raises :class:`InvalidData` unless ``shapes`` are exactly those of the model's tensors. ``config`` names what describes the model."""
    missing = [tensor.name for tensor in expected if tensor.name not in shapes]
    if missing:
        raise InvalidData(f"{where}: found no tensor {some(missing)}, expected all weights that {config} describes")
    known = {tensor.name for tensor in expected}
    surplus = [name for name in shapes if name not in known]
    if surplus:
        raise InvalidData(f"{where}: found also {some(surplus)}, expected only weights that {config} describes")
    for tensor in expected:
        actual, shape = shapes[tensor.name], tensor.file_shape(model.vnodes[tensor.vnode])
        if actual != shape:
            raise InvalidData(
                f"{where}: {tensor.name}: found shape {list(actual)}, expected {list(shape)}, which follows from {config}"
            )


def _parameters(parts: Iterator[TensorMap], stored: Mapping[str, FileTensor]) -> dict[str, Array]:
    """Assembles a VNode's parameters from their tensors in the files."""
    slices: dict[str, dict[int, Array]] = {}
    for tensor in parts:
        file, by_columns = stored[tensor.name], tensor.share is not None and tensor.share[0] == 1
        for parameter, first, values in tensor.pieces(file.read(scattered=by_columns)):
            slices.setdefault(parameter, {})[first] = finite(values, f"{file.path}: {tensor.name}")
    return {parameter: joined([pieces[first] for first in sorted(pieces)]) for parameter, pieces in slices.items()}


def weight_object(parameters: Mapping[str, Array]) -> bytes:
    """Serializes a VNode's parameters as a state object of a release."""
    header, arrays = _serialized(parameters)
    # The joined pieces are the only copy.
    return b"".join([header, *(np.ascontiguousarray(array).data for array in arrays)])


def _serialized(parameters: Mapping[str, Array]) -> tuple[bytes, list[Array]]:
    """Returns the header of a VNode's state object, and the arrays that follow it."""
    names = {np.dtype(dtype): name for name, dtype in DTYPES.items()}
    ordered = sorted((f"param.{name}", array) for name, array in parameters.items())
    header = encode_header([(key, names[array.dtype], array.shape) for key, array in ordered])
    return header, [array for _, array in ordered]
