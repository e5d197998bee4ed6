"""The process that answers questions to one model, or computes a part of it. Its PNode (:mod:`dcnr.inference.processes`) passes on what
comes and goes, and closes its standard input when it is to end.

``python -m dcnr.roles.serving THREADS``; small models use fewer. It is a process of its own because the number of threads changes bits, and so that a token never waits for
a training task.

If a model is split, the process with its first part decides, and the one with the last part draws the tokens. Several groups of answers take turns, so
that all parts compute at the same time.
"""

from __future__ import annotations

import json
import math
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from queue import Empty, SimpleQueue
from typing import TYPE_CHECKING, Any, BinaryIO

from dcnr.config import LIMITS
from dcnr.errors import DCNRError, Unavailable
from dcnr.runtime import frames

if TYPE_CHECKING:
    from dcnr.inference.decoder import Decoder
    from dcnr.inference.engine import Engine, Work
    from dcnr.inference.logits import Chosen
    from dcnr.inference.stage_messages import Value
    from dcnr.model.network import Network

_SLOTS = 2 * LIMITS.max_num_seqs
"""Half of them keep the texts of complete answers, which may be continued."""
_ROWS_LEAST = 8
"""Tokens of prompts in a step, however slow the machine is or may be."""
_TELL_S = 0.25
"""How often the PNode hears how much there is to do."""
_RECENT = 0.1
"""Weight of the newest step in the measured speed."""

Inbox = SimpleQueue[tuple[int, int, bytes]]


def main() -> int:
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C ends the PNode, and that this process.
    with os.fdopen(os.dup(1), "wb") as told:
        os.dup2(2, 1)  # What libraries print must not come between the answers.
        inbox: Inbox = SimpleQueue()
        threading.Thread(target=_listen, args=(sys.stdin.buffer, inbox), name="questions", daemon=True).start()
        try:
            _serve(inbox, told)
        except (DCNRError, OSError, ValueError, RuntimeError) as error:
            _tell(told, {"failed": str(error) or type(error).__name__})
        return 1


def _listen(file: BinaryIO, inbox: Inbox) -> None:
    while (frame := frames.read(file)) is not None:
        inbox.put(frame)
    os._exit(0)


def _tell(told: BinaryIO, state: dict[str, Any]) -> None:
    told.write(frames.pack(frames.STATE, 0, json.dumps(state).encode()))
    told.flush()


def _echo(told: BinaryIO) -> None:
    """Answer the keepalive of the PNode's watchdog. Only the thread that computes does so."""
    told.write(frames.pack(frames.ALIVE, 0))
    told.flush()


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadedModel:
    """A model, or a part of it."""

    decoder: Decoder
    positions: int
    """For which there is memory."""
    vocabulary: int
    """Tokens that may be drawn."""
    read: int
    """Tokens that prompts may have."""
    parts: int
    part: int
    passed_on: frozenset[Value]
    """What later parts need."""
    row_bytes: int
    """Of that, what this part computes for a row."""


def _serve(inbox: Inbox, told: BinaryIO) -> None:
    from dcnr.compute import environment
    from dcnr.model.analysis import analyse
    from dcnr.model.graph import from_canonical_json
    from dcnr.model.io import node_packages

    request = json.loads(inbox.get()[2])
    node_packages.install()
    written = analyse(from_canonical_json(request["definition"].encode()))
    environment.prepare(threads_for(written, int(sys.argv[1])), forked=True)
    model = load(written, request, lambda share: _tell(told, {"prepared": share}))
    environment.return_freed_memory()
    if model.part:
        _compute_part(model, inbox, told)
    else:
        _Answers(model, inbox, told).run()


