"""Reads a GGUF model for a release. Its matrices keep their bytes, and only their rows are arranged as DCNR's parameters need them."""

from __future__ import annotations

import io
import math
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any

import gguf
import numpy as np

from dcnr.compute.formats import hub
from dcnr.compute.formats.fields import CONFIG, one_of
from dcnr.compute.formats.gguf.architecture import config_fields, family_in, read_decoder
from dcnr.compute.formats.gguf.dialects import text_model, unmerged
from dcnr.compute.formats.gguf.layout import gguf_tensors, is_matrix, unread_tensors
from dcnr.compute.formats.gguf.reader import GgufTensor, read_header
from dcnr.compute.formats.gguf.sources import GgufSource, on_hub
from dcnr.compute.formats.gguf.tokenizer import TextParts, file_template, read_text
from dcnr.compute.formats.gguf.usual_templates import usual_format
from dcnr.compute.formats.importing import CONTEXT, ModelDescription, check_tensors, chosen_context, decoder_model
from dcnr.compute.formats.lazy_object import LazyObject, Piece
from dcnr.compute.formats.tensor_map import TensorMap
from dcnr.compute.formats.weight_files import Array
from dcnr.compute.inference.chat.templates import PLAIN
from dcnr.compute.inference.special_tokens import END_OF_TURN
from dcnr.errors import InvalidData, InvalidNetwork
from dcnr.ids import VNodeId
from dcnr.model.analysis import analyse
from dcnr.model.model import Model, VNodeInfo
from dcnr.model.positions import declared_length
from dcnr.model.recipe.release_metadata import GGUF_TRAINED, TEMPLATE_CHARACTERS, TOKENIZER_CONFIG, TRAINED
from dcnr.model.state_format import encode_header, weight_entry
from dcnr.model.tensor_types import TENSOR_TYPES, with_tensor_types

_CHUNK_BYTES = 1 << 22
"""Size of the rows that are read at once, so that a tensor is in memory only as part of its VNode's object."""
_TEXT_CHARACTERS = 200
GIVEN_TEMPLATE = "given_template"
"""Key in a release's origin, which is there if the user has chosen its chat template."""
_TEMPLATE_OPTION = "`dcnr model import-gguf --chat-template`"
_FILE_TYPES = {str(kind.value): kind.name.partition("_")[2] for kind in gguf.LlamaFileType if kind.name != "GUESSED"}


@dataclass(frozen=True, slots=True, kw_only=True)
class GgufImport(ModelDescription):
    """A pretrained model in a GGUF file. Once it is :meth:`fetched`, it implements the port ``Pretrained`` of the client library."""

    remarks: tuple[str, ...]
    """Notes on the import for the user, as sentences."""
    model: Model = field(repr=False, compare=False)
    """The analyzed :attr:`definition`."""
    _source: GgufSource = field(repr=False)
    _tensors: tuple[tuple[TensorMap, GgufTensor], ...] = field(repr=False)

    def fetched(self, progress: hub.Progress | None = None) -> GgufImport:
        """Downloads the model if it is on the hub, checks all of its weights, and completes its origin. Raises :class:`InvalidData`."""
        model, done = self, 0
        if self._source.on_hub is not None:
            hub.download(self._source.on_hub, progress)
            model = read_gguf(on_hub(self._source.on_hub), context=declared_length(self.definition))
        for mapping, tensor in {pair[0].name: pair for pair in model._tensors}.values():
            for rows in _chunks(mapping, tensor):
                done += rows.nbytes
                if progress is not None:
                    progress("reading", done, model.size_bytes)
        origin = {**model._source.origin(), **self.origin}
        return replace(model, origin=origin, chat_template=self.chat_template, remarks=self.remarks)

    def weights(self) -> Iterator[tuple[VNodeId, bytes]]:
        """Yields each VNode's weights as a state object (:mod:`dcnr.model.state_format`). Raises :class:`InvalidData`."""
        for vnode in dict.fromkeys(mapping.vnode for mapping, _ in self._tensors):
            yield vnode, self.object_of(vnode)

    def lazy_weights(self) -> Iterator[tuple[VNodeId, bytes | LazyObject]]:
        """Like :meth:`weights`, but embeddings, heads and other matrices that need no conversion stay in the file until they are sliced."""
        for vnode in dict.fromkeys(mapping.vnode for mapping, _ in self._tensors):
            yield vnode, _lazy_object(self.model.vnodes[vnode], self._tensors_of(vnode)) or self.object_of(vnode)

    def object_of(self, vnode: VNodeId) -> bytes:
        """Returns one VNode's weights as a state object. Raises :class:`InvalidData`."""
        return _object(self.model.vnodes[vnode], self._tensors_of(vnode))

    def _tensors_of(self, vnode: VNodeId) -> dict[TensorMap, GgufTensor]:
        return {mapping: tensor for mapping, tensor in self._tensors if mapping.vnode == vnode}

    @property
    def paths(self) -> list[Path]:
        """The files with the weights, once they are on the disk."""
        return [Path(part.name) for part in self._source.parts]


