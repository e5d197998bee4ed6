"""Writes models as folders that ``transformers`` loads."""

from __future__ import annotations

import json
import math
import os
import shutil
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, fields, is_dataclass, replace
from itertools import groupby
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, Any

import numpy as np

from dcnr.base.platform import files
from dcnr.base.platform.durable import replace_whole
from dcnr.compute.formats.adapter_config import ADAPTER_CONFIG
from dcnr.compute.formats.decoder import DecoderSpec, build
from dcnr.compute.formats.families import FAMILIES
from dcnr.compute.formats.family import Family
from dcnr.compute.formats.fields import CONFIG
from dcnr.compute.formats.layout import tensors
from dcnr.compute.formats.model_card import Provenance, has_own_readme, model_card
from dcnr.compute.formats.recognition import described, matched
from dcnr.compute.formats.small_files import GENERATION, README, TOKENIZER, TOKENIZER_CONFIG, file_in
from dcnr.compute.formats.tensor_map import TensorMap
from dcnr.compute.formats.tokenizer_files import exported, keeps_tokens
from dcnr.compute.formats.weight_files import INDEX, SHARD_BYTES, WEIGHTS, Array, Writer
from dcnr.errors import InvalidData, InvalidNetwork, UsageError
from dcnr.ids import VNodeId
from dcnr.model.analysis import analyse
from dcnr.model.graph import Definition
from dcnr.model.model import Model
from dcnr.model.recipe import release_metadata

_STAGING = "export.partial"
_BIASES = ("qkv_bias", "out_bias", "feed_forward_bias")
_EXPORTED = {name: family for name, family in FAMILIES.items() if family.exported}
_TORCH_DTYPES = {"F32": "float32", "F16": "float16", "BF16": "bfloat16"}


def write_pretrained(
    folder: Path,
    definition: Definition,
    weights: Callable[[VNodeId], Mapping[str, Array]],
    *,
    tokenizer: bytes = b"",
    chat_template: str = "",
    generation: Mapping[str, Any] | None = None,
    licence: str = "",
    provenance: Provenance | None = None,
    shard_bytes: int = SHARD_BYTES,
) -> str:
    """Write a model with its weights, tokenizer, generation defaults and card into ``folder``, which is created. Returns the prevailing dtype.

    ``weights`` is called once for each VNode with parameters; ``uint16`` arrays hold bfloat16 bits. ``generation`` has the fields of
    ``generation_config.json``. Raises :class:`~dcnr.errors.InvalidNetwork` with the reason if the model belongs to no family,
    :class:`~dcnr.errors.UsageError` if the folder has a model already, and ``OSError`` if it cannot be written.
    """
    model = analyse(definition)
    chosen = match_family(model, tokenizer)
    with staged_export(folder) as staging:
        family, expected = chosen.family, tuple(tensors(chosen.family, chosen.written))
        with closing(Writer(staging, len(expected), shard_bytes)) as writer:
            for tensor, array in file_tensors(expected, lambda vnode: weights(chosen.nodes[vnode]), staging):
                writer.add(family.full_name(tensor.name), array, flat=tensor.share is not None)
            writer.finish()
        defaults = {
            name: value for name, value in (generation or {}).items() if name != release_metadata.TOKENIZER_CONFIG
        }
        if end_tokens := write_tokenizer(staging, tokenizer, chat_template, generation or {}, chosen.written.positions):
            defaults["eos_token_id"] = end_tokens
        ends = defaults.get("eos_token_id")
        if isinstance(ends, list) and len(ends) == 1:
            defaults["eos_token_id"] = ends[0]
        if defaults:
            write_json(staging / GENERATION, defaults)
        ((largest, _),) = writer.dtype_bytes.most_common(1)
        config = {
            "architectures": [family.architecture],
            "model_type": family.model_type,
            **chosen.config,
            # Without them, some families have defaults, and a text would end at a wrong token.
            **{name: defaults.get(name) for name in ("bos_token_id", "eos_token_id", "pad_token_id")},
            "torch_dtype": _TORCH_DTYPES[largest],
        }
        write_json(staging / CONFIG, config)
        write_card(folder, provenance or Provenance(name=definition.name), licence, library="transformers")
    return _TORCH_DTYPES[largest]


def prepare_folder(folder: Path) -> None:
    """Create the folder of an export. Raises :class:`UsageError` if it has a model or an adapter already."""
    for name in (CONFIG, WEIGHTS, INDEX, ADAPTER_CONFIG):
        if (there := file_in(folder, name)).exists():
            raise UsageError(f"{folder}: found {there.name}, expected a folder without a model", argument="folder")
    folder.mkdir(parents=True, exist_ok=True)


@contextmanager
def staged_export(folder: Path) -> Iterator[Path]:
    """Yields a staging folder whose files move to ``folder`` if the block succeeds, so that a failed export leaves none and can be repeated.
    Raises as :func:`prepare_folder`, and ``OSError``."""
    prepare_folder(folder)
    staging = folder / _STAGING
    shutil.rmtree(staging, ignore_errors=True)  # A killed process may have left it.
    staging.mkdir()
    try:
        yield staging
        # The config moves last, so that an incomplete folder is never taken for a model.
        for file in sorted(staging.iterdir(), key=lambda path: path.name in (CONFIG, ADAPTER_CONFIG)):
            files.retrying(os.replace, file, folder / file.name)
    finally:
        shutil.rmtree(staging, ignore_errors=True)


