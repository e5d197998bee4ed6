"""``dcnr.pretrained`` and ``dcnr.save_pretrained``: import and export of models in the formats of ``transformers`` and ``peft``; the
export as GGUF."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

from dcnr.errors import InvalidNetwork
from dcnr.ids import VNodeId
from dcnr.model.analysis import analyse
from dcnr.model.recipe.release_metadata import GGUF_TRAINED, is_trained

if TYPE_CHECKING:
    import numpy as np

    from dcnr.client.blocking import Weights
    from dcnr.client.ports import Progress
    from dcnr.compute.formats import Folder
    from dcnr.compute.formats.adapters import AdapterFolder
    from dcnr.compute.formats.gguf.importing import GgufImport


def pretrained(
    source: str | Path, *, context: int | None = None, revision: str = "", on_progress: Progress | None = None
) -> Folder | AdapterFolder | GgufImport:
    """``dcnr.pretrained``: a published model or LoRA adapter, of which ``net.add_release`` makes a release.

    ``source``: a folder, or the name OWNER/NAME or the address of a model on the Hugging Face Hub; or a GGUF file, OWNER/REPO:Q4_K_M, or
    the name of a model of the local Ollama. What the cache of ``huggingface_hub`` lacks is downloaded. ``context``: default row length of
    sessions; by default the model's positions, but at most 1,024. ``revision``: a branch, tag or commit on the hub. ``on_progress`` is
    called with what is being done, the bytes that are done, and all bytes.

    Raises :class:`~dcnr.errors.InvalidNetwork` for a model that is not supported, :class:`~dcnr.errors.InvalidData` for missing or
    damaged files, and :class:`~dcnr.errors.UnknownName`, :class:`~dcnr.errors.Refused` or :class:`~dcnr.errors.Unavailable` if the hub
    does not give it.
    """
    from dcnr.compute.formats.gguf.sources import GgufSource
    from dcnr.compute.formats.sources import locate, read_folder, resolved

    found = resolved(locate(source, revision))
    if isinstance(found, GgufSource):
        from dcnr.compute.formats.gguf.importing import read_gguf

        return read_gguf(found, context=context).fetched(on_progress)
    return read_folder(found, context, on_progress)


def save_pretrained(
    weights: Weights, folder: str | Path, on_progress: Progress | None = None, *, merge: bool = False
) -> str:
    """``dcnr.save_pretrained``: write a model as a folder that ``transformers`` loads, with its tokenizer and a model card. The weights have
    the dtype in which they are stored. Returns that of most of them.

    A LoRA adapter is written as a folder that ``peft`` loads, or with ``merge`` as a complete model. Both are in float32.

    ``weights``: what ``net.weights`` gives. One VNode of them is in memory at a time. ``on_progress``: see :func:`pretrained`.

    Raises :class:`~dcnr.errors.InvalidNetwork` with the first difference if the model is none of the supported families, and
    :class:`~dcnr.errors.UsageError` if the folder has a model already.
    """
    from dcnr.community.people.provenance import contributions
    from dcnr.compute.formats import write_pretrained
    from dcnr.compute.formats.adapters import write_adapter
    from dcnr.compute.formats.model_card import Provenance, code_span

    details: dict[str, Any] = {
        "provenance": Provenance(
            name=weights.name,
            origin=weights.origin,
            lora=weights.lora,
            base=weights.base,
            contributions=contributions(weights.provenance(), code_span),
        ),
        "tokenizer": weights.tokenizer,
        "chat_template": weights.chat_template,
        "generation": weights.generation,
        "licence": weights.licence,
    }
    if weights.lora is not None and not merge:
        write_adapter(Path(folder), weights.definition, weights.read_adapter, **details)
        return "float32"
    with reading(weights, on_progress) as read:
        return write_pretrained(Path(folder), weights.definition, read, **details)


def save_gguf(
    weights: Weights, file: Path, modelfile: Path, dtype: str | None, on_progress: Progress | None = None
) -> list[str]:
    """Write a model, with its adapter merged, as a GGUF file in ``f16`` or ``q8_0``, and a Modelfile in the same folder. Returns warnings.
    Without a ``dtype``, the file has only the adapter, for the GGUF file from which its base was imported.

    Raises :class:`~dcnr.errors.InvalidNetwork` or :class:`~dcnr.errors.InvalidData` with what llama.cpp cannot represent, and ``OSError``.
    Existing files are then unchanged.
    """
    from dcnr.base.platform.durable import remove, replacing
    from dcnr.compute.formats.gguf.file import GgufModel
    from dcnr.compute.formats.gguf.text import GgufText

    model = GgufModel(analyse(weights.definition), dtype or "f16")
    # llama.cpp changes the tokenizer of every model whose name contains "phi3".
    about = {"general.name": re.sub("(?i)(?<=phi)-?(?=3)", " ", weights.name), "general.license": weights.licence}
    about = {key: value for key, value in about.items() if value}
    if is_trained(weights.origin):
        about[GGUF_TRAINED] = "yes"
    base, remarks = None if dtype else weights.base, model.remarks
    directives, obstacle = None, "Ollama cannot represent a chat template whose turns differ in form"
    try:
        text = GgufText(
            weights.tokenizer, weights.chat_template, weights.generation, model.spec.vocab, model.spec.positions
        )
        directives = text.modelfile(file.name, base)
    except InvalidNetwork as error:
        if dtype is not None:  # For an adapter, only the Modelfile needs it.
            raise
        obstacle = error.problems[0]
    if base is not None and (not base.chat_template or base.chat_template != weights.chat_template):
        remarks.append(
            "llama.cpp takes the chat template from the base's file, which lacks this one: --merge includes it"
        )
    with ExitStack() as files:
        if directives is not None:
            beside = files.enter_context(replacing(modelfile, durable=True, private=False))
            beside.write(directives.encode())
            beside.flush()
        stream = files.enter_context(replacing(file, durable=True, private=False))
        if dtype is None:
            assert weights.lora is not None
            model.write_adapter(stream, weights.lora, weights.read_adapter, about)
        else:
            remarks += text.remarks
            model.write(stream, files.enter_context(reading(weights, on_progress)), about | text.metadata)
    if directives is None:
        remove(modelfile)
        remarks.append(f"no Modelfile is written: {obstacle}")
    return remarks


@contextmanager
def reading(weights: Weights, on_progress: Progress | None) -> Iterator[Callable[[VNodeId], dict[str, np.ndarray]]]:
    """Yields a function that reads the parameters of a VNode for an export, and reports the progress."""
    sizes = {vnode: info.parameter_bytes for vnode, info in analyse(weights.definition).vnodes.items()}
    done, total = 0, sum(sizes.values())

    def read(vnode: VNodeId) -> dict[str, np.ndarray]:
        nonlocal done
        if on_progress is not None:
            on_progress("writing", done, total)
        done += sizes[vnode]
        return {name.removeprefix(f"{vnode}."): array for name, array in weights.read_stored(vnode).items()}

    yield read
    if on_progress is not None:
        on_progress("writing", done, total)