def _lazy_object(info: VNodeInfo, tensors: Mapping[TensorMap, GgufTensor]) -> LazyObject | None:
    """Returns a VNode's object if each of its parameters is an unchanged tensor of the file, otherwise ``None``."""
    specs = sorted(info.parameters, key=lambda spec: spec.name)
    unchanged = {
        mapping.parts: _share(mapping, tensor)
        for mapping, tensor in tensors.items()
        if mapping.rows is None and is_matrix(info, mapping)
    }
    pieces: list[Piece] = []
    for spec in specs:
        whole_parameter = ((spec.name, 0, spec.shape[0]),)
        if (tensor := unchanged.get(whole_parameter)) is None:
            return None
        entry_bytes = tensor.size_bytes // tensor.shape[0]
        pieces += [
            (count * entry_bytes, partial(_read_bytes, tensor, first, count)) for first, count in _ranges(tensor)
        ]
    return LazyObject(encode_header([weight_entry(spec) for spec in specs]), pieces)


def _read_bytes(tensor: GgufTensor, first: int, count: int) -> bytes:
    return tensor.rows(first, count).tobytes()


def _object(info: VNodeInfo, tensors: Mapping[TensorMap, GgufTensor]) -> bytes:
    specs = sorted(info.parameters, key=lambda spec: spec.name)
    stream = io.BytesIO()  # It hands over its buffer without a copy.
    end, places = stream.write(encode_header([weight_entry(spec) for spec in specs])), {}
    for spec in specs:
        places[spec.name] = end
        end += TENSOR_TYPES[spec.tensor_type or "F32"].row_bytes(math.prod(spec.shape))
    stream.seek(end - 1)
    stream.write(b"\0")
    for mapping, tensor in tensors.items():
        with stream.getbuffer() as buffer:
            _copy_rows(mapping, _share(mapping, tensor), buffer, places, matrix=is_matrix(info, mapping))
    return stream.getvalue()


