"""Reads and writes LoRA adapters as ``peft`` folders: ``adapter_config.json`` and ``adapter_model.safetensors``.

peft has a pair of matrices, a rank and a scale for each module. DCNR has a pair for each target (:mod:`dcnr.model.adapters`), with one rank
and one scale for all. GPT-2's module ``c_attn`` has the three targets q, k and v.
"""

from __future__ import annotations

import re
import zlib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import product
from pathlib import Path
from typing import Any, Protocol

import numpy as np
from safetensors.numpy import save

from dcnr.base.arrays import widened
from dcnr.compute.formats import hub_cache
from dcnr.compute.formats.adapter_config import ADAPTER_CONFIG, SERVING_CONFIG, AdapterConfig, read_adapter_config
from dcnr.compute.formats.exporting import (
    FamilyMatch,
    match_family,
    staged_export,
    write_card,
    write_json,
    write_tokenizer,
)
from dcnr.compute.formats.families import FAMILIES
from dcnr.compute.formats.hub import OnHub
from dcnr.compute.formats.importing import LAYOUT, ModelDescription, weight_object
from dcnr.compute.formats.layout import tensors
from dcnr.compute.formats.model_card import Provenance, exported_origin
from dcnr.compute.formats.small_files import TOKENIZER, file_in, read_json, read_licence, read_template, some
from dcnr.compute.formats.tensor_map import TensorMap
from dcnr.compute.formats.tokenizer_files import read_tokenizer, token_ids
from dcnr.compute.formats.weight_files import (
    ADAPTER_WEIGHTS,
    DTYPES,
    INDEX,
    WEIGHTS,
    Array,
    FileTensor,
    finite,
    tensors_in,
)
from dcnr.compute.formats.wrappers import bare_name, is_text_tensor
from dcnr.errors import InvalidData, InvalidNetwork, UnknownName, UsageError
from dcnr.ids import VNodeId
from dcnr.model.adapters import present_targets
from dcnr.model.analysis import analyse
from dcnr.model.graph import Definition
from dcnr.model.lora import LoRA
from dcnr.model.model import Model
from dcnr.model.recipe.release_metadata import (
    ADAPTER,
    MERGED,
    SAME_IDS,
    TOKENIZER_CONFIG,
    UNMERGED,
    ReleaseMetadata,
    derived_origin,
    is_unmerged,
)
from dcnr.model.rewrite import rewritten

_PREFIX = "base_model.model."
_TENSOR = re.compile(rf"{re.escape(_PREFIX)}(.+)\.lora_([AB])\.weight")


@dataclass(frozen=True, slots=True, kw_only=True)
class _Module:
    """A linear layer of an exported model that has a LoRA adapter, with a weight of the shape [rows, len(columns)]."""

    rows: int
    columns: Array
    """DCNR's index of each of the module's columns."""
    parts: dict[tuple[VNodeId, str], Array]
    """By adapter VNode and target, the module's index of each row that they adapt."""

    def matrices(self, weights: Callable[[VNodeId], Mapping[str, Array]], rank: int) -> tuple[Array, Array]:
        """Returns A and B from the adapter VNodes' parameters. Several parts get the sum of their ranks, and a block-diagonal B."""
        a = np.empty((len(self.parts) * rank, len(self.columns)), np.float32)
        b = np.zeros((self.rows, len(a)), np.float32)
        for number, ((adapter, target), rows) in enumerate(self.parts.items()):
            own, ranks = weights(adapter), slice(number * rank, (number + 1) * rank)
            a[ranks], b[rows, ranks] = widened(own[f"{target}.a"])[:, self.columns], widened(own[f"{target}.b"]).T
        return a, b


def adapted_tensors(
    model: Model, match: FamilyMatch, lora: LoRA, mappings: Iterable[TensorMap]
) -> Iterable[tuple[str, _Module]]:
    """Returns the name and the module of each tensor among ``mappings`` that ``lora`` adapts."""
    adapters, modules = rewritten(model, [lora]).adapters, dict[str, _Module]()
    for tensor in mappings:
        if (adapter := adapters.get(match.nodes[tensor.vnode])) is None:
            continue
        _, share, shares = tensor.share or (0, 0, 1)
        for (matrix, first, places), part in product(tensor.file_rows(), adapter.parts):
            if part.matrix == matrix and part.first <= first < part.first + part.rows:
                columns = tensor.columns.order(part.columns) if tensor.columns else np.arange(part.columns)
                module = modules.setdefault(
                    tensor.name, _Module(rows=shares * tensor.row_count, columns=columns, parts={})
                )
                rows = module.parts.setdefault((adapter.vnode, part.target), np.empty(part.rows, np.int64))
                rows[first - part.first :][: len(places)] = share * tensor.row_count + places
    return modules.items()


