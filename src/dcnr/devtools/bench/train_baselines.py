"""The baselines of ``dcnr bench train``: child processes that train a model, or one pipeline stage of it, in eager PyTorch with fused AdamW.

Each replies to a request with one sample for each measured step. The arguments are files with the definitions of models.
"""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Iterator, Sequence
from datetime import timedelta
from pathlib import Path
from typing import Any

from dcnr.devtools.bench.processes import loopback, prepare_baseline, replies, resident_bytes, timed_steps
from dcnr.model.graph import Definition, from_canonical_json
from dcnr.model.node_type import integer

_TIMEOUT = timedelta(seconds=180)
"""Timeout of the process group, so that a rank whose partner has ended does not wait for gloo's half hour."""


def _read(file: str) -> Definition:
    return from_canonical_json(Path(file).read_bytes())


def _trainable(definition: Definition) -> tuple[Any, Any]:
    """Return a model as a torch module, and its optimizer."""
    import torch

    from dcnr.compute.training.module import to_torch

    module = to_torch(definition).requires_grad_()  # A model without a loss has no trainable weights by default.
    return module, torch.optim.AdamW(module.parameters(), lr=3e-4, fused=True)


def _batch(definition: Definition, sequences: int) -> tuple[Any, Any]:
    """Return random input tokens and targets for a model, or for its first pipeline stage."""
    import torch

    (context,) = definition.inputs[0].shape
    vocab = integer(next(n.config for n in definition.nodes if n.type == "embedder"), "vocab_size")
    torch.manual_seed(0)
    tokens = torch.randint(vocab, (sequences, context + 1))
    return tokens[:, :-1].contiguous(), tokens[:, 1:].contiguous()


def _loss(logits: Any, targets: Any, microbatches: int) -> Any:
    from torch.nn import functional

    return functional.cross_entropy(logits.flatten(0, 1), targets.flatten()) / microbatches


def one_process(file: str) -> Iterator[list[float]]:
    """Train the whole model. The samples are tokens per second."""
    prepare_baseline()
    definition = _read(file)
    module, optimizer = _trainable(definition)

    def train(batch: int, microbatches: int, dropped: int, measured: int) -> list[float]:
        inputs, targets = _batch(definition, batch)

        def backward() -> None:
            for tokens, expected in zip(inputs.chunk(microbatches), targets.chunk(microbatches), strict=True):
                _loss(module(tokens=tokens), expected, microbatches).backward()

        return timed_steps(backward, optimizer, inputs.numel(), dropped, measured)

    return replies(train)


def pipelining(rank: int, rendezvous: str, files: Sequence[str]) -> Iterator[list[float]]:
    """Train one rank of ``torch.distributed.pipelining``: 1F1B over gloo. Every rank gets every request. The samples are tokens per second."""
    os.environ["GLOO_SOCKET_IFNAME"] = loopback()  # Without it, gloo would look up the machine's host name.
    prepare_baseline()
    import torch
    from torch import Tensor, distributed, nn
    from torch.distributed.pipelining import PipelineStage, Schedule1F1B

    from dcnr.compute.training.backend import DTYPES

    stages = list(map(_read, files))
    network, optimizer = _trainable(stages[rank])
    entering = stages[rank].inputs[0]

    class Stage(nn.Module):
        """A pipeline stage as a module that takes its one input by position, as torch's schedules require."""

        def __init__(self) -> None:
            super().__init__()
            self.network = network

        def forward(self, tensor: Tensor) -> Any:
            return self.network(**{entering.name: tensor})

    def train(batch: int, microbatches: int, dropped: int, measured: int) -> list[float]:
        # Shapes, dtypes and what needs a gradient; the schedule reads no more of them.
        shape, dtype = (batch // microbatches, *entering.shape), entering.dtype
        module, example = Stage(), torch.zeros(shape, dtype=DTYPES[dtype], requires_grad=dtype != "int64")
        made = module(example).detach().requires_grad_()
        stage = PipelineStage(
            module, rank, len(stages), torch.device("cpu"), input_args=(example,), output_args=(made,)
        )
        # The loss is divided instead, which costs a pass over the gradients less.
        schedule = Schedule1F1B(stage, microbatches, loss_fn=lambda x, y: _loss(x, y, microbatches), scale_grads=False)
        inputs, targets = _batch(stages[0], batch)

        def backward() -> None:
            if rank == 0:
                schedule.step(inputs)
            else:
                schedule.step(target=targets)
            # The schedule silently skips what it takes for frozen.
            assert all(parameter.grad is not None for parameter in module.parameters())

        return timed_steps(backward, optimizer, inputs.numel(), dropped, measured)

    distributed.init_process_group(
        "gloo", init_method=f"file://{rendezvous}", rank=rank, world_size=len(stages), timeout=_TIMEOUT
    )
    yield from replies(train)
    distributed.destroy_process_group()


def stage_memory(file: str, in_flight: int, last: bool) -> Iterator[list[int]]:
    """Train one pipeline stage with one thread, and with PyTorch and its allocator left as they are. The samples are peak resident bytes."""
    import torch

    from dcnr.compute.training.backend import DTYPES

    torch.set_num_threads(1)
    definition = _read(file)
    module, optimizer = _trainable(definition)

    def fed(rows: int) -> dict[str, torch.Tensor]:
        """Return random inputs: token ids that fit any vocabulary, or activations of a previous stage that require a gradient."""
        return {
            name: torch.randint(2, (rows, *entry.shape))
            if entry.dtype == "int64"
            else torch.randn(rows, *entry.shape, dtype=DTYPES[entry.dtype], requires_grad=True)
            for name, entry in {entry.name: entry for entry in definition.inputs}.items()
        }

    def backward(output: torch.Tensor, microbatches: int) -> None:
        if last:
            _loss(output, torch.zeros(output.shape[:-1], dtype=torch.int64), microbatches).backward()
        else:
            torch.autograd.backward(output, torch.randn_like(output))

    def step(batch: int, microbatches: int) -> int:
        most, opened = 0, deque[torch.Tensor]()
        for _ in range(microbatches):
            opened.append(module(**fed(batch // microbatches)))
            most = max(most, resident_bytes(os.getpid()))
            if len(opened) == in_flight:
                backward(opened.popleft(), microbatches)
        while opened:
            backward(opened.popleft(), microbatches)
        most = max(most, resident_bytes(os.getpid()))
        assert all(parameter.grad is not None for parameter in module.parameters())
        optimizer.step()
        optimizer.zero_grad()
        return most

    return replies(lambda dropped, measured, **sizes: [step(**sizes) for _ in range(dropped + measured)][dropped:])
