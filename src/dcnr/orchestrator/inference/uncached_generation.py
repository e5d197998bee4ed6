"""Generation without a KV cache: PNodes compute the whole sequence again for each token, and the orchestrator samples it.

:func:`dcnr.client.inference.choose_generator` decides when this is used instead of KV-cached replicas.
"""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.model.model import Model
from dcnr.orchestrator.inference.request_queue import QueuedRequest, RequestQueue
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Compute, Computed, ComputeFailed, Release, TensorRef


@dataclass(frozen=True, slots=True, kw_only=True)
class Sample:
    """Compute task of an orchestrator: sample a token from logits [1, 1, vocabulary] (float). Result: the token's id.

    ``temperature`` 0 = greedy; ``top_p``: nucleus sampling (Holtzman et al., 2020). The random number is a function of (seed, position).
    """

    logits: TensorRef
    temperature: float
    top_p: float
    seed: int
    position: int


@dataclass(slots=True, kw_only=True)
class GenerateRequest(QueuedRequest):
    """A ``Generate`` request in progress. ``tokens``: the prompt, and the tokens that were sampled since."""

    message: m.Generate
    tokens: list[int]

    @property
    def generated(self) -> int:
        return len(self.tokens) - len(self.message.prompt)


class UncachedGeneration(RequestQueue[GenerateRequest]):
    """Generates text from one checkpoint. Requests are served round-robin, token by token, so that a long one does not block short ones."""

    may_change_checkpoint = True

    def _inputs(self, request: GenerateRequest) -> tuple[m.InlineTensor, ...]:
        (entry,) = self.model.definition.inputs
        tail = request.tokens[-entry.shape[0] :]
        data = b"".join(token.to_bytes(8, "little") for token in tail)
        return (m.InlineTensor(column=entry.name, shape=(1, len(tail)), dtype="int64", data=data),)

    def accept(self, frame: m.TensorFrame) -> None:
        """Samples the next token from the logits of the last position."""
        request = self.current
        assert request is not None
        request.busy = True
        self._done(frame.step, frame.edge)
        task = Sample(
            logits=frame.tensor,
            temperature=request.message.temperature,
            top_p=request.message.top_p,
            seed=request.message.seed,
            position=request.generated,
        )

        def sampled(event: Computed | ComputeFailed) -> None:
            self.effects.out.append(Release(handles=(frame.tensor.handle,)))
            if self.closed:
                return
            if request in self.queue:  # Otherwise its client has disconnected.
                self.queue.remove(request)
                if isinstance(event, ComputeFailed):
                    self.effects.respond(request.id, m.Refusal(kind="ComputeError", reason=event.reason))
                else:
                    self._send_token(request, int(event.result))
            self.advance()

        self.effects.ask(lambda id: Compute(task=id, worker=0, what=task), sampled)

    def _send_token(self, request: GenerateRequest, token: int) -> None:
        request.busy = False
        request.tokens.append(token)
        last = request.generated >= request.message.max_tokens
        reply = m.Generated(
            token=token, session=self.source.id, step=self.base.step, dataset=self.source.record.dataset
        )
        self.effects.respond(request.id, reply, last=last)
        if not last:
            self.queue.append(request)


def generation_problem(model: Model) -> str:
    """Why a model cannot generate text, or ''."""
    definition = model.definition
    if not model.results:
        return f"model {definition.name!r} has neither an output nor a cost: generation needs logits"
    if len(definition.inputs) != 1 or definition.inputs[0].dtype != "int64" or len(definition.inputs[0].shape) != 1:
        return f"model {definition.name!r} does not have exactly one input, a sequence of tokens"
    output = model.results[0]
    if len(model.vnodes[output.node_id].outputs[output.slot_id].shape) != 2:
        return f"output {output.name!r} of model {definition.name!r} is not [tokens, vocabulary]"
    return ""