def _layout_of(base: ReleaseMetadata | None) -> str:
    return "" if base is None else str(base.origin.get(LAYOUT, ""))


def _modules(model: Model, match: FamilyMatch, lora: LoRA, base: ReleaseMetadata | None) -> dict[str, _Module]:
    """Returns the modules that ``lora`` adapts, by their names in ``transformers``, without the prefix of the model."""
    family = FAMILIES.get(_layout_of(base), match.family)
    adapted = adapted_tensors(model, match, lora, tensors(family, match.written))
    return {name.removesuffix(".weight"): module for name, module in adapted}


# --- export ------------------------------------------------------------------------------------------------


def write_adapter(
    folder: Path,
    definition: Definition,
    weights: Callable[[VNodeId], Mapping[str, Array]],
    provenance: Provenance,
    *,
    tokenizer: bytes = b"",
    chat_template: str = "",
    generation: Mapping[str, Any] | None = None,
    licence: str = "",
) -> None:
    """Write the adapter of ``provenance`` into ``folder``, in float32. ``weights`` returns the parameters of an adapter VNode. The other
    arguments and the errors are those of :func:`~dcnr.compute.formats.exporting.write_pretrained`."""
    lora, base, model = provenance.lora, provenance.base, analyse(definition)
    assert lora is not None
    match = match_family(model, tokenizer)
    modules = _modules(model, match, lora, base)
    arrays: dict[str, Array] = {}
    widths: dict[str, int] = {}
    wrapper = _layout_of(base) not in ("", *FAMILIES)
    prefix = "model.language_model" if wrapper else match.family.prefix
    for name, module in modules.items():
        a, b = module.matrices(weights, lora.rank)
        arrays |= {f"{_PREFIX}{prefix}.{name}.lora_A.weight": a, f"{_PREFIX}{prefix}.{name}.lora_B.weight": b}
        parent, last = f".{name}".split(".")[-2:]
        # GPT-2 has two modules `c_proj`, and peft would take a shared expert's `up_proj` for that of all experts.
        widths[f"{parent}.{last}" if last == "c_proj" or parent == "shared_expert" else last] = len(module.parts)
    # Vision and audio models have modules of the same names. On the language model alone, peft then fails instead of loading nothing.
    modules_within = rf"{re.escape(prefix)}\.(.*\.)?({'|'.join(widths)})"
    alpha = int(lora.alpha) if lora.alpha == int(lora.alpha) else lora.alpha
    # transformers cannot load a repository of GGUF files, so the name is that of the release, whose export it can load.
    origin = {} if base is None or model.gguf else base.origin
    config = {
        "peft_type": "LORA",
        "task_type": "CAUSAL_LM",
        "base_model_name_or_path": None if base is None else origin.get("hub", base.name),
        "revision": origin.get("revision"),
        "r": lora.rank,
        "lora_alpha": alpha,
        "rank_pattern": {name: width * lora.rank for name, width in widths.items() if width > 1},
        "alpha_pattern": {name: width * alpha for name, width in widths.items() if width > 1},
        "target_modules": modules_within if wrapper else list(widths),
        "fan_in_fan_out": match.family.transposed,
        "bias": "none",
        "lora_dropout": 0.0,
        "inference_mode": True,
    }
    with staged_export(folder) as staging:
        (staging / ADAPTER_WEIGHTS).write_bytes(save(arrays, {"format": "pt"}))
        write_tokenizer(staging, tokenizer, chat_template, generation or {}, match.written.positions)
        write_json(staging / ADAPTER_CONFIG, config)
        if is_unmerged(provenance.origin):
            write_json(staging / SERVING_CONFIG, {ADAPTER: UNMERGED})
        else:
            (folder / SERVING_CONFIG).unlink(missing_ok=True)  # It is left of an earlier export.
        write_card(folder, provenance, licence, library="peft")