def _copy_rows(
    mapping: TensorMap, tensor: GgufTensor, buffer: memoryview, places: Mapping[str, int], *, matrix: bool
) -> None:
    """Writes a tensor's rows into the parameters, which begin at ``places`` in ``buffer``. A ``matrix`` keeps its type."""
    order, done = mapping.row_order(), 0
    for chunk in _chunks(mapping, tensor):
        rows = chunk.reshape(-1, tensor.size_bytes // mapping.row_count)
        rows = rows if matrix else mapping.from_file(_values(rows, tensor)).view(np.uint8)
        targets, done = order[done : done + len(rows)], done + len(rows)
        for parameter, first, count in mapping.parts:
            inside = (targets >= 0) & (targets < count)
            stored: Array = np.ndarray((first + count, rows.shape[1]), np.uint8, buffer, places[parameter])
            stored[first + targets[inside]] = rows[inside]
            targets = targets - count


def _share(mapping: TensorMap, tensor: GgufTensor) -> GgufTensor:
    """Returns the part of a tensor that belongs to the mapping's VNode."""
    axis, index, count = mapping.share or (0, 0, 1)
    if count == 1:
        return tensor
    size = tensor.shape[axis] // count
    return tensor.piece(axis, index * size, size)


def _ranges(tensor: GgufTensor) -> Iterator[tuple[int, int]]:
    """Yields the ranges of a tensor's first dimension that are read at once, each as its first entry and their number."""
    step = max(1, _CHUNK_BYTES // (tensor.stride_bytes or tensor.size_bytes // tensor.shape[0]))
    for first in range(0, tensor.shape[0], step):
        yield first, min(step, tensor.shape[0] - first)


def _chunks(mapping: TensorMap, tensor: GgufTensor) -> Iterator[Array]:
    """Yields the bytes of a tensor, some entries of its first dimension at a time. Raises :class:`InvalidData` for impossible values."""
    for first, count in _ranges(tensor):
        rows = tensor.rows(first, count)
        if mapping.negative_exp and (_values(rows, tensor) >= 0).any():
            raise InvalidData(f"{tensor.part.name}: {tensor.name}: found 0 or more, expected negative numbers")
        yield rows


def _values(rows: Array, tensor: GgufTensor) -> Array:
    return gguf.dequantize(rows, gguf.GGMLQuantizationType[tensor.type])


def read_gguf(
    source: GgufSource, *, context: int | None = None, context_most: int = CONTEXT, chat_template: str | None = None
) -> GgufImport:
    """Reads all that a GGUF model's header says, which needs no download. ``chat_template`` replaces that of the file; '' = none. Other
    arguments and errors: as :func:`~dcnr.compute.formats.importing.read_pretrained`."""
    header = text_model(read_header(source.parts))
    metadata, where = header.metadata, str(source.place.get("ollama", source.parts[0].name))
    with _about(where):
        family = family_in(metadata)
        fields = config_fields(family, header)
        spec = read_decoder(family, fields, header)
        text = read_text(metadata, spec.vocab)
        template, template_remark = _chosen_template(text, metadata, source, chat_template)
        text = text.with_template(template)
        if len(text.chat_template) > TEMPLATE_CHARACTERS:
            raise InvalidData(f"found a chat template of more than {TEMPLATE_CHARACTERS:,} characters")
        unread = unread_tensors(family, spec)
        stored = {name: tensor for name, tensor in header.tensors.items() if name not in unread}
        if others := sorted({tensor.type for tensor in stored.values()} - TENSOR_TYPES.keys()):
            found = f"found tensors of the type {' and '.join(others[:5])}, expected {one_of(TENSOR_TYPES)}"
            raise InvalidData(f"{found}: fetch {source.instead} instead")
        model = decoder_model(family, spec, chosen_context(fields, spec, context, context_most))
    mappings = tuple(gguf_tensors(family, spec))
    shapes = {one.name: one.file_shape(model.vnodes[one.vnode]) for one in mappings}
    stored = unmerged(stored, shapes)
    check_tensors(where, "its metadata", model, mappings, {name: tensor.shape for name, tensor in stored.items()})
    types: dict[VNodeId, dict[str, str]] = {}
    for mapping in mappings:
        tensor = _share(mapping, stored[mapping.name])
        if is_matrix(model.vnodes[mapping.vnode], mapping):
            types.setdefault(mapping.vnode, {}).update((name, tensor.type) for name, _, _ in mapping.parts)
        elif len(tensor.shape) == 1 and TENSOR_TYPES[tensor.type].quantized:
            raise InvalidData(f"{where}: {tensor.name}: found the type {tensor.type}, expected F32, F16 or BF16")
    licence = _text(metadata, "license")
    largest = max(stored.values(), key=lambda tensor: tensor.size_bytes if tensor.name.startswith("blk.") else 0)
    origin = {"quantization": _FILE_TYPES.get(str(metadata.get("general.file_type")), largest.type)}
    if base := hub.hub_name(_text(metadata, "base_model.0.repo_url"))[0] or _text(metadata, "base_model.0.name"):
        origin["base_model"] = base
    if chat_template is not None:
        origin[GIVEN_TEMPLATE] = "yes"
    if GGUF_TRAINED in metadata:
        origin[TRAINED] = "yes"
    definition = with_tensor_types(model.definition, types)
    return GgufImport(
        definition=definition,
        parameters=model.parameter_count,
        size_bytes=sum(tensor.size_bytes for tensor in stored.values()),
        tokenizer=text.tokenizer,
        chat_template=text.chat_template,
        generation=text.generation,
        licence=(licence == "other" and _text(metadata, "license.name"))
        or licence
        or (source.on_hub.licence if source.on_hub else ""),
        origin=origin,
        remarks=(*source.remarks, *text.remarks, *filter(None, [template_remark])),
        model=analyse(definition),
        _source=source,
        _tensors=tuple((mapping, stored[mapping.name]) for mapping in mappings),
    )


def imported_template(source: GgufSource) -> str:
    """Returns the chat template that an import of a model chooses, '' = none. Its tensors need not be supported."""
    metadata = text_model(read_header(source.parts)).metadata
    tokens = metadata.get("tokenizer.ggml.tokens")
    with _about(source.name):
        if (template := file_template(metadata)) or not isinstance(tokens, list):
            return template
        return _chosen_template(read_text(metadata, len(tokens)), metadata, source, None)[0]


def _chosen_template(
    text: TextParts, metadata: Mapping[str, Any], source: GgufSource, given: str | None
) -> tuple[str, str]:
    """Returns the chat template of an import, which is the given one, the file's or the usual one, and a remark about it or ''."""
    if given is not None:
        if foreign := [name for name in END_OF_TURN if name in given and name not in text.added]:
            remark = f"the chat template writes {foreign[0]}, which is no token of this model: its answers may not end"
            return given, remark
        return given, ""
    if text.chat_template:
        return text.chat_template, ""
    eos = text.generation[TOKENIZER_CONFIG].get("eos_token", "")
    usual = usual_format(metadata, text.added, eos, source.modelfile_template)
    in_modelfile = usual is not None and usual.begin in source.modelfile_template
    if metadata.get("tokenizer.chat_template") == PLAIN and not in_modelfile:  # The export of a base model.
        return "", ""
    if usual is None:
        lost = ", and the Go template of its Modelfile cannot be imported" if source.modelfile_template else ""
        return "", (
            f"the file has no chat template{lost}. Unless it is a base model, take one from a file or another model with {_TEMPLATE_OPTION}"
        )
    evidence = "its Modelfile uses" if in_modelfile else "its special tokens suggest"
    base = "" if in_modelfile else ", or `none` if this is a base model, which was not trained for conversations"
    return usual.template, (
        f"the file has no chat template, so it gets one without tool calls for the {usual.name} format, which {evidence}. "
        f"{_TEMPLATE_OPTION} takes another one from a file or model{base}"
    )


@contextmanager
def _about(where: str) -> Iterator[None]:
    """Begins the messages of refusals with the name of the model, in place of that of the config file."""
    try:
        yield
    except InvalidNetwork as error:
        raise InvalidNetwork([f"{where}: {one.removeprefix(f'{CONFIG}: ')}" for one in error.problems]) from error
    except InvalidData as error:
        raise InvalidData(f"{where}: {str(error).removeprefix(f'{where}: ')}") from error


def _text(metadata: Mapping[str, Any], key: str) -> str:
    """Returns a string below ``general`` if it can be shown to users, otherwise ''."""
    value = metadata.get(f"general.{key}")
    return value[:_TEXT_CHARACTERS] if isinstance(value, str) and value.isprintable() else ""
