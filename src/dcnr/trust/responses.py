"""Receipts of inference: a replica's signed statement about a response, and the evidence of a wrong response.

Within a serving class, each token is determined by the preceding tokens, the sampling settings and the weights. So another PNode can
recompute all tokens of a response at once, by teacher forcing. The first difference is a wrong token.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass
from functools import cached_property
from typing import Any

from dcnr.errors import ProtocolError
from dcnr.ids import PeerId, Sha256, VNodeId, is_sha256, sha256_of
from dcnr.inference_types import Ask, Constraint, Sampling
from dcnr.json_documents import parsing
from dcnr.model.graph import json_bytes
from dcnr.protocol.base import Signed
from dcnr.session.log import signed_from_json, signed_to_json
from dcnr.trust.signatures import Verify, is_signed, may_have

ANSWER = "answer"
"""Signature purpose (domain separator) of a :class:`ResponseReceipt`."""


def served_id(
    network: str, rewrites: Iterable[str], states: Mapping[VNodeId, Sha256], precision: str, source: str = ""
) -> str:
    """Returns a digest of everything that determines a served model's responses. ``network``: id of the model's definition. ``source``:
    identifies the session or release; empty in evidence of version 0.2.0."""
    parts = [network, list(rewrites), dict(states), precision]
    return sha256_of(json_bytes([*parts, source] if source else parts))


@dataclass(frozen=True, slots=True, kw_only=True)
class ResponseReceipt:
    """A replica's statement that it sampled ``tokens`` after ``prompt`` with these weights and settings."""

    peer: PeerId
    serving: str
    """Digest of the served model, from :func:`served_id`."""
    serving_class: str
    vocabulary: int
    """Number of token ids that could be sampled; 0 = the model's whole vocabulary."""
    prompt: tuple[int, ...]
    given: int
    """Number of tokens at the end of ``prompt`` that other replicas had already generated for this response."""
    sampling: Sampling
    tokens: tuple[int, ...]
    audit: Sha256 = Sha256("")
    """In an auditor's receipt, the id of the audited one, whose tokens were teacher-forced; empty for an original response."""
    min_tokens: int = 0
    suppressed: tuple[int, ...] = ()
    """Tokens that could not be sampled before the response had ``min_tokens``, or before it matched the grammar."""
    constraint: Constraint | None = None

    @staticmethod
    def of(ask: Ask, peer: PeerId, serving_class: str, vocabulary: int, tokens: Iterable[int]) -> ResponseReceipt:
        """Builds the receipt that a PNode signs for its response to the request ``ask``."""
        return ResponseReceipt(
            peer=peer,
            serving=ask.serving,
            serving_class=serving_class,
            vocabulary=vocabulary,
            prompt=ask.prompt,
            given=ask.given,
            sampling=ask.sampling,
            tokens=tuple(tokens),
            min_tokens=ask.min_tokens,
            suppressed=ask.stop if ask.min_tokens or ask.constraint else (),
            constraint=ask.constraint,
        )

    def to_bytes(self) -> bytes:
        values = asdict(self)
        if self.constraint is None:  # Then older versions read it, too.
            del values["constraint"]
            if not self.min_tokens:
                del values["min_tokens"], values["suppressed"]
        return json_bytes(values)

    @staticmethod
    def from_bytes(data: bytes) -> ResponseReceipt:
        """Parses a receipt. Raises :class:`ProtocolError` if it is malformed or not in canonical form."""
        with parsing("receipt of an answer"):
            value = json.loads(data.decode())
            receipt = ResponseReceipt(
                peer=PeerId(str(value["peer"])),
                serving=str(value["serving"]),
                serving_class=str(value["serving_class"]),
                vocabulary=int(value["vocabulary"]),
                prompt=tuple(map(int, value["prompt"])),
                given=int(value["given"]),
                sampling=Sampling(**{str(name): _number(number) for name, number in value["sampling"].items()}),
                tokens=tuple(map(int, value["tokens"])),
                audit=Sha256(str(value["audit"])),
                min_tokens=int(value.get("min_tokens", 0)),
                suppressed=tuple(map(int, value.get("suppressed", ()))),
                constraint=_constraint(value["constraint"]) if "constraint" in value else None,
            )
            if receipt.to_bytes() != data:
                raise ValueError("it is not in its canonical form")
            return receipt

    @property
    def id(self) -> Sha256:
        return sha256_of(self.to_bytes())

    @property
    def question(self) -> Ask:
        """Inference request with which an auditor samples the tokens of this response again."""
        given = self.given + len(self.tokens)
        return Ask(
            serving=self.serving,
            token="",
            prompt=(*self.prompt, *self.tokens),
            given=given,
            max_tokens=given,
            min_tokens=min(self.min_tokens, given),
            stop=self.suppressed,
            sampling=self.sampling,
            constraint=self.constraint,
        )

    @property
    def tokenizer(self) -> Sha256:
        """Hash of the tokenizer's file if recomputing the response needs it, for a grammar; else ''."""
        return Sha256(self.constraint.tokenizer if self.constraint and self.constraint.grammar else "")

    def check(self, signed: Signed, verify: Verify) -> None:
        """Raises :class:`ProtocolError` unless ``signed`` is this receipt with a valid signature of its PNode."""
        authentic = signed.body == self.to_bytes() and may_have(self.peer, signed.key)
        if not authentic or not is_signed(signed, ANSWER, verify):
            raise ProtocolError(f"PNode {self.peer[:12]} has not signed this answer")


