"""``dcnr model export``, ``export-hf`` and ``export-gguf``: the weights of any model, release or session as files of other programs."""

from __future__ import annotations

import importlib.util
import os
import secrets
import shutil
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from fnmatch import fnmatchcase
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Literal

import typer

from dcnr.base import platform
from dcnr.base.installation import extra_command
from dcnr.base.platform.durable import remove, replacing
from dcnr.base.platform.progress_bar import progress_bar
from dcnr.cli.connection import open_client
from dcnr.cli.options import JsonOption, NetworkOption
from dcnr.cli.show.output import print_result, size, warn
from dcnr.errors import UsageError

if TYPE_CHECKING:
    from dcnr.client.blocking import Weights
    from dcnr.client.ports import Progress

NameArgument = Annotated[
    str,
    typer.Argument(
        metavar="NAME",
        help="A release, a model, or a session, also a running one: its newest checkpoint, or SESSION@STEP.",
    ),
]
ForceOption = Annotated[bool, typer.Option("--force", help="Replace files that exist.")]
_OF_A_MODEL = (
    "model*.safetensors*",
    "adapter_model.*",
    "adapter_config.json",
    "config.json",
    "generation_config.json",
    "tokenizer.json",
    "tokenizer_config.json",
    "special_tokens_map.json",
    "added_tokens.json",
    "chat_template.jinja",
    "additional_chat_templates/*.jinja",
)
"""Lower-case globs of the files that ``transformers`` and ``peft`` read in a model folder. An export deletes old files that match."""
FORMAT = "dcnr-1"
"""Format version of the tensor names and metadata in an exported safetensors file."""


