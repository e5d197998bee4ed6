"""Trains a LoRA adapter in this process. Data, defaults and arithmetic are those of a session, and so are the adapter's bits."""

from __future__ import annotations

import errno
import math
import os
import shutil
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, suppress
from dataclasses import fields
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np

from dcnr.base.platform.available_memory import available_bytes
from dcnr.base.platform.durable import PIECE_BYTES
from dcnr.base.platform.progress_bar import Update
from dcnr.compute.formats.adapters import adapter_bytes, write_adapter
from dcnr.compute.formats.exporting import prepare_folder
from dcnr.compute.formats.model_card import Provenance
from dcnr.compute.kernels.binding import NDArray
from dcnr.compute.llm.chat_data import ChatData, ChatRows
from dcnr.compute.llm.model_files import ModelFiles
from dcnr.compute.llm.outputs import FinetuneOutput
from dcnr.compute.oracle import Trainer
from dcnr.compute.qlora.engines import int8_engines
from dcnr.errors import AdapterNotSaved, ComputeError, UsageError
from dcnr.ids import VNodeId
from dcnr.model.graph import json_bytes
from dcnr.model.lora import FLOAT32, INT8, LoRA, check_continued, implied_lora
from dcnr.model.recipe.dataset import IGNORED_TARGET
from dcnr.model.recipe.defaults import DataSize
from dcnr.model.recipe.fit import context_of, fitted
from dcnr.model.recipe.hyperparameters import Hyperparameters
from dcnr.model.recipe.release_metadata import ADAPTER, UNMERGED, derived_origin

_ONLY_IN_SESSIONS = {"checkpoint_every", "eval_every", "eval_batches", "eval_top_k", "redundancy", "exact", "unchosen"}
"""The hyperparameters that have no meaning in one process."""
_ACTIVATIONS_SHARE = 0.25
"""Share of the free memory in which activations are kept for the backward pass, instead of being computed again."""
_SMALL_FILES_BYTES = 2 << 20
"""Disk space for an adapter's configs, model card and safetensors header."""


def chosen_hyperparameters(files: ModelFiles, lora: LoRA | None, options: Mapping[str, Any]) -> Hyperparameters:
    """Validates the arguments of ``finetune``, as far as that needs no data. Raises :class:`UsageError`."""
    known = {field.name for field in fields(Hyperparameters)} - _ONLY_IN_SESSIONS
    if unknown := sorted(options.keys() - known):
        raise UsageError(
            f"finetune has no argument {unknown[0]!r}: expected {', '.join(sorted(known))}. The learning rate is given as "
            "optimizer=dcnr.AdamW(lr=...)",
            argument=unknown[0],
        )
    if not isinstance(lora, LoRA | None):
        raise UsageError(f"lora: found {lora!r:.40}, expected dcnr.LoRA(...)", argument="lora")
    rewrites = [] if files.lora is None else [files.lora.rewrite]
    lora = implied_lora(lora, rewrites) or LoRA()
    check_continued(lora, rewrites, files.name)
    if lora.base_precision == FLOAT32:
        raise UsageError(
            "base_precision: float32 needs torch and a network: use dcnr.local()", argument="base_precision"
        )
    chosen = Hyperparameters(lora=lora.on_base(INT8), **options)
    chosen.recipe()
    return chosen


def finetune(
    files: ModelFiles, data: ChatData, chosen: Hyperparameters, folder: Path, threads: int, update: Update
) -> FinetuneOutput:
    """Trains an adapter, or that of ``files`` further, and writes it into ``folder`` for ``peft``."""
    recipe = fitted(chosen.recipe(DataSize.of(data.manifest, 0)), data.manifest)
    context_of(files.model, data.manifest, recipe)
    assert recipe.lora is not None
    needed_bytes = (
        adapter_bytes(files.model, recipe.lora, files, files.tokenizer) + len(files.tokenizer) + _SMALL_FILES_BYTES
    )
    with _reserved_space(folder, needed_bytes):
        update("loading the weights", 0, recipe.steps)
        trainer = Trainer(files.model, recipe, ChatRows(data, "train"), engines=int8_engines(threads))
        trainer.load_weights(_StateObjects(files))
        trainer.spare_bytes = int(_ACTIVATIONS_SHARE * available_bytes())
        losses = _train(trainer, update)
    _save_or_rescue(partial(_save, trainer, files, data), folder)
    summary = f"step {recipe.steps} of {recipe.steps}  loss {losses[-1]:.4f}"
    update(f"{summary}  validating", recipe.steps, recipe.steps)
    validation_loss = _mean_loss(trainer, ChatRows(data, "validation"))
    update(f"{summary}  saved", recipe.steps, recipe.steps)
    return FinetuneOutput(path=folder, losses=losses, validation_loss=validation_loss, recipe=recipe)


