"""Simulated pipeline stages of a served model, which check and sign their batches with the real :class:`StageSigner`.

An activation is a hash of a stage's input, KV cache and recurrent state, so that tampering with any of them changes its output.
"""

from __future__ import annotations

import hashlib
import random
from collections.abc import Sequence
from dataclasses import replace
from itertools import takewhile
from typing import Final

from dcnr.community.trust.chains import NONCE_BYTES, Sample, Step, cut_digest
from dcnr.community.trust.responses import ResponseReceipt
from dcnr.community.trust.signatures import Signer, Verify
from dcnr.community.trust.stages import Pipeline, StageSigner
from dcnr.ids import PeerId
from dcnr.protocol import messages as m

VOCABULARY: Final = 50
SERVING_CLASS: Final = "simulated"
CACHE_SLOTS: Final = 4
_SNAPSHOT_SLOT: Final = 0
Output = tuple[Step, list[bytes], tuple[m.Signed, ...]]
"""A batch as a stage sends it: with each row's activations or, from the last stage, each sampled token as a byte; and the statements."""


def next_token(model: str, text: Sequence[int], seed: int) -> int:
    return hashlib.sha256(repr((model, list(text), seed)).encode()).digest()[0] % VOCABULARY


def _activation(token: int, received: bytes, cached: Sequence[bytes], state: Sequence[bytes]) -> bytes:
    return hashlib.sha256(b"".join((b"%d" % token, received, *cached, *state))).digest()[:8]


def _prefill(text: Sequence[int], stages: int) -> list[list[bytes]]:
    """The right activations that leave each stage."""
    outputs = [[b""] * len(text)]
    for _ in range(stages):
        cached: list[bytes] = []
        for token, received in zip(text, outputs[-1], strict=True):
            cached.append(_activation(token, received, cached, cached[-1:]))
        outputs.append(cached)
    return outputs[1:]


def audited_cuts(response: ResponseReceipt) -> list[str]:
    """An honest auditor's digest at each cut of a response's pipeline."""
    if response.stages is None:
        return []
    text, queries = (*response.prompt, *response.tokens[:-1]), [b"%d" % response.sampling.seed] * len(response.tokens)
    cuts = _prefill(text, len(response.hosts) - 1)
    return [cut_digest(response.stages.nonce, text, activations, queries).hex() for activations in cuts]


class SigningStage:
    """An honest stage. A sampler's query is the seed, which stands for all settings and masks."""

    def __init__(
        self, model: m.ServeModel, peer: PeerId, signer: Signer, verify: Verify, *, stateful: bool = False
    ) -> None:
        self.pipeline = pipeline = Pipeline.from_bytes(model.pipeline)
        self._name, self._stateful, self.last = model.name, stateful, peer == pipeline.hosts[-1]
        identity = pipeline.hosts.index(peer), SERVING_CLASS, signer, verify
        self.signer = StageSigner(pipeline, *identity, slots=CACHE_SLOTS, stateful=stateful, max_responses=CACHE_SLOTS)
        self._texts: list[list[int]] = [[] for _ in range(CACHE_SLOTS)]
        self._caches: list[list[bytes]] = [[] for _ in range(CACHE_SLOTS)]
        self._states = [b""] * CACHE_SLOTS
        self._open: dict[bytes, int] = {}
        """In the first stage, the slot of each open response, by its nonce."""
        self._ended: list[bytes] = []

    def run(self, step: Step, activations: list[bytes], statements: tuple[m.Signed, ...]) -> Output | None:
        """Checks, computes and signs a batch; ``None`` = the stage stays silent. Raises :class:`ProtocolError` to refuse it."""
        self.signer.receive(step, activations, statements)
        sent = self.compute(step, activations)
        return step, sent, self.sign(step, sent)

    def sign(self, step: Step, sent: list[bytes]) -> tuple[m.Signed, ...]:
        return self.signer.send_tokens(step, b"".join(sent)) if self.last else self.signer.send(step, sent)

    def compute(self, step: Step, activations: list[bytes]) -> list[bytes]:
        for source, target, length, state_slot in step.copies:
            self._texts[target], self._caches[target] = self._texts[source][:length], self._caches[source][:length]
            self._states[target] = self._states[state_slot]
        outputs = []
        for (slot, position, token), received in zip(step.rows, activations, strict=True):
            cached = self._caches[slot][:position]
            state = [self._states[slot]] if self._stateful and position else cached[-1:]
            self._states[slot] = output = _activation(token, received, cached, state)
            self._texts[slot][position:], self._caches[slot][position:] = [token], [output]
            outputs.append(output)
        return [self._sample(step, sample) for sample in step.samples] if self.last else outputs

    def _sample(self, step: Step, sample: Sample) -> bytes:
        """Samples a token, which half of all wrong activations change."""
        slot, position, _ = step.rows[sample.row]
        text = self._texts[slot][: position + 1]
        error = (self._caches[slot][position][0] - _prefill(text, len(self.pipeline.hosts))[-1][-1][0]) % 2
        return bytes([next_token(self._name, text, int(sample.query)) ^ error])

    # --- scheduling, in the first stage ---------------------------------------------------------------------

    def open(self, draw: random.Random) -> bytes:
        """Gives a new response a slot, and returns its nonce."""
        nonce, taken = draw.randbytes(NONCE_BYTES), (_SNAPSHOT_SLOT, *self._open.values())
        self._open[nonce] = draw.choice([slot for slot in range(CACHE_SLOTS) if slot not in taken])
        return nonce

    def close(self, nonce: bytes) -> None:
        del self._open[nonce]
        self._ended.append(nonce)

    def schedule(self, nonce: bytes, ask: m.Ask, text: Sequence[int], draw: random.Random) -> list[Step]:
        """The batches for the token after ``text``: chunks after the longest cached prefix, and sometimes a right or wrong draft."""
        slot, number, seed = self._open[nonce], len(text) - len(ask.prompt), ask.sampling.seed
        cached, _, source = max((self._reusable(each, text[:-1]), each == slot, each) for each in range(CACHE_SLOTS))
        rows = [(slot, position, text[position]) for position in range(cached, len(text))]
        cut = draw.randrange(len(rows))
        samples = [Sample(len(rows) - cut - 1, nonce, number, b"%d" % seed)]
        if not self._stateful and ask.given + number + 1 < ask.max_tokens and draw.getrandbits(1):
            rows.append((slot, len(text), next_token(self._name, text, seed) ^ draw.getrandbits(1)))
            samples.append(Sample(len(rows) - cut - 1, nonce, number + 1, b"%d" % seed))
        steps = [Step(rows=rows[:cut], samples=())] if cut else []
        steps.append(Step(copies=[(slot, _SNAPSHOT_SLOT, cached + cut, slot)], rows=rows[cut:], samples=samples))
        steps[0], self._ended = replace(steps[0], copies=[(source, slot, cached, source)], ended=self._ended), []
        return steps

    def _reusable(self, slot: int, text: Sequence[int]) -> int:
        """The number of first tokens of ``text`` that a slot has cached. Recurrent state cannot be rolled back."""
        shared = sum(takewhile(bool, (ours == theirs for ours, theirs in zip(self._texts[slot], text, strict=False))))
        return 0 if self._stateful and shared < len(self._texts[slot]) else shared
