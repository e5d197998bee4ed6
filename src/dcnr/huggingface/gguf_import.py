"""Reads a GGUF model for a release. Its matrices keep their bytes, and only their rows are arranged as DCNR's parameters need them."""

from __future__ import annotations

import io
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from itertools import groupby
from typing import Any

import gguf

from dcnr.errors import InvalidData, InvalidNetwork
from dcnr.huggingface import hub
from dcnr.huggingface.families import TensorMap
from dcnr.huggingface.fields import CONFIG, one_of
from dcnr.huggingface.gguf_architecture import config_fields, family_in, read_decoder, without_ollama_dialect
from dcnr.huggingface.gguf_layout import NAMES, ROPE_FACTORS, gguf_tensors, reordered
from dcnr.huggingface.gguf_reader import GgufTensor, read_header
from dcnr.huggingface.gguf_sources import GgufSource, on_hub
from dcnr.huggingface.gguf_tokenizer import read_text
from dcnr.huggingface.importing import CONTEXT, ModelDescription, check_tensors, chosen_context, network_of
from dcnr.huggingface.weight_files import Array
from dcnr.ids import VNodeId
from dcnr.model.analysis import analyse
from dcnr.model.network import VNodeInfo
from dcnr.model.positions import declared_length
from dcnr.model.tensor_types import TENSOR_TYPES, with_tensor_types
from dcnr.session.release import TEMPLATE_CHARACTERS
from dcnr.session.state_format import encode_header, weight_entry

_CHUNK_BYTES = 1 << 22
"""Size of the rows that are read at once, so that a tensor is in memory only as part of its VNode's object."""
_TEXT_CHARACTERS = 200
_FILE_TYPES = {str(kind.value): kind.name.partition("_")[2] for kind in gguf.LlamaFileType if kind.name != "GUESSED"}


