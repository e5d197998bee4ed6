"""One pipeline stage of a split model in its serving process: turns the previous stage's message into that for the next one."""

from __future__ import annotations

from collections.abc import Mapping

from dcnr.compute.inference.decoder import Value
from dcnr.compute.inference.model_runner import Batch, ModelRunner
from dcnr.compute.inference.sampler import Sampled
from dcnr.compute.kernels.binding import NDArray
from dcnr.model.requests import Answered, Ask
from dcnr.pnode.workers.serving.stage_messages import pack_batch, pack_sampled, unpack_batch, unpack_sampled

Activations = dict[Value, NDArray]
StageOutput = Activations | list[Sampled]
"""A stage's result for a batch: the activations for later stages or, from the last one, the sampled tokens."""


class Stage:
    """A pipeline stage among trusted PNodes. The first one calls :meth:`start` and :meth:`finish` for each step, the others :meth:`run`."""

    def __init__(self, runner: ModelRunner) -> None:
        self.runner = runner

    def start(self, number: int, batch: Batch, requests: Mapping[int, Ask]) -> bytes:
        """Computes the first stage's share of the step with this ``number``. ``requests``: all open ones, by their ids."""
        return self._pack(number, batch, self._compute(batch, {}))

    def run(self, message: bytes) -> bytes:
        """Computes a later stage's share of a step."""
        number, batch, values = unpack_batch(message)
        return self._pack(number, batch, self._compute(batch, values))

    def finish(self, message: bytes) -> tuple[int, list[Sampled]]:
        """Returns the step's number and the sampled tokens in the last stage's message."""
        return unpack_sampled(message)

    def with_statements(self, request: int, chunk: Answered) -> Answered:
        """Adds the stages' signed statements, if there are any, to a request's chunk from the step that has just finished."""
        return chunk

    def _compute(self, batch: Batch, values: Activations) -> StageOutput:
        runner = self.runner
        outputs = runner.forward(batch, [values[key] for key in runner.decoder.entering])
        if runner.stage + 1 == runner.stages:
            return runner.sample(batch, outputs)
        passed = {key: value for key, value in values.items() if key in runner.passed_on}
        return passed | dict(zip(runner.decoder.leaving, outputs, strict=True))

    def _pack(self, number: int, batch: Batch, output: StageOutput) -> bytes:
        return pack_sampled(number, output) if isinstance(output, list) else pack_batch(number, batch, output)
