"""The signed statements of the pipeline stages of a served model, and the rule by which an audit names a wrong stage.

For each batch, a stage signs the digests (:mod:`dcnr.community.trust.chains`) of what it has received and sent. It computes both itself. So whatever
its neighbors do, an honest stage never signs the right input together with a wrong output, and only that accuses a stage.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import cached_property, lru_cache
from itertools import pairwise
from typing import Any

from dcnr.base.json_documents import field_values, parsing
from dcnr.community.trust.chains import DIGEST_BYTES, CutChains, ResponseChains, Step, token_bytes, token_digest
from dcnr.community.trust.signatures import Signer, Verify, is_signed, may_have, sign
from dcnr.errors import ProtocolError
from dcnr.ids import PeerId, VNodeId, sha256_of
from dcnr.model.graph import json_bytes
from dcnr.protocol.messages.base import Signed
from dcnr.protocol.messages.inference import FINGERPRINT_DIGITS

STAGE = "pipeline stage"
"""Signature purpose (domain separator) of a :class:`StageStatement`."""
REFUSED = "the previous pipeline stage has sent data that is invalid, or not what it has signed"
"""Start of the reason with which a stage fails when it refuses a batch. Either of the two PNodes may be at fault."""
UNUSABLE = "a pipeline stage has got data that it cannot use"
"""Start of the reason with which a stage fails for data that an honest neighbor may have passed on, so that any stage may be at fault."""
_CACHED = 16
"""Number of pipelines, and of verified batches, that are remembered: a gateway gets the same ones with the tokens of many responses."""


def layout_digest(vnodes: Iterable[VNodeId]) -> str:
    """A digest of the served VNodes in their order, by which an auditor knows that it cuts the model where the stages did."""
    return sha256_of(json_bytes(list(vnodes)))


@dataclass(frozen=True, kw_only=True)
class Pipeline:
    """A split replica whose stages sign their work."""

    model: str
    """The :func:`~dcnr.community.trust.responses.served_id` of the whole model, which covers its weights and its adapter."""
    nonce: str
    """A random text that distinguishes the starts of equal pipelines."""
    vocabulary: int
    """Number of token ids that may be sampled; 0 = all."""
    hosts: tuple[PeerId, ...]
    ends: tuple[int, ...]
    """For each stage, the number of served VNodes in it and before it."""
    layout: str
    """The model's :func:`layout_digest`."""

    @cached_property
    def id(self) -> str:
        """The replica's id, which each stage signs. Its beginning, which is in the fingerprints of responses, is that of the model."""
        return self.model[:FINGERPRINT_DIGITS] + sha256_of(self.to_bytes())[FINGERPRINT_DIGITS:]

    def to_bytes(self) -> bytes:
        return json_bytes(field_values(self))

    @staticmethod
    @lru_cache(_CACHED)
    def from_bytes(data: bytes) -> Pipeline:
        """Parses a pipeline. Raises :class:`ProtocolError` if it is malformed."""
        with parsing("pipeline"):
            value = json.loads(data)
            hosts, ends = tuple(PeerId(str(host)) for host in value["hosts"]), tuple(map(int, value["ends"]))
            if not 1 < len(set(hosts)) == len(hosts) == len(ends) or any(a >= b for a, b in pairwise((0, *ends))):
                raise ValueError("expected several stages, each with VNodes and a host of its own")
            return Pipeline(
                model=str(value["model"]),
                nonce=str(value["nonce"]),
                vocabulary=int(value["vocabulary"]),
                hosts=hosts,
                ends=ends,
                layout=str(value["layout"]),
            )


@dataclass(frozen=True, slots=True, kw_only=True)
class StageStatement:
    """A stage's statement about one batch. Its encoding is binary, because it is sent with every token."""

    serving: str
    serving_class: str
    rows: bytes
    """The digest of the slot chains that the stage has sent; zeros for the last stage."""
    received: tuple[bytes, ...]
    """For each sample of the batch, the digest of its response chain at the stage's input."""
    sent: tuple[bytes, ...]
    """For each sample of the batch, the digest of its response chain at the stage's output."""

    def to_bytes(self) -> bytes:
        return b"".join((f"{self.serving} {self.serving_class} ".encode(), self.rows, *self.received, *self.sent))

    @staticmethod
    def from_bytes(data: bytes) -> StageStatement:
        """Parses a stage's statement. Raises :class:`ProtocolError` if it is malformed."""
        with parsing("statement of a pipeline stage"):
            serving, serving_class, digests = data.split(b" ", 2)
            count, rest = divmod(len(digests), 2 * DIGEST_BYTES)
            if rest != DIGEST_BYTES or not serving_class.isalnum():
                raise ValueError("expected a serving class, and two digests for each sample")
            rows, *chains = (digests[at : at + DIGEST_BYTES] for at in range(0, len(digests), DIGEST_BYTES))
            return StageStatement(
                serving=serving.decode(),
                serving_class=serving_class.decode(),
                rows=rows,
                received=tuple(chains[:count]),
                sent=tuple(chains[count:]),
            )


def _verified(pipeline: Pipeline, statements: Sequence[Signed], stages: int, verify: Verify) -> list[StageStatement]:
    """Parses the statements of a pipeline's first ``stages``. Raises :class:`ProtocolError` unless each stage has signed its own, and has
    received what the previous one has sent."""
    if len(statements) != stages:
        raise ProtocolError(f"expected the statements of {stages} pipeline stages, found {len(statements)}")
    parsed = [StageStatement.from_bytes(signed.body) for signed in statements]
    for host, signed, statement in zip(pipeline.hosts, statements, parsed, strict=False):
        if statement.serving != pipeline.id or not may_have(host, signed.key) or not is_signed(signed, STAGE, verify):
            raise ProtocolError(f"PNode {host[:12]} has not signed the work of its pipeline stage")
    if any(earlier.sent != later.received for earlier, later in pairwise(parsed)):
        raise ProtocolError("a pipeline stage has not received what the previous one has sent")
    return parsed