def export(
    name: NameArgument,
    file: Annotated[Path, typer.Argument(metavar="FILE.safetensors", help="The new file.")],
    force: ForceOption = False,
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Write the weights of a model to a safetensors file.

    Its tensors have the names NODE.PARAMETER of the model file, as in head.weight, and the type in which they are stored. The metadata have
    the model's name and the step. A LoRA adapter is merged into its base, in float32.
    """
    _check_target(file, ".safetensors", force)
    with open_client(network) as net, progress_bar() as progress, _naming(file):
        weights = net.weights(name)
        dtype = write_weights(file, weights, progress)
    print_result(json, *_written(file, weights, dtype))


def write_weights(file: Path, weights: Weights, progress: Progress | None = None) -> str:
    """Writes weights to a safetensors file, one VNode in memory at a time, and returns the dominant dtype. A partial file is removed."""
    from dcnr.base.arrays import widened
    from dcnr.client.pretrained import reading
    from dcnr.model.analysis import analyse
    from dcnr.model.state_format import NAMES, encode_header

    nodes = analyse(weights.definition).vnodes
    metadata = {"format": FORMAT, "name": weights.name, "step": str(weights.step)}
    widest = [
        (f"{vnode}.{spec.name}", "F64", spec.shape) for vnode in weights.vnodes for spec in nodes[vnode].parameters
    ]
    # The dtypes are known only after reading everything, so the header is written last, into space reserved for the longest one.
    space = len(encode_header(widest, metadata)) + 8 * len(widest)
    tensors: list[tuple[str, str, Sequence[int]]] = []
    sizes = Counter[str]()
    with replacing(file, durable=True, private=False) as stream, reading(weights, progress) as read:
        stream.seek(space)
        for vnode in weights.vnodes:
            for name, array in read(vnode).items():
                if array.itemsize == 2 and array.size % 2:
                    # Readers need aligned elements, and the format allows no padding between tensors.
                    array = widened(array)
                dtype = "bfloat16" if array.dtype.name == "uint16" else array.dtype.name
                tensors.append((f"{vnode}.{name}", NAMES[dtype], array.shape))
                sizes[dtype] += stream.write(array.tobytes())
        stream.seek(0)
        stream.write(encode_header(tensors, metadata, space))
    return sizes.most_common(1)[0][0]


def export_hf(
    name: NameArgument,
    folder: Annotated[Path, typer.Argument(metavar="DIR", help="A new or empty folder.")],
    merge: Annotated[
        bool,
        typer.Option("--merge", help="Merge a LoRA adapter into its base, and write the complete model in float32."),
    ] = False,
    force: ForceOption = False,
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Write a model for `transformers`, or an adapter for `peft`.

    The folder includes the tokenizer and a model card.

    The model must have the graph of one of the supported families. Otherwise the first difference is shown; export writes any model.
    """
    from dcnr.client.pretrained import save_pretrained
    from dcnr.compute.formats.model_card import has_own_readme
    from dcnr.compute.formats.small_files import README

    if folder.exists() and not folder.is_dir():
        raise UsageError(f"{folder} is a file, expected a new or empty folder")
    if folder.is_dir() and any(folder.iterdir()) and not force:
        raise UsageError(f"{folder} is not empty: --force replaces the files of a model in it")
    with open_client(network) as net, progress_bar() as progress, _naming(folder), whole_folder(folder) as fresh:
        weights = net.weights(name)
        dtype = save_pretrained(weights, fresh, progress, merge=merge)
        if folder.is_dir() and has_own_readme(folder):
            remove(fresh / README)
            warn(f"{folder} has a README of its own, which is kept in place of the model card")
        files = {path.name: path.stat().st_size for path in sorted(fresh.iterdir())}
    base = "" if merge or weights.base is None else weights.base.name
    print_result(
        json,
        {"folder": str(folder), "name": weights.name, "step": weights.step, "dtype": dtype, "files": files},
        f"{folder}: {_named(weights)}, {size(sum(files.values()))} in {dtype}"
        + (f"; a peft adapter for {base} (--merge writes a complete model)" if base else ""),
    )


def export_gguf(
    name: NameArgument,
    file: Annotated[Path, typer.Argument(metavar="FILE.gguf", help="The new file.")],
    dtype: Annotated[
        Literal["f16", "q8_0"] | None,
        typer.Option(
            "--dtype",
            case_sensitive=False,
            help="The type of the matrices; implies --merge. Default: f16. q8_0 has about half the size.",
        ),
    ] = None,
    merge: Annotated[
        bool, typer.Option("--merge", help="Merge a LoRA adapter also into a GGUF base, and write the complete model.")
    ] = False,
    force: ForceOption = False,
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Write a model for llama.cpp and Ollama.

    The file includes the tokenizer, chat template, stop tokens and sampling defaults. FILE.Modelfile, beside it, is for `ollama create`.
    What llama.cpp cannot represent is refused.

    A LoRA adapter whose base was imported from a GGUF file is written alone, for llama.cpp's --lora. Any other is merged into its base.
    """
    from dcnr.client.pretrained import save_gguf
    from dcnr.model.analysis import analyse

    _check_target(file, ".gguf", force)
    _check_target(modelfile := file.with_suffix(".Modelfile"), ".Modelfile", force)
    if not file.name.isprintable():
        raise UsageError(f"expected a name of printable characters, which a Modelfile needs, found {file.name!r}")
    if importlib.util.find_spec("gguf") is None:
        raise UsageError(f"export-gguf needs the package gguf: {extra_command('gguf')}")
    with open_client(network) as net, progress_bar() as progress, _naming(file):
        weights = net.weights(name)
        base = None if merge or dtype or not analyse(weights.definition).gguf else weights.base
        remarks = save_gguf(weights, file, modelfile, None if base else dtype or "f16", progress)
    for remark in remarks:
        warn(remark)
    facts, line = _written(file, weights, "f32" if base else dtype or "f16")
    if base is not None:
        line += f"; a LoRA adapter for {base.origin.get('file', base.name)} (--merge writes a complete model)"
    beside = str(modelfile) if modelfile.exists() else None
    facts |= {"adapter_for": base and base.name, "modelfile": beside, "warnings": remarks}
    print_result(json, facts, line + (f"; for Ollama: {beside}" if beside else ""))


def _written(file: Path, weights: Weights, dtype: str) -> tuple[dict[str, object], str]:
    """Describes an exported file, for ``--json`` and in words."""
    size_bytes = file.stat().st_size
    facts = {"file": str(file), "name": weights.name, "step": weights.step, "dtype": dtype, "size_bytes": size_bytes}
    return facts, f"{file}: {_named(weights)}, {size(size_bytes)} in {dtype}"


def _check_target(file: Path, suffix: str, force: bool) -> None:
    """Raises :class:`UsageError` unless an export may write this file."""
    if file.suffix != suffix:
        raise UsageError(f"expected a name that ends with {suffix}, found {file}")
    if file.is_dir() or (file.exists() and not force):
        raise UsageError(f"{file} exists" + ("" if file.is_dir() else ": --force replaces it"))
    if not file.parent.is_dir():
        raise UsageError(f"folder not found: {file.parent}")


def _named(weights: Weights) -> str:
    """Returns the name of the weights, with their step if they have one. For a release, "step 0" would suggest that it is untrained."""
    return weights.name + (f", step {weights.step}" if weights.step else "")


@contextmanager
def whole_folder(folder: Path) -> Iterator[Path]:
    """Yields a staging folder whose files move to ``folder`` if the block succeeds. Files of a previous model there are then deleted,
    because programs could read them instead of, or together with, the new ones."""
    parent = folder.resolve().parent
    if not parent.is_dir():
        raise UsageError(f"folder not found: {parent}")
    fresh = parent / f".{folder.resolve().name}.{secrets.token_hex(4)}"
    fresh.mkdir()
    try:
        yield fresh
        folder.mkdir(exist_ok=True)
        for old in [*folder.iterdir(), *folder.glob("additional_chat_templates/*")]:
            if any(fnmatchcase(old.relative_to(folder).as_posix().lower(), pattern) for pattern in _OF_A_MODEL):
                remove(old)
        for file in fresh.iterdir():
            platform.files.retrying(os.replace, file, folder / file.name)
    finally:
        shutil.rmtree(fresh, ignore_errors=True)


@contextmanager
def _naming(path: Path) -> Iterator[None]:
    """Adds ``path`` to an ``OSError`` that names no file, such as that of a full disk."""
    try:
        yield
    except OSError as error:
        error.filename = error.filename or str(path)
        raise