def threads_for(written: Network, most: int) -> int:
    """With which a model is computed. They are a part of the serving class."""
    return min(most, 1 + written.parameter_count // LIMITS.parameters_per_serving_thread)


def load(
    written: Network, request: dict[str, Any], on_progress: Callable[[float], None] = lambda share: None
) -> LoadedModel:
    """``written``: the model as in its file. ``on_progress`` is called with the share of the weights that is prepared."""
    from dcnr.inference.decoder import Decoder
    from dcnr.inference.stored_weights import StoredWeights
    from dcnr.model.node_type import integer
    from dcnr.model.rewrite import SERVING, rewritten

    network = rewritten(written, SERVING)
    weights = StoredWeights(rewritten(written, request["rewrites"]), request["files"], on_progress)
    parts, part = request["parts"], request["part"]
    decoder = Decoder(
        network, weights, vnodes=parts[part] if parts else None, precision=request["precision"], slots=_SLOTS
    )
    result = network.results[0]
    drawn = network.vnodes[result.node_id].outputs[result.slot_id].shape[-1]
    read = min(integer(node.config, "vocab_size") for node in written.definition.nodes if node.type == "embedder")
    later = {vnode for vnodes in parts[part + 1 :] for vnode in vnodes}
    passed_on = frozenset((e.source, e.source_slot) for e in network.definition.edges if e.target in later)
    own = [network.vnodes[vnode].outputs[slot].shape for vnode, slot in passed_on if vnode in parts[part]]
    return LoadedModel(
        decoder=decoder,
        positions=request["positions"] or request["cache_bytes"] // decoder.position_bytes,
        vocabulary=min(request["vocabulary"] or drawn, drawn, read),
        read=read,
        parts=max(len(parts), 1),
        part=part,
        passed_on=passed_on,
        row_bytes=sum(4 * math.prod(shape[1:]) for shape in own),
    )


def _state(model: LoadedModel) -> dict[str, Any]:
    return {"serving_class": model.decoder.kernels.serving_class, "slots": LIMITS.max_num_seqs}


def _compute_part(model: LoadedModel, inbox: Inbox, told: BinaryIO) -> None:
    """A part after the first one: it does what that says."""
    from dcnr.inference.engine import compute
    from dcnr.inference.logits import choose
    from dcnr.inference.stage_messages import pack_chosen, pack_work, unpack_work

    decoder = model.decoder
    _tell(told, _state(model))
    while True:
        kind, _, data = inbox.get()
        if kind == frames.ALIVE:
            _echo(told)
            continue
        group, work, values = unpack_work(data)
        tensors = compute(decoder, work, [values[key] for key in decoder.entering])
        if model.part + 1 == model.parts:
            data = pack_chosen(group, choose(tensors[0], work.questions, model.vocabulary))
            told.write(frames.pack(frames.PART, 0, data))
        else:
            values |= zip(decoder.leaving, tensors, strict=True)
            data = pack_work(group, work, {key: value for key, value in values.items() if key in model.passed_on})
            told.write(frames.pack(frames.PART, model.part + 1, data))
        told.flush()


class _Answers:
    """The process that is asked: it has the whole model, or its first part."""

    def __init__(self, model: LoadedModel, inbox: Inbox, told: BinaryIO) -> None:
        from dcnr.inference.engine import Engine

        self._model, self._inbox, self._told = model, inbox, told
        size, slots = model.positions // model.parts, _SLOTS // model.parts
        rows = max(1, LIMITS.stage_frame_bytes // max(model.row_bytes, 1))
        limits = replace(
            LIMITS,
            prefill_token_budget=min(LIMITS.prefill_token_budget, rows),
            mixed_prefill_token_budget=min(LIMITS.mixed_prefill_token_budget, rows),
        )
        self._groups = [
            Engine(
                slots=range(group * slots, (group + 1) * slots),
                positions=size,
                context=model.decoder.context,
                limits=limits,
            )
            for group in range(model.parts)
        ]
        self._away: dict[int, tuple[float, Work]] = {}
        """Groups whose steps other parts compute: since when, and the steps."""
        self._speed = 0.0 if model.parts > 1 else self._measured()
        self._rows_per_s = self._speed
        """How fast prompts are read. It is faster than to write as many tokens."""
        self._load = 0, 0
        self._load_told_at = 0.0
        self._said_at: dict[int, float] = {}
        """When each open answer has given the last sign of life."""
        self._went_on_at = time.monotonic()
        """When the last step had ended, or something was heard."""
        self._again: set[int] = set()
        """Those of other PNodes, whose tokens are drawn again."""

    def _measured(self) -> float:
        """Tokens per second of one answer."""
        decoder, count = self._model.decoder, min(6, self._model.decoder.context)
        decoder.step([(0, 0, 0)])  # The first step allocates memory.
        begun = time.perf_counter()
        for position in range(count):
            decoder.step([(0, position, 0)])
        decoder.free(0)
        return count / (time.perf_counter() - begun)

    def run(self) -> None:
        state = {"context": self._groups[0].context, "vocabulary": self._model.read, "tokens_per_s": self._speed}
        _tell(self._told, _state(self._model) | state)
        over = threading.Event()
        threading.Thread(target=self._give_signs, args=(over,), name="signs of life", daemon=True).start()
        try:
            while True:
                self._hear()
                for number, group in enumerate(self._groups):
                    if group.ready:
                        self._step(number, group)
                        self._went_on_at = time.monotonic()
                self._look()
                self._told.flush()
        finally:
            over.set()

    def _hear(self) -> None:
        """Take everything that has come, and wait if there is nothing to do."""
        while not self._inbox.empty() or not any(group.ready for group in self._groups):
            if not self._away and not any(group.running + group.waiting for group in self._groups):
                self._tell_load(at_once=True)
            try:
                frame = self._inbox.get(timeout=LIMITS.response_keepalive_s if self._away else None)
            except Empty:
                self._went_on_at = time.monotonic()
                self._look()
                self._told.flush()
                continue
            self._went_on_at = time.monotonic()
            self._take(*frame)

    def _take(self, kind: int, number: int, data: bytes) -> None:
        from dcnr.inference.stage_messages import unpack_chosen
        from dcnr.protocol.messages import Answered
        from dcnr.transport.grpc.codec import from_proto, parse
        from dcnr.transport.grpc.generated import messages_pb2
        from dcnr.trust.responses import ResponseReceipt

        if kind == frames.ALIVE:
            self._look()
            _echo(self._told)
        elif kind == frames.PART:
            group, chosen = unpack_chosen(data)
            self._finish(self._groups[group], chosen, *self._away.pop(group))
        elif kind == frames.END:
            for engine in self._groups:
                engine.cancel(number)
            self._said_at.pop(number, None)
            self._again.discard(number)
        else:
            self._said_at[number] = time.monotonic()
            group = min(range(len(self._groups)), key=lambda g: self._groups[g].running + self._groups[g].waiting)
            if kind == frames.AGAIN:
                self._again.add(number)
                receipt = ResponseReceipt.from_bytes(data)
                self._groups[group].ask(number, receipt.question, again=len(receipt.tokens))
            elif not self._groups[group].ask(number, from_proto(parse(messages_pb2.Ask, data))):
                self._say([(number, Answered(finish="length"))])

    def _step(self, number: int, group: Engine) -> None:
        from dcnr.inference.engine import compute
        from dcnr.inference.logits import choose
        from dcnr.inference.stage_messages import pack_work

        model, begun = self._model, time.perf_counter()
        work = group.begin(max(_ROWS_LEAST, int(LIMITS.prefill_step_s * self._rows_per_s)))
        tensors = compute(model.decoder, work)
        if model.parts == 1:
            self._finish(group, choose(tensors[0], work.questions, model.vocabulary), begun, work)
        else:
            self._away[number] = begun, work
            values = dict(zip(model.decoder.leaving, tensors, strict=True))
            self._told.write(frames.pack(frames.PART, 1, pack_work(number, work, values)))

    def _finish(self, group: Engine, chosen: Sequence[Chosen], begun: float, work: Work) -> None:
        """``begun``: when ``work`` was."""
        steps_per_s = 1 / (time.perf_counter() - begun)
        if len(work.rows) > sum(question.known < 0 for question in work.questions):
            self._rows_per_s = len(work.rows) * steps_per_s
        else:  # It has nothing but a row for each answer.
            self._speed += (_RECENT if self._speed else 1) * (steps_per_s - self._speed)
        self._say(group.finish(chosen))

    def _say(self, parts: list[tuple[int, Any]]) -> None:
        from dcnr.transport.grpc.codec import to_proto

        for number, part in parts:
            if number not in self._said_at:
                continue  # Nobody waits for it any more.
            if number in self._again:
                self._told.write(frames.pack(frames.AGAIN, number, json.dumps(part.tokens).encode()))
            else:
                self._told.write(frames.pack(frames.DATA, number, to_proto(part).SerializeToString()))
            self._said_at[number] = time.monotonic()
            if part.finish:
                self._told.write(frames.pack(frames.END, number))
                del self._said_at[number]
                self._again.discard(number)

    def _give_signs(self, over: threading.Event) -> None:
        """Runs in a thread of its own, because a step can take long while others use the processor, for example to load newer weights."""
        while not over.wait(LIMITS.response_keepalive_s):
            self._sign()

    def _sign(self) -> None:
        now = time.monotonic()
        if now - self._went_on_at < LIMITS.engine_step_s:
            for number, at in list(self._said_at.items()):
                if now - at >= LIMITS.response_keepalive_s:
                    self._told.write(frames.pack(frames.DATA, number))
            self._told.flush()

    def _look(self) -> None:
        """Raises :class:`Unavailable` if an answer has no future, whatever else there is to do."""
        if (
            time.perf_counter() - min((begun for begun, _ in self._away.values()), default=math.inf)
            > LIMITS.stage_silence_s
        ):
            raise Unavailable("a PNode with another pipeline stage of the model does not answer")
        self._tell_load()

    def _tell_load(self, *, at_once: bool = False) -> None:
        load = sum(group.running for group in self._groups), sum(group.waiting for group in self._groups)
        now = time.monotonic()
        if load != self._load and (at_once or now - self._load_told_at > _TELL_S):
            self._load, self._load_told_at = load, now
            _tell(self._told, {"tokens_per_s": self._speed, "open": load[0], "waiting": load[1]})


if __name__ == "__main__":
    sys.exit(main())