def adapter_bytes(model: Model, lora: LoRA, base: ReleaseMetadata, tokenizer: bytes) -> int:
    """Returns the size of the matrices that :func:`write_adapter` writes. Raises :class:`InvalidNetwork` if it cannot write them."""
    modules = _modules(model, match_family(model, tokenizer), lora, base).values()
    elements = sum(len(module.parts) * lora.rank * (module.rows + len(module.columns)) for module in modules)
    return elements * np.dtype(np.float32).itemsize


# --- import ------------------------------------------------------------------------------------------------


def is_adapter(source: Path | OnHub, context: int | None = None) -> bool:
    """Whether a folder or a hub repository has a peft adapter, and no complete model. Raises :class:`UsageError` if it has, and the user
    has chosen a ``context`` for its import."""
    if isinstance(source, Path):
        complete = any(file_in(source, name).is_file() for name in (WEIGHTS, INDEX))
        adapter = file_in(source, ADAPTER_CONFIG).is_file() and not complete
    else:
        adapter = source.is_adapter
    if adapter and context is not None:
        raise UsageError("context: an adapter has the context length of its base", argument="context")
    return adapter


@dataclass(frozen=True, slots=True, kw_only=True)
class FittedAdapter(ModelDescription):
    """A peft adapter, converted to the adapter VNodes of its base model. Implements the port ``Pretrained`` of the client library."""

    _adapters: Mapping[VNodeId, Mapping[str, Array]] = field(repr=False)

    def weights(self) -> Iterator[tuple[VNodeId, bytes]]:
        """Yields the weights of each adapter VNode as a state object (:mod:`dcnr.model.state_format`)."""
        return ((vnode, weight_object(parameters)) for vnode, parameters in self._adapters.items())


@dataclass(frozen=True, slots=True, kw_only=True)
class _Pair:
    """The matrices of one target in one layer: A [rank, columns] and B transposed [rank, rows], whose product is scaled by ``scale``."""

    a: Array
    b: Array
    scale: float


