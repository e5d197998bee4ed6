"""Simulated pipeline stages that misbehave."""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from dataclasses import replace
from typing import Any

from dcnr.community.trust.chains import Step
from dcnr.community.trust.signatures import sign
from dcnr.community.trust.stages import STAGE, StageStatement
from dcnr.devtools.sim.community import signer_of
from dcnr.devtools.sim.stages import CACHE_SLOTS, Output, SigningStage
from dcnr.errors import ProtocolError
from dcnr.ids import PeerId
from dcnr.protocol import messages as m

PROVABLE = {
    "stage": "changes its activations or tokens, and signs those",
    "aborting": "does the same, and falls silent in the middle of the response",
}
AS_SCHEDULER = {
    "slot": "has the later stages continue another slot",
    "copy": "has them copy another prefix into the slot",
    "state": "has them restore the recurrent state of another slot",
    "mask": "has the last stage sample with another query",
}
KINDS = {
    **PROVABLE,
    **AS_SCHEDULER,
    "sent": "signs the right output, and sends another",
    "received": "changes its output, and claims to have received another input",
    "forging": "does the same, and changes the previous stage's statement to match",
    "refusing": "refuses valid batches",
    "silent": "does not pass batches on",
}
_ABORT_AT_TOKEN = 2


class LyingStage(SigningStage):
    """Misbehaves in one response of ``period``, and then calls ``on_lie``."""

    def __init__(
        self,
        model: m.ServeModel,
        peer: PeerId,
        *keys: Any,
        stateful: bool,
        kind: str,
        period: int,
        on_lie: Callable[[], None],
    ) -> None:
        super().__init__(model, peer, *keys, stateful=stateful)
        self._peer, self._kind, self._period, self._on_lie = peer, kind, period, on_lie

    def run(self, step: Step, activations: list[bytes], statements: tuple[m.Signed, ...]) -> Output | None:
        kind = self._kind
        if not step.samples or step.samples[0].nonce[0] % self._period:
            return super().run(step, activations, statements)
        self._on_lie()
        if kind == "refusing":
            raise ProtocolError("a batch differs from its signature")
        if kind == "silent" or (kind == "aborting" and step.samples[0].number >= _ABORT_AT_TOKEN):
            return None
        if kind in AS_SCHEDULER:
            other, signs_it = _rescheduled(step, kind), step.samples[0].nonce[1] % 4 == 0 and not statements
            output = super().run(other if signs_it else step, activations, statements)
            return output and (other, *output[1:])
        self.signer.receive(step, activations, statements)
        right = self.compute(step, activations)
        wrong = [bytes([data[0] ^ 1, *data[1:]]) for data in right]
        statements = self.sign(step, right if kind == "sent" else wrong)
        return step, wrong, self._blaming(statements) if kind in ("received", "forging") else statements

    def _blaming(self, statements: tuple[m.Signed, ...]) -> tuple[m.Signed, ...]:
        *earlier, own = statements
        statement = StageStatement.from_bytes(own.body)
        claimed = tuple(hashlib.sha256(digest).digest() for digest in statement.received)
        if earlier and self._kind == "forging":
            forged = replace(StageStatement.from_bytes(earlier[-1].body), sent=claimed)
            earlier[-1] = replace(earlier[-1], body=forged.to_bytes())
        return *earlier, sign(signer_of(self._peer), STAGE, replace(statement, received=claimed).to_bytes())


def _rescheduled(step: Step, kind: str) -> Step:
    slot, position, _ = step.rows[0]
    other = (slot + 1) % CACHE_SLOTS
    if kind == "slot":
        return replace(step, rows=[(other, at, token) for _, at, token in step.rows])
    if kind == "mask":
        return replace(step, samples=[sample._replace(query=sample.query + b"1") for sample in step.samples])
    return replace(step, copies=[*step.copies, (other if kind == "copy" else slot, slot, position, other)])