@dataclass(frozen=True, slots=True, kw_only=True)
class GgufImport(ModelDescription):
    """A pretrained model in a GGUF file. Once it is :meth:`fetched`, it implements the port ``Pretrained`` of the client library."""

    remarks: tuple[str, ...]
    """Notes on the import for the user, as sentences."""
    _source: GgufSource = field(repr=False)
    _architecture: str = field(repr=False)
    _head_dim: int = field(repr=False)
    _tensors: tuple[tuple[TensorMap, GgufTensor], ...] = field(repr=False)

    def fetched(self, progress: hub.Progress | None = None) -> GgufImport:
        """Downloads the model if it is on the hub, checks all of its weights, and completes its origin. Raises :class:`InvalidData`."""
        model, done = self, 0
        if self._source.on_hub is not None:
            hub.download(self._source.on_hub, progress)
            model = read_gguf(on_hub(self._source.on_hub), context=declared_length(self.definition))
        for _, tensor in model._tensors:
            for rows in model._rows(tensor, 0, tensor.shape[0]):
                done += rows.nbytes
                if progress is not None:
                    progress("reading", done, model.size_bytes)
        return replace(model, origin={**model._source.origin(), **model.origin})

    def weights(self) -> Iterator[tuple[VNodeId, bytes]]:
        """Yields each VNode's weights as a state object (:mod:`dcnr.session.state_format`). Raises :class:`InvalidData`."""
        network = analyse(self.definition)
        for vnode, group in groupby(self._tensors, lambda pair: pair[0].vnode):
            yield vnode, self._object(network.vnodes[vnode], dict(group))

    def _object(self, info: VNodeInfo, tensors: Mapping[TensorMap, GgufTensor]) -> bytes:
        pieces = []
        for mapping, tensor in tensors.items():
            begin = 0
            for parameter, first, count in mapping.parts:
                pieces.append((parameter, first, tensor, begin, count))
                begin += count
        specs = {spec.name: spec for spec in sorted(info.parameters, key=lambda spec: spec.name)}
        stream = io.BytesIO()  # It hands over its buffer without a copy.
        stream.write(encode_header([weight_entry(spec) for spec in specs.values()]))
        for parameter, _, tensor, begin, count in sorted(pieces, key=lambda piece: piece[:2]):
            for rows in self._rows(tensor, begin, count):
                typed = specs[parameter].tensor_type
                stream.write(
                    (rows if typed else gguf.dequantize(rows, gguf.GGMLQuantizationType[tensor.type])).tobytes()
                )
        return stream.getvalue()

    def _rows(self, tensor: GgufTensor, begin: int, count: int) -> Iterator[Array]:
        """Yields chunks of a tensor's rows, as bytes in DCNR's order."""
        step = self._head_dim * max(1, _CHUNK_BYTES * tensor.shape[0] // tensor.size_bytes // self._head_dim)
        for first in range(begin, begin + count, step):
            rows = tensor.rows(first, min(step, begin + count - first))
            yield reordered(self._architecture, tensor.name, rows, self._head_dim, to_file=False)


def read_gguf(source: GgufSource, *, context: int | None = None, context_most: int = CONTEXT) -> GgufImport:
    """Reads all that a GGUF model's header says, which needs no download. Arguments and errors: as :func:`~.importing.read_pretrained`."""
    header = without_ollama_dialect(read_header(source.parts))
    metadata, where = header.metadata, str(source.place.get("ollama", source.parts[0].name))
    with _about(where):
        family = family_in(metadata)
        fields = config_fields(family, header)
        spec = read_decoder(family, fields, header)
        text = read_text(metadata, spec.vocab)
        if len(text.chat_template) > TEMPLATE_CHARACTERS:
            raise InvalidData(f"found a chat template of more than {TEMPLATE_CHARACTERS:,} characters")
        stored = {name: tensor for name, tensor in header.tensors.items() if name != ROPE_FACTORS}
        if others := sorted({tensor.type for tensor in stored.values()} - TENSOR_TYPES.keys()):
            found = f"found tensors of the type {' and '.join(others[:5])}, expected {one_of(TENSOR_TYPES)}"
            raise InvalidData(f"{found}: fetch {source.instead} instead")
        network = network_of(family, spec, chosen_context(fields, spec, context, context_most))
    mappings = tuple(gguf_tensors(family, spec))
    check_tensors(where, "its metadata", network, mappings, {name: tensor.shape for name, tensor in stored.items()})
    types: dict[VNodeId, dict[str, str]] = {}
    for mapping in mappings:
        tensor = stored[mapping.name]
        if len(tensor.shape) == 2 and not tensor.name.startswith(NAMES["positions"]):
            types.setdefault(mapping.vnode, {}).update((name, tensor.type) for name, _, _ in mapping.parts)
        elif len(tensor.shape) == 1 and TENSOR_TYPES[tensor.type].quantized:
            raise InvalidData(f"{where}: {tensor.name}: found the type {tensor.type}, expected F32, F16 or BF16")
    licence = _text(metadata, "license")
    largest = max(stored.values(), key=lambda tensor: tensor.size_bytes * tensor.name.startswith("blk."))
    origin = {"quantization": _FILE_TYPES.get(str(metadata.get("general.file_type")), largest.type)}
    if base := hub.hub_name(_text(metadata, "base_model.0.repo_url"))[0] or _text(metadata, "base_model.0.name"):
        origin["base_model"] = base
    return GgufImport(
        definition=with_tensor_types(network.definition, types),
        parameters=network.parameter_count,
        size_bytes=sum(tensor.size_bytes for tensor in stored.values()),
        tokenizer=text.tokenizer,
        chat_template=text.chat_template,
        generation=text.generation,
        licence=(licence == "other" and _text(metadata, "license.name"))
        or licence
        or (source.on_hub.licence if source.on_hub else ""),
        origin=origin,
        remarks=(*source.remarks, *text.remarks),
        _source=source,
        _architecture=family.gguf,
        _head_dim=spec.head_dim,
        _tensors=tuple((mapping, stored[mapping.name]) for mapping in mappings),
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