_verified_once = lru_cache(_CACHED)(_verified)


class StageSigner:
    """The state machine with which one stage checks and signs its batches: :meth:`receive`, compute, and then :meth:`send` or, in the last
    stage, :meth:`send_tokens`. After a :class:`ProtocolError`, its chains no longer mirror the KV cache, and the stage must end."""

    def __init__(
        self,
        pipeline: Pipeline,
        stage: int,
        serving_class: str,
        signer: Signer,
        verify: Verify,
        *,
        slots: int,
        stateful: bool,
        max_responses: int,
    ) -> None:
        self._pipeline, self._stage, self._serving_class = pipeline, stage, serving_class
        self._signer, self._verify = signer, verify
        self._inputs = CutChains(slots=slots, stateful=stateful, max_responses=max_responses)
        self._outputs = CutChains(slots=slots, stateful=stateful, max_responses=max_responses)
        self._tokens = ResponseChains(max_responses)
        self._earlier: Sequence[Signed] = ()
        self._received: tuple[bytes, ...] = ()

    def receive(self, step: Step, activations: Sequence[bytes], statements: Sequence[Signed]) -> None:
        """Takes a batch with the ``statements`` of all earlier stages. In the first stage, each row's ``activations`` are empty."""
        earlier = _verified(self._pipeline, statements, self._stage, self._verify)
        rows, self._received = self._inputs.advance(step, activations)
        if earlier and (earlier[-1].rows, earlier[-1].sent) != (rows, self._received):
            raise ProtocolError("a batch differs from its signature, or a slot holds another chain")
        self._earlier = statements

    def send(self, step: Step, activations: Sequence[bytes]) -> tuple[Signed, ...]:
        """Signs the activations of each row for the next stage. Returns the statements of all stages so far."""
        return self._sign(*self._outputs.advance(step, activations))

    def send_tokens(self, step: Step, tokens: Iterable[int]) -> tuple[Signed, ...]:
        """Signs the last stage's token for each sample. Returns the statements of all stages."""
        return self._sign(bytes(DIGEST_BYTES), self._tokens.advance(step, map(token_bytes, tokens)))

    def receive_tokens(self, step: Step, own: Signed, tokens: Iterable[int], statements: Sequence[Signed]) -> None:
        """Checks in the first stage the result of the oldest batch in flight, for which it has signed ``own``."""
        last = _verified(self._pipeline, statements, len(self._pipeline.hosts), self._verify)[-1]
        if statements[0] != own or last.sent != self._tokens.advance(step, map(token_bytes, tokens)):
            raise ProtocolError("the sampled tokens differ from their signature, or belong to another batch")

    def _sign(self, rows: bytes, sent: tuple[bytes, ...]) -> tuple[Signed, ...]:
        statement = StageStatement(
            serving=self._pipeline.id, serving_class=self._serving_class, rows=rows, received=self._received, sent=sent
        )
        return *self._earlier, sign(self._signer, STAGE, statement.to_bytes())


@dataclass(frozen=True, kw_only=True)
class StageProof:
    """The statements of all stages about the batch that sampled a response's newest token. Their chains cover all earlier ones."""

    pipeline: Pipeline
    nonce: bytes
    sample: int
    """The index of the response's token among the samples of the batch."""
    statements: tuple[Signed, ...]

    @cached_property
    def _parsed(self) -> list[StageStatement]:
        return [StageStatement.from_bytes(signed.body) for signed in self.statements]

    @property
    def serving_class(self) -> str:
        """The serving classes of the stages, joined as in the state of their replica."""
        return "+".join(dict.fromkeys(statement.serving_class for statement in self._parsed))

    def check(self, tokens: Sequence[int], verify: Verify) -> None:
        """Raises :class:`ProtocolError` unless the signed chains lead from the first stage to these sampled ``tokens`` without a gap."""
        sent = _verified_once(self.pipeline, self.statements, len(self.pipeline.hosts), verify)[-1].sent
        if not 0 <= self.sample < len(sent) or sent[self.sample] != token_digest(self.nonce, tokens):
            raise ProtocolError("the last pipeline stage has not signed these tokens")

    def first_wrong_host(self, cuts: Sequence[str], tokens: Sequence[int]) -> PeerId:
        """The host of the first stage whose output differs from an auditor's, so that its input was right; '' = none. ``cuts``: the
        auditor's digest at each cut, in hexadecimal. ``tokens``: those that it has sampled. :meth:`check` must have passed."""
        expected = *cuts, token_digest(self.nonce, tokens).hex()
        for host, statement, digest in zip(self.pipeline.hosts, self._parsed, expected, strict=True):
            if statement.sent[self.sample].hex() != digest:
                return host
        return PeerId("")

    def to_json(self) -> dict[str, Any]:
        return {
            "pipeline": self.pipeline.to_bytes().decode(),
            "nonce": self.nonce.hex(),
            "sample": self.sample,
            "statements": [[each.body.hex(), each.key.hex(), each.signature.hex()] for each in self.statements],
        }

    @staticmethod
    def from_json(value: Any) -> StageProof:
        statements = (map(bytes.fromhex, parts) for parts in value["statements"])
        return StageProof(
            pipeline=Pipeline.from_bytes(str(value["pipeline"]).encode()),
            nonce=bytes.fromhex(value["nonce"]),
            sample=int(value["sample"]),
            statements=tuple(Signed(body=body, key=key, signature=signature) for body, key, signature in statements),
        )
