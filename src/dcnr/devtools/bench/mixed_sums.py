"""The computing part of ``dcnr bench mixed``: records the gradient sums of a training run, and audits them with other kernels."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np

from dcnr.community.trust.tolerance import loss_distance, may_be_rounding
from dcnr.compute.training.backend import TorchBackend, from_array
from dcnr.compute.training.state import VNodeState
from dcnr.errors import ComputeError
from dcnr.ids import DatasetId, SessionId, Sha256
from dcnr.model import templates
from dcnr.model.analysis import analyse
from dcnr.model.compatibility import recorded
from dcnr.model.graph import canonical_json
from dcnr.model.lora import LoRA
from dcnr.model.recipe.recipe import MIXED, AdamW, Constant, Recipe
from dcnr.model.rewrite import TRAINING, rewritten
from dcnr.pnode.data_parallel import tasks as t
from dcnr.pnode.process.gpu import GpuProcess
from dcnr.pnode.workers.data_parallel.executor import ModelExecutor
from dcnr.protocol.machine import TensorRef
from dcnr.protocol.session.record import Record
from dcnr.runtime.driver.tensors import CountedTable
from dcnr.runtime.home.home import HomeObjects

SUMS = (0,), (1,), (2, 3), (4, 5, 6, 7)
"""The microbatches of each audited sum of a step."""
SCALINGS = 0.002, 0.005, 0.01, 0.015, 0.02, 0.03, 0.05, 0.1, 0.3
"""The shares by which a liar makes its gradients too large. One sum of each step is audited with one of them."""
_MICROBATCHES, _ROWS, _CONTEXT, _CLASSES = 8, 4, 16, 32
_SHARDS = 2


class Sums:
    """The training run of one model in one process, which shares ``folder`` with the others. ``device``: its GPU; '' = none."""

    def __init__(self, model: str, folder: str, steps: int, device: str) -> None:
        shape: dict[str, Any] = {"layers": 2, "dim": 48, "heads": 4, "vocab": _CLASSES, "context": _CONTEXT}
        self._fitted = model == "fitted"
        if self._fitted:  # It learns its data by heart, so that gradients become tiny.
            graph = templates.mlp(_CONTEXT, [64, 64], _CLASSES, cost="ce_logits")
        else:
            graph = templates.gpt(**shape, dropout=0.1) if model == "gpt" else templates.llama(**shape)
        recipe = Recipe(
            steps=steps,
            batch_size=_MICROBATCHES * _ROWS,
            microbatches=_MICROBATCHES,
            optimizer=AdamW(lr=3e-3),
            schedule=Constant(),
            gradient_bits=8,
            exact=MIXED,
            lora=LoRA() if model == "lora" else None,
        )
        written = analyse(graph.definition())
        network = rewritten(written, (*TRAINING, *recipe.rewrites))
        catalogue, node_types = recorded((written, network))
        record = Record(
            network=network.id,
            network_name=model,
            catalogue=catalogue,
            node_types=node_types,
            dataset=DatasetId("0" * 64),
            context=_CONTEXT,
            rows_train=recipe.batch_size,
            rows_validation=0,
            recipe=recipe,
            tokenizer="",
            valid_targets_per_row=0,
            groups=(),
            init=None,
            created_unix_s=0.0,
            nonce="",
            rewrites=network.rewrites,
        )
        self._model = network
        self._steps, self._file, self._gpu = steps, Path(folder) / f"{model}.json", bool(device)
        self._table = CountedTable(TorchBackend())
        gpu = GpuProcess(device, 0) if device else None
        objects, session = HomeObjects(Path(folder)), SessionId(record.id)
        self._run = ModelExecutor(self._table, objects, None, gpu).execute
        base = {v: VNodeState.initial(network, recipe, v, training=False).to_bytes() for v in sorted(network.frozen)}
        self._open = t.Open(
            session=session,
            definition=canonical_json(written.definition).decode(),
            record=record.to_bytes().decode(),
            step=0,
            states=tuple((vnode, objects.write(session, data)) for vnode, data in base.items()),
            updates=not self._file.exists(),
        )

    def _columns(self, step: int, microbatch: int) -> Sequence[Any]:
        """Returns the inputs and targets of a microbatch: fixed random examples, or sequences with a rule and some noise."""
        draw = np.random.default_rng([0 if self._fitted else step, microbatch])
        if self._fitted:
            return draw.standard_normal((_ROWS, _CONTEXT), np.float32), draw.integers(_CLASSES, size=_ROWS)
        tokens = (np.cumsum(draw.choice([1, 1, 1, 5], (_ROWS, _CONTEXT + 1)), 1) + draw.integers(99)) % _CLASSES
        return tokens[:, :-1], tokens[:, 1:]

    def _sum(self, step: int, numbers: t.Microbatches, scaling: float = 0.0) -> tuple[t.Sliced, list[float]]:
        """Computes a sum whose gradients are too large by the share ``scaling``. Returns it with its losses."""
        valid: Any = _MICROBATCHES * _ROWS * (1 if self._fitted else _CONTEXT) / (1 + scaling)
        losses = []
        self._run(t.Forget(step=step, microbatches=numbers))
        for number in numbers:
            tensors = [from_array(np.ascontiguousarray(each)) for each in self._columns(step, number)]
            columns = tuple(
                TensorRef(handle=self._table.put(each), shape=tuple(each.shape), dtype="") for each in tensors
            )
            done = self._run(
                t.Microbatch(step=step, microbatch=number, columns=columns, valid_targets=(valid,), gpu=self._gpu)
            )
            if done.gpu_failure:
                raise ComputeError(f"the emulated GPU has failed: {done.gpu_failure}")
            losses.append(done.losses[0])
            for column in columns:
                self._table.release(column.handle)
        self._run(t.Credit(step=step, microbatches=numbers))
        return self._run(t.WriteSum(step=step, slices=_SHARDS, digests=True)), losses

    def record(self) -> None:
        """Trains, and writes each step's sums and weight update."""
        self._run(self._open)
        steps = []
        for step in range(1, self._steps + 1):
            sums = []
            for numbers in SUMS:
                written, losses = self._sum(step, numbers)
                sums.append({"shards": _hashes(written), "digests": written.digests, "losses": losses})
                for index, sha256 in enumerate(_hashes(written)):
                    self._run(t.AddSum(step=step, slice=index, slices=_SHARDS, sha256=sha256, microbatches=numbers))
            updated = self._run(t.UpdateModel(step=step, slices=_SHARDS))
            steps.append({"sums": sums, "update": _hashes(updated.update), "version": updated.version})
        self._file.write_bytes(json.dumps(steps).encode())

    def audit(self, *, scaled: bool) -> Iterator[dict[str, float]]:
        """Yields the distance of each recorded sum and, with ``scaled``, that of one sum per step whose gradients are too large."""
        self._run(self._open)
        for step, recorded_step in enumerate(json.loads(self._file.read_bytes()), 1):
            lie = [(step % len(SUMS), SCALINGS[step % len(SCALINGS)])] if scaled and step > 1 else []
            for index, scaling in [*((index, 0.0) for index in range(len(SUMS))), *lie]:
                claimed = recorded_step["sums"][index]
                own, losses = self._sum(step, SUMS[index], scaling)
                comparison = t.CompareSums(
                    step=step,
                    microbatches=SUMS[index],
                    own=_hashes(own),
                    claimed=tuple(claimed["shards"]),
                    digests=tuple(claimed["digests"]),
                    loss=sum(losses) * _MICROBATCHES / len(losses),
                )
                reported = 0.0 if scaling else loss_distance(losses, claimed["losses"], microbatches=_MICROBATCHES)
                measured = self._run(comparison).distance
                excused = may_be_rounding(self._model, gpu=self._gpu, reported=reported, measured=measured)
                yield {
                    "scaling": scaling,
                    "distance": max(measured, reported),
                    "accused": not excused,
                    "loss": comparison.loss,
                }
            self._run(t.ApplyUpdate(step=step, slices=tuple(recorded_step["update"])))
        weights = _hashes(self._run(t.WriteWeights(slices=1)))
        if self._run(replace(self._open, step=self._steps, weights=weights)).version != recorded_step["version"]:
            raise ComputeError("an auditor has other weights than the updater")
        self._run(t.Close())


def _hashes(sliced: t.Sliced) -> tuple[Sha256, ...]:
    return tuple(each.sha256 for each in sliced.slices)