class _StoredRelease(ReleaseMetadata, Protocol):
    @property
    def weights(self) -> Mapping[VNodeId, object]:
        """References to the weights of each VNode, which are equal for equal weights."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AdapterFolder:
    """A LoRA adapter in a local ``peft`` folder. Implements the port ``PretrainedAdapter`` of the client library."""

    folder: Path
    origin: Mapping[str, str | int]
    config: AdapterConfig = field(repr=False)
    skipped: tuple[str, ...] = ()
    """The adapted modules outside the language model, such as those of a vision tower. They do not affect text."""
    _stored: Mapping[str, Mapping[str, FileTensor]] = field(repr=False)
    """The tensors ``A`` and ``B`` of each module."""

    def base_among[Candidate: _StoredRelease](self, releases: Sequence[Candidate]) -> Candidate:
        """Finds the release that ``base_model_name_or_path`` means. Raises :class:`UnknownName`, and :class:`UsageError` if several do."""
        named, revision = self.config.base, self.config.revision
        path = Path(named.replace("\\", "/"))
        cached = hub_cache.origin_in(path)
        hub, revision = str(cached.get("hub", named)).lower(), str(cached.get("revision", revision))
        # A release knows the commit of its weights, but not the branches and tags that pointed to it.
        commit = revision if re.fullmatch("[0-9a-f]{7,40}", revision) else ""
        complete = [
            one for one in releases if not one.base_id and str(one.origin.get("revision", commit)).startswith(commit)
        ]
        tests: tuple[Callable[[ReleaseMetadata], bool], ...] = (
            lambda one: one.name == named,
            # The oldest models of the hub also have a name without an owner, such as gpt2.
            lambda one: "hub" in one.origin and f"/{one.origin['hub']}".lower().endswith(f"/{hub}"),
            lambda one: one.origin.get("folder") == path.name,
        )
        found = next(filter(None, (list(filter(test, complete)) for test in tests)), [])
        if not found:
            wanted = f"{named!r} at revision {commit[:12]}" if commit else repr(named)
            problem = (
                f"its base model {wanted} is no release: import it first, or" if named else "it names no base model:"
            )
            raise UnknownName(f"{self.folder}: {problem} choose the base release with --base (base= in Python)")
        if any(one.weights != found[0].weights for one in found):
            names = some([one.name for one in found])
            raise UsageError(f"base is missing: the base model {named!r} may be any of {names}", argument="base")
        return found[0]

    def fitted(self, base: ReleaseMetadata, definition: Definition, tokenizer: bytes) -> tuple[LoRA, FittedAdapter]:
        """Converts the adapter for ``base``, whose model and tokenizer file are given. Raises :class:`InvalidData` if it does not fit."""
        model = analyse(definition)
        try:
            match = match_family(model, tokenizer)
        except InvalidNetwork as error:
            raise InvalidData(f"{self.folder}: the adapter fits no layer of {base.name!r}: {error}") from error
        present = present_targets(model)
        every = _modules(model, match, LoRA(targets=sorted(present)), base)
        bare = {name: bare_name(name, match.family.prefix) for name in self._stored}
        if unknown := [name for name in bare if bare[name] not in every]:
            raise InvalidData(
                f"{self.folder}: the adapter of {some(unknown)} fits no layer of {base.name!r}, expected only linear layers of its "
                f"blocks, such as {match.family.prefix}.{next(iter(every))}. Is this its base model? Adapters of embeddings, lm_head, "
                "routers and experts are not supported"
            )
        pairs = {part: pair for name in bare for part, pair in self._pairs(name, every[bare[name]], base.name)}
        largest = max(pairs.values(), key=lambda pair: len(pair.a))
        rank, targets = len(largest.a), {target for _, target in pairs}
        everywhere = targets == set(filter(LoRA().adapts, present))
        try:
            # Rounded, so that the division and multiplication give an alpha of 16 back as 16.
            alpha = float(f"{largest.scale * rank:.12g}")
            lora = LoRA(rank=rank, alpha=alpha, targets=() if everywhere else tuple(sorted(targets)))
        except UsageError as error:
            raise InvalidData(f"{self.config.path}: {error}") from error
        adapters: dict[VNodeId, dict[str, Array]] = {}
        for name, module in _modules(model, match, lora, base).items():
            for (adapter, target), rows in module.parts.items():
                # Ranks and layers that the file lacks get B = 0 and a random A, like a new adapter, so that they can be trained further.
                seed, columns = zlib.crc32(f"{match.family.prefix}.{name} {target}".encode()), len(module.columns)
                bound = columns**-0.5
                a = np.random.RandomState(seed).uniform(-bound, bound, (rank, columns)).astype(np.float32)
                b = np.zeros((rank, len(rows)), np.float32)
                if (pair := pairs.get((adapter, target))) is not None:
                    a[: len(pair.a), module.columns] = pair.a
                    b[: len(pair.b)] = pair.b * np.float32(pair.scale * rank / alpha)
                adapters.setdefault(adapter, {}).update({f"{target}.a": a, f"{target}.b": b})
        parameters = sum(array.size for own in adapters.values() for array in own.values())
        tokenizer, generation = self._tokenizer(base, tokenizer, match)
        return lora, FittedAdapter(
            definition=definition,
            parameters=parameters,
            size_bytes=4 * parameters,
            tokenizer=tokenizer,
            chat_template=read_template(self.folder) or base.chat_template,
            generation=generation,
            licence=read_licence(self.folder) or base.licence,
            origin={**self.origin, **derived_origin(base, adapter=True)},
            _adapters=adapters,
        )

    def _pairs(self, name: str, module: _Module, base: str) -> Iterator[tuple[tuple[VNodeId, str], _Pair]]:
        """Reads the matrices of a module, and yields those of each of its parts."""
        if not self.config.targets(name):
            raise self.config.refusal("target_modules", f"a selection with {name}, which {ADAPTER_WEIGHTS} has")
        rank, matrices = self.config.rank(name), []
        for letter, shape in (("A", (rank, len(module.columns))), ("B", (module.rows, rank))):
            tensor, where = self._stored[name].get(letter), f"{self.folder / ADAPTER_WEIGHTS}: {name}.lora_{letter}"
            if tensor is None or tensor.shape != shape:
                found = "no such tensor" if tensor is None else f"shape {list(tensor.shape)}"
                raise InvalidData(f"{where}: found {found}, expected shape {list(shape)} for rank {rank} on {base!r}")
            if tensor.dtype not in DTYPES:
                raise InvalidData(f"{where}: found dtype {tensor.dtype}, expected {', '.join(DTYPES)}")
            matrices.append(finite(widened(tensor.read()), where))
        (a, b), scale = matrices, self.config.alpha(name) / rank
        with np.errstate(over="ignore", invalid="ignore"):  # An upper bound of what merging adds to a weight.
            largest = np.abs(b * np.float32(scale)).max(axis=0) @ np.abs(a)
        finite(largest, f"{self.folder / ADAPTER_WEIGHTS}: the scaled product of {name}.lora_B and lora_A")
        for part, rows in module.parts.items():
            # A part needs only the ranks that reach its rows, which undoes the export of several parts as one module.
            used = b[rows].any(axis=0) if len(module.parts) > 1 and b.any() else np.ones(len(a), bool)
            if used.any():
                yield part, _Pair(a=a[used], b=b[rows].T[used], scale=scale)

    def _tokenizer(
        self, base: ReleaseMetadata, tokenizer: bytes, match: FamilyMatch
    ) -> tuple[bytes, Mapping[str, Any]]:
        """Returns the tokenizer file and generation defaults: the base's, with the changes of the tokenizer in the adapter's folder."""
        if not file_in(self.folder, TOKENIZER).is_file():
            return tokenizer, base.generation
        own = read_tokenizer(self.folder, {"model_type": match.family.model_type}, match.written.vocab)
        if not tokenizer or token_ids(own.data) != token_ids(tokenizer):
            return own.data, {**base.generation, **own.generation}
        names = {key: value for key, value in own.generation[TOKENIZER_CONFIG].items() if key != SAME_IDS}
        return tokenizer, {**base.generation, TOKENIZER_CONFIG: {**base.generation.get(TOKENIZER_CONFIG, {}), **names}}


def read_adapter(folder: Path, *, origin: Mapping[str, str | int] | None = None) -> AdapterFolder:
    """Read a ``peft`` folder. ``origin``: see :func:`~.importing.read_pretrained`. Raises :class:`InvalidData` unless it is plain LoRA."""
    config = read_adapter_config(file_in(folder, ADAPTER_CONFIG))
    path = file_in(folder, ADAPTER_WEIGHTS)
    if not path.is_file():
        pickled = ", but adapter_model.bin, a pickle file" if file_in(folder, "adapter_model.bin").is_file() else ""
        raise InvalidData(
            f"{folder}: found no {ADAPTER_WEIGHTS}{pickled}, expected weights in this format, which `save_pretrained` of peft writes"
        )
    stored: dict[str, dict[str, FileTensor]] = {}
    others = []
    for name, tensor in tensors_in(path).items():
        if (matrix := _TENSOR.fullmatch(name)) is None:
            others.append(name.removeprefix(_PREFIX))
        else:
            stored.setdefault(matrix[1], {})[matrix[2]] = tensor
    skipped = tuple(name for name in stored if not is_text_tensor(name))
    stored = {name: matrices for name, matrices in stored.items() if is_text_tensor(name)}
    if others or not stored:
        raise InvalidData(
            f"{path}: found {some(others) or 'no tensors of a language model'}, expected only lora_A and lora_B of linear layers, below {_PREFIX[:-1]}: "
            "embeddings, biases and whole modules are not supported"
        )
    origin = {**(origin or hub_cache.origin_of(folder)), **_read_serving(file_in(folder, SERVING_CONFIG))}
    origin |= exported_origin(folder)
    return AdapterFolder(folder=folder, origin=origin, config=config, skipped=skipped, _stored=stored)


def _read_serving(path: Path) -> dict[str, str]:
    """Returns the part of an exported release's origin that says how it is served. Other folders have no such file."""
    if not path.is_file():
        return {}
    form = read_json(path).get(ADAPTER)
    if form not in (MERGED, UNMERGED):
        raise InvalidData(f"{path}: {ADAPTER}: found {form!r:.40}, expected {MERGED!r} or {UNMERGED!r}")
    return {ADAPTER: str(form)}