class _StateObjects(Mapping[VNodeId, bytes]):
    """A model's state objects. Each is read when the trainer packs it, so the unpacked weights are never in memory together."""

    def __init__(self, files: ModelFiles) -> None:
        self._files, self._vnodes = files, [*files.holders, *files.adapters]

    def __getitem__(self, vnode: VNodeId) -> bytes:
        return self._files.object_of(vnode) if vnode in self._files.model.vnodes else self._files.adapters[vnode]

    def __iter__(self) -> Iterator[VNodeId]:
        return iter(self._vnodes)

    def __len__(self) -> int:
        return len(self._vnodes)


def _reserved_space(folder: Path, size_bytes: int) -> ExitStack:
    """Occupies disk space for the adapter until the result is closed, so that other programs cannot take it during the training.
    Raises :class:`UsageError` now, instead of afterwards, if the adapter cannot be saved."""
    try:
        with ExitStack() as stack:
            prepare_folder(folder)
            placeholder = stack.enter_context(tempfile.TemporaryFile(dir=folder))
            for _ in range(0, size_bytes, PIECE_BYTES):
                placeholder.write(os.urandom(PIECE_BYTES))  # A file system may compress zeros.
            placeholder.flush()
            os.fsync(placeholder.fileno())  # NFS reports a full disk only now.
            return stack.pop_all()
    except UsageError as error:
        raise UsageError(f"{error}: choose another output_dir, or delete it", argument="output_dir") from error
    except OSError as error:
        raise UsageError(
            f"output_dir: {folder} cannot be written: {error.strerror}. Choose a folder with room for "
            f"{math.ceil(size_bytes / 2**20):,} MiB",
            argument="output_dir",
        ) from error


def _train(trainer: Trainer, update: Update) -> list[float]:
    steps, started_at, losses = trainer.recipe.steps, time.monotonic(), []
    update(f"step 0 of {steps}", 0, steps)
    for step in range(1, steps + 1):
        loss = trainer.step().loss
        if not math.isfinite(loss):
            raise ComputeError(f"the loss of step {step} is {loss}: lower the learning rate")
        losses.append(loss)
        left_s = (time.monotonic() - started_at) / step * (steps - step)
        update(f"step {step} of {steps}  loss {loss:.4f}  {timedelta(seconds=round(left_s))} left", step, steps)
    return losses


def _mean_loss(trainer: Trainer, rows: ChatRows) -> float | None:
    """Returns the loss per answer token of all ``rows``; ``None`` = there are none."""
    total, answer_tokens = 0.0, 0
    for row in range(rows.total):
        example = {column: rows.take(column, [row]) for column in ("tokens", "targets")}
        count = int(np.count_nonzero(example["targets"] != IGNORED_TARGET))
        total += count * trainer.loss(example)
        answer_tokens += count
    return total / answer_tokens if answer_tokens else None


def _save_or_rescue(save: Callable[[Path], None], folder: Path) -> None:
    """Saves an adapter in ``folder``. Raises :class:`AdapterNotSaved`, after trying other disks, because the error may end the program."""
    try:
        save(folder)
    except (OSError, UsageError) as error:
        remedy = "This exception still has it: call its save(FOLDER), in a notebook as sys.last_value.save(FOLDER)"
        if rescued := _save_elsewhere(save):
            remedy = f"It is in {rescued} instead: move that folder"
        unsaved = AdapterNotSaved(f"the adapter is trained, but cannot be saved in {folder} ({error}). {remedy}")
        unsaved.save = save
        unsaved.errno = error.errno if isinstance(error, OSError) else errno.EEXIST
        raise unsaved from error


def _save_elsewhere(save: Callable[[Path], None]) -> Path | None:
    """Saves an adapter in a new folder in the user's home, or else among the temporary files. Returns it; ``None`` = neither has room."""
    for parent in (os.path.expanduser("~"), None):
        with suppress(OSError):
            folder = Path(tempfile.mkdtemp(prefix="dcnr-adapter-", dir=parent))
            try:
                save(folder)
                return folder
            except OSError:
                shutil.rmtree(folder)
    return None


def _save(trainer: Trainer, files: ModelFiles, data: ChatData, output_dir: str | Path) -> None:
    folder = Path(output_dir).expanduser().absolute()
    recipe, weights = trainer.recipe, trainer.state_dict()

    def parameters_of(vnode: VNodeId) -> dict[str, NDArray]:
        return {spec.name: weights[f"{vnode}.{spec.name}"] for spec in trainer.model.vnodes[vnode].parameters}

    origin: dict[str, str | int] = {
        **derived_origin(files, adapter=False),
        ADAPTER: UNMERGED,
        "step": recipe.steps,
        "data": data.manifest.name,
        "examples": data.manifest.train.count,
        "recipe": json_bytes(recipe.to_json()).decode(),
    }
    write_adapter(
        folder,
        files.model.definition,
        parameters_of,
        Provenance(name=folder.name, origin=origin, lora=recipe.lora, base=files),
        tokenizer=files.tokenizer,
        chat_template=files.chat_template,
        generation=files.generation,
        licence=files.licence,
    )