def _constraint(value: Any) -> Constraint:
    if value["grammar"] and not is_sha256(str(value["tokenizer"])):
        raise ValueError("its grammar has no tokenizer")
    return Constraint(
        grammar=str(value["grammar"]),
        logit_bias=tuple((int(token), _number(bias)) for token, bias in value["logit_bias"]),
        tokenizer=str(value["tokenizer"]),
        feature=str(value["feature"]),
    )


def _number(value: Any) -> Any:
    """Returns ``value`` if it is an int or a float, and raises ``ValueError`` otherwise."""
    if type(value) not in (int, float):
        raise ValueError(f"expected a number, found {str(value)[:100]!r}")
    return value


def first_wrong(claimed: ResponseReceipt, computed: ResponseReceipt) -> int:
    """Returns the index of the first token in which two receipts differ, or -1."""
    pairs = enumerate(zip(claimed.tokens, computed.tokens, strict=True))
    return next((place for place, (ours, theirs) in pairs if ours != theirs), -1)


@dataclass(frozen=True, kw_only=True)
class WrongResponse:
    """Evidence of a wrong inference response. Anybody who has the weights can sample the tokens again."""

    receipt: Signed
    """Signed receipt of the accused replica."""
    auditors: tuple[Signed, ...]
    """Signed receipts of the auditors that sampled different tokens."""
    definition: bytes
    rewrites: tuple[str, ...]
    precision: str
    states: Mapping[VNodeId, Sha256]
    """Hash of each VNode's weights. The PNode's signature covers them through :func:`served_id`."""
    objects: tuple[Sha256, ...] = ()
    """Hashes of the stored weights, in their order in an evidence file; empty if the weights are too large to store."""
    source: str = ""
    """Session or release from which the weights come, as passed to :func:`served_id`."""

    def to_bytes(self) -> bytes:
        return json_bytes(
            {
                "answer": signed_to_json(self.receipt),
                "auditors": list(map(signed_to_json, self.auditors)),
                "definition": self.definition.decode(),
                "rewrites": list(self.rewrites),
                "precision": self.precision,
                "states": dict(self.states),
                "objects": list(self.objects),
            }
            | ({"source": self.source} if self.source else {})
        )

    @staticmethod
    def from_json(value: Any) -> WrongResponse:
        """Parses the evidence. Raises :class:`ProtocolError` if it is malformed."""
        with parsing("evidence"):
            return WrongResponse(
                receipt=signed_from_json(value["answer"]),
                auditors=tuple(map(signed_from_json, value["auditors"])),
                definition=str(value["definition"]).encode(),
                rewrites=tuple(map(str, value["rewrites"])),
                precision=str(value["precision"]),
                states={VNodeId(str(v)): Sha256(str(sha256)) for v, sha256 in value["states"].items()},
                objects=tuple(Sha256(str(sha256)) for sha256 in value["objects"]),
                source=str(value.get("source", "")),
            )

    @cached_property
    def answer(self) -> ResponseReceipt:
        """Parsed receipt of the accused PNode."""
        return ResponseReceipt.from_bytes(self.receipt.body)

    @cached_property
    def others(self) -> tuple[ResponseReceipt, ...]:
        """Parsed receipts of the auditors."""
        return tuple(ResponseReceipt.from_bytes(receipt.body) for receipt in self.auditors)

    @property
    def inputs(self) -> tuple[Sha256, ...]:
        """Hashes of all objects needed to recompute the response."""
        return tuple(sorted({*self.states.values(), self.answer.tokenizer} - {Sha256("")}))

    def check(self, verify: Verify) -> None:
        """Verifies the evidence. Raises :class:`ProtocolError` if a signature is wrong, or if a part belongs to another response."""
        answer, name = self.answer, f"PNode {self.answer.peer[:12]}"
        answer.check(self.receipt, verify)
        if answer.audit:
            raise ProtocolError(f"the receipt of {name} is that of an audit, not of an answer")
        for other, signed in zip(self.others, self.auditors, strict=True):
            other.check(signed, verify)
            if other.audit != answer.id or other.serving_class != answer.serving_class or other.peer == answer.peer:
                raise ProtocolError(f"the receipt of auditor {other.peer[:12]} belongs to something else")
            if len(other.tokens) != len(answer.tokens) or first_wrong(answer, other) < 0:
                raise ProtocolError(f"auditor {other.peer[:12]} does not contradict {name}")
        network = sha256_of(self.definition)
        if served_id(network, self.rewrites, self.states, self.precision, self.source) != answer.serving:
            raise ProtocolError(f"the weights are not those with which {name} was to answer")
        if self.objects not in ((), self.inputs):
            raise ProtocolError("the objects are not the weights")