def write_tokenizer(
    folder: Path, tokenizer: bytes, chat_template: str, generation: Mapping[str, Any], positions: int
) -> list[int]:
    """Write the tokenizer's files, if there is a tokenizer. Returns the tokens that end a completion."""
    if not tokenizer:
        return []
    data, settings, end_tokens = exported(tokenizer, chat_template, generation)
    (folder / TOKENIZER).write_bytes(data)
    write_json(folder / TOKENIZER_CONFIG, settings | {"model_max_length": positions})
    return end_tokens


def write_card(folder: Path, provenance: Provenance, licence: str, *, library: str) -> None:
    """Write the model card, unless the folder has the user's own README."""
    if not has_own_readme(folder):
        replace_whole(folder / README, model_card(provenance, licence, library=library).encode(), private=False)


def write_json(path: Path, value: Mapping[str, Any]) -> None:
    path.write_bytes((json.dumps(value, indent=2, ensure_ascii=False) + "\n").encode())


def file_tensors(
    mappings: Iterable[TensorMap], weights: Callable[[VNodeId], Mapping[str, Array]], folder: Path
) -> Iterator[tuple[TensorMap, Array]]:
    """Yields each tensor of an exported file. ``weights`` is called once for each VNode. Raises ``OSError``.

    A tensor with shares comes with its last one. It can be larger than the memory, so it is collected in a temporary file in ``folder``.
    If the shares are columns, the array is [rows, shares, columns of one].
    """
    with ExitStack() as stack:
        collected: dict[str, tuple[IO[bytes], np.dtype[Any]]] = {}
        for vnode, group in groupby(mappings, lambda tensor: tensor.vnode):
            parameters = weights(vnode)
            for tensor in group:
                array = tensor.to_file(parameters)
                if tensor.share is None:
                    yield tensor, array
                    continue
                axis, index, count = tensor.share
                if index == 0:
                    collected[tensor.name] = stack.enter_context(TemporaryFile(dir=folder)), array.dtype
                file, dtype = collected[tensor.name]
                if array.dtype != dtype:
                    raise InvalidData(
                        f"{tensor.name}: found {vnode} in another dtype than the earlier blocks, expected one"
                    )
                file.write(np.ascontiguousarray(array).data)
                if index == count - 1:
                    file.flush()
                    shares = np.memmap(file, dtype, "r", shape=(count, *array.shape))
                    yield tensor, shares.swapaxes(0, 1) if axis else shares.reshape(-1, *array.shape[1:])


# --- the family --------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class FamilyMatch:
    family: Family
    config: Mapping[str, Any]
    written: DecoderSpec
    """The architecture that the exported ``config.json`` describes. It may have biases that the model lacks, which are written as zeros."""
    nodes: Mapping[VNodeId, VNodeId]
    """Maps the node ids of the standard decoder graph to those of the model that is exported, to look up its weights."""


def match_family(model: Model, tokenizer: bytes) -> FamilyMatch:
    """Find the ``transformers`` family as which a model and its tokenizer can be exported. Raises :class:`InvalidNetwork` if none fits."""
    actual = described(model)
    context = model.definition.inputs[0].shape[0]
    candidates: list[tuple[tuple[bool, int, int], Family, dict[str, Any], DecoderSpec, list[str]]] = []
    for family in sorted(_EXPORTED.values(), key=lambda family: not family.is_typical(actual)):
        config = family.write(actual)
        try:
            written = replace(family.read(family.fields(config)).within(actual.positions), fused=actual.fused)
            differences = list(_differences(actual, written))
        except InvalidNetwork as error:
            written, differences = actual, list(error.problems)
        if not keeps_tokens(family.model_type, tokenizer, from_gguf=model.gguf):
            differences.append(
                "found another tokenizer than the one that transformers uses for all models of this family"
            )
        added = sum(getattr(written, bias) and not getattr(actual, bias) for bias in _BIASES)
        # A family that refuses its config has at least one difference, but may have any number.
        distance = (written is actual, len(differences), added)
        candidates.append((distance, family, config, written, differences))
    _, family, config, written, differences = min(candidates, key=lambda candidate: candidate[0])
    try:
        nodes = matched(model, analyse(build(actual, model.definition.name, context).definition()))
    except InvalidNetwork as error:
        differences = list(error.problems)
    if differences:
        raise InvalidNetwork(
            [
                f"model {model.definition.name!r} is none of {', '.join(_EXPORTED)}. The nearest is {family.model_type}, and the first "
                f"difference is: {differences[0]}"
            ]
        )
    return FamilyMatch(family=family, config=config, written=written, nodes=nodes)


def _differences(actual: Any, expected: Any, where: str = "") -> Iterator[str]:
    """Yields the differences between two decoder descriptions, as text for the user."""
    if is_dataclass(actual) and is_dataclass(expected):
        for field in fields(actual):
            if field.name not in _BIASES or getattr(actual, field.name):
                yield from _differences(getattr(actual, field.name), getattr(expected, field.name), field.name)
    elif isinstance(actual, tuple) and isinstance(expected, tuple):
        for number, (one, other) in enumerate(zip(actual, expected, strict=True)):
            for difference in _differences(one, other):
                yield f"layer {number}: {difference}"
                return
    elif isinstance(actual, float) and isinstance(expected, float):
        if not math.isclose(actual, expected, rel_tol=1e-6):
            yield f"found {where} {actual:g}, expected {expected:g}"
    elif actual != expected:
        yield f"found {where} {actual}, expected {expected}"
