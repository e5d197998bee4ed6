"""Fault injection: a pipeline stage of a served model that gives wrong results on purpose."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import count

from dcnr.community.trust.chains import Step
from dcnr.community.trust.signatures import Signer, Verify
from dcnr.community.trust.stages import Pipeline
from dcnr.compute.inference.model_runner import Batch, ModelRunner
from dcnr.pnode.audit.misbehavior_names import ABORTING, FRAMING, RESPONSES, STAGE, is_due
from dcnr.pnode.workers.serving.signing_stage import SigningStage
from dcnr.pnode.workers.serving.stage import Activations, StageOutput
from dcnr.pnode.workers.serving.stage_messages import Envelope


class LyingStage(SigningStage):
    """A stage that falsifies the rows from which some responses are sampled: before it signs them, or afterwards to frame its neighbor."""

    def __init__(
        self, runner: ModelRunner, pipeline: Pipeline, key: Signer, verify: Verify, periods: Mapping[str, int]
    ) -> None:
        """``periods``: the result of :func:`~dcnr.pnode.audit.misbehavior_names.response_periods`."""
        super().__init__(runner, pipeline, key, verify)
        self._periods, self._counter = periods, count(1)
        self._numbers: dict[bytes, int] = {}
        """The ordinal number of each open response, by its nonce."""
        self._envelope = Envelope()

    def _advance(self, number: int, batch: Batch, values: Activations, envelope: Envelope, step: Step) -> bytes:
        for nonce in envelope.ended:
            self._numbers.pop(nonce, None)
        for _, nonce, _ in envelope.samples:
            if nonce not in self._numbers:
                self._numbers[nonce] = next(self._counter)
        self._envelope = envelope
        return super()._advance(number, batch, values, envelope, step)

    def _compute(self, batch: Batch, values: Activations) -> StageOutput:
        return self._falsify((STAGE, RESPONSES, ABORTING), batch, super()._compute(batch, values))

    def _pack(self, number: int, batch: Batch, output: StageOutput) -> bytes:
        return super()._pack(number, batch, self._falsify((FRAMING,), batch, output))

    def _falsify(self, kinds: Sequence[str], batch: Batch, output: StageOutput) -> StageOutput:
        for index, nonce, _ in self._envelope.samples:
            if not any(is_due(self._periods, kind, self._numbers[nonce]) for kind in kinds):
                continue
            if isinstance(output, list):
                token, logprobs = output[index]
                output[index] = (token + 1) % self.runner.vocabulary, logprobs
            else:
                for key in self.runner.decoder.leaving:
                    output[key][batch.wanted[index]] *= -1
        return output
