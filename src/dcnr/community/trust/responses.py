"""Receipts of inference: a replica's signed statement about a response, and the evidence of a wrong response.

Within a serving class, each token is determined by the preceding tokens, the sampling settings and the weights. So another PNode can
recompute all tokens of a response at once, by teacher forcing. The first difference is a wrong token. A receipt may cover only
the beginning of a response.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any

from dcnr.base.json_documents import field_values, parsing
from dcnr.community.trust.readers import Audience, Privacy
from dcnr.community.trust.signatures import Verify, is_signed, may_have
from dcnr.community.trust.stages import Pipeline, StageProof
from dcnr.errors import ProtocolError
from dcnr.ids import PeerId, SessionId, Sha256, VNodeId, is_sha256, sha256_of
from dcnr.model.graph import json_bytes
from dcnr.model.requests import Ask, Constraint, Sampling, TokenSignature
from dcnr.protocol.messages.base import Signed
from dcnr.protocol.messages.inference import Replica
from dcnr.protocol.session.log import signed_from_json, signed_to_json

ANSWER = "answer"
"""Signature purpose (domain separator) of a :class:`ResponseReceipt`."""
WITHOUT_DATASET = " without dataset"
"""Suffix of the source in :func:`served_id` for a session whose dataset was deleted, because that can change its vocabulary."""


def served_id(
    network: str, rewrites: Iterable[str], states: Mapping[VNodeId, Sha256], precision: str, source: str = ""
) -> str:
    """Returns a digest of everything that determines a served model's responses. ``network``: id of the model's definition. ``source``:
    identifies the session or release; empty in evidence of version 0.2.0."""
    parts = [network, list(rewrites), dict(states), precision]
    return sha256_of(json_bytes([*parts, source] if source else parts))


@dataclass(frozen=True, kw_only=True)
class ResponseReceipt:
    """A replica's statement that it sampled ``tokens`` after ``prompt`` with these weights and settings."""

    peer: PeerId
    serving: str
    """Digest of the served model, from :func:`served_id`, or the id of a split replica."""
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
    stages: StageProof | None = None
    """The statements of all stages of a split replica, whose first stage is ``peer``."""
    cuts: tuple[str, ...] = ()
    """In an auditor's receipt for a response with ``stages``, its :func:`~dcnr.community.trust.chains.cut_digest` at each cut, in hexadecimal."""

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
            sampling=_as_sent(ask.sampling),
            tokens=tuple(tokens),
            min_tokens=ask.min_tokens,
            suppressed=ask.stop if ask.min_tokens or ask.constraint else (),
            constraint=ask.constraint
            and replace(
                ask.constraint, logit_bias=tuple((int(id), _as_float(bias)) for id, bias in ask.constraint.logit_bias)
            ),
        )

    def with_stages(self, pipeline: bytes, signature: TokenSignature) -> ResponseReceipt:
        """Adds the statements in a streamed ``signature`` to a receipt, if its replica has a serialized ``pipeline``."""
        if not pipeline:
            return self
        stages = StageProof(
            pipeline=Pipeline.from_bytes(pipeline),
            nonce=signature.nonce,
            sample=signature.sample,
            statements=signature.statements,
        )
        return replace(self, stages=stages, serving_class=stages.serving_class)

    def audited(
        self, auditor: PeerId, serving_class: str, vocabulary: int, tokens: Iterable[int], cuts: Iterable[str] = ()
    ) -> ResponseReceipt:
        """Builds the receipt that an auditor signs after recomputing this response."""
        return replace(
            self,
            peer=auditor,
            serving_class=serving_class,
            vocabulary=vocabulary,
            tokens=tuple(tokens),
            audit=self.id,
            stages=None,
            cuts=tuple(cuts),
        )

    def to_bytes(self) -> bytes:
        return self._serialized

    @cached_property
    def _serialized(self) -> bytes:
        # ``asdict`` would copy each token, for each streamed signature.
        values = field_values(self, optional=("stages", "cuts"))
        values["sampling"] = field_values(self.sampling)
        values["constraint"] = self.constraint and field_values(self.constraint)
        if self.stages is not None:
            values["stages"] = self.stages.to_json()
        if self.constraint is None:  # Stored signatures cover receipts without these fields.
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
                stages=StageProof.from_json(value["stages"]) if "stages" in value else None,
                cuts=tuple(map(str, value.get("cuts", ()))),
            )
            if receipt.to_bytes() != data:
                raise ValueError("it is not in its canonical form")
            return receipt

    @property
    def id(self) -> Sha256:
        return sha256_of(self.to_bytes())

    @property
    def opening(self) -> ResponseReceipt:
        """The part that all receipts of one response share, and that its client knows before the first token."""
        return replace(self, vocabulary=0, tokens=(), stages=None)

    def after(self, count: int) -> ResponseReceipt:
        """The same response with its first ``count`` tokens as given ones, so that an auditor only resamples the others."""
        prompt = *self.prompt, *self.tokens[:count]
        return replace(self, prompt=prompt, given=self.given + count, tokens=self.tokens[count:])

    @property
    def model(self) -> str:
        """The :func:`served_id` of the response's model. A split replica's receipt without ``stages`` has no such id, and proves nothing."""
        return self.stages.pipeline.model if self.stages else self.serving

    @property
    def hosts(self) -> tuple[PeerId, ...]:
        """The PNodes that have signed for the response."""
        return self.stages.pipeline.hosts if self.stages else (self.peer,)

    @property
    def question(self) -> Ask:
        """Inference request with which an auditor samples the tokens of this response again."""
        given = self.given + len(self.tokens)
        return Ask(
            serving=self.model,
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
        """Raises :class:`ProtocolError` unless ``signed`` is this receipt with a valid signature of its PNode, and of all stages."""
        authentic = signed.body == self.to_bytes() and may_have(self.peer, signed.key)
        if not authentic or not is_signed(signed, ANSWER, verify):
            raise ProtocolError(f"PNode {self.peer[:12]} has not signed this answer")
        if self.stages is not None:
            self.stages.check(self.tokens, verify)
            pipeline = self.stages.pipeline
            agreed = pipeline.id, pipeline.hosts[0], pipeline.vocabulary, self.stages.serving_class
            if agreed != (self.serving, self.peer, self.vocabulary, self.serving_class):
                raise ProtocolError(f"the answer of PNode {self.peer[:12]} has the statements of another pipeline")

    def is_audit_of(self, response: ResponseReceipt) -> bool:
        """Whether this is a complete recomputation of ``response``, whose bits must be equal."""
        is_comparable = (self.serving_class, self.vocabulary) == (response.serving_class, response.vocabulary)
        is_complete = (len(self.tokens), len(self.cuts)) == (len(response.tokens), len(response.hosts) - 1)
        return self.audit == response.id and is_comparable and is_complete


def streamed_receipt(
    ask: Ask, replica: Replica, tokens: Sequence[int], signature: TokenSignature | None, verify: Verify
) -> Signed:
    """Returns the signed receipt for all ``tokens`` that a replica has streamed so far, from the ``signature`` of the newest ones. Raises
    :class:`ProtocolError` if that is missing or wrong."""
    if signature is None:
        raise ProtocolError(f"PNode {replica.peer[:12]} has not signed its tokens")
    receipt = ResponseReceipt.of(ask, replica.peer, replica.serving_class, signature.vocabulary, tokens)
    receipt = receipt.with_stages(replica.pipeline, signature)
    if receipt.serving_class != replica.serving_class:
        raise ProtocolError("a pipeline stage has signed another serving class than it has announced")
    signed = Signed(body=receipt.to_bytes(), key=signature.key, signature=signature.signature)
    receipt.check(signed, verify)
    return signed


def _as_float(number: float) -> float:
    return float(number) + 0.0  # Without a negative zero, which protobuf may drop.


def _as_sent(sampling: Sampling) -> Sampling:
    """Gives sampling parameters the types that protobuf does, so that a client and a PNode serialize a receipt to the same bytes."""
    floats: dict[str, Any] = {name: _as_float(value) for name, value in field_values(sampling).items()}
    return Sampling(**floats | {"top_k": int(sampling.top_k), "seed": int(sampling.seed)})


def _constraint(value: Any) -> Constraint:
    if value["grammar"] and not is_sha256(str(value["tokenizer"])):
        raise ValueError("its grammar has no tokenizer")
    return Constraint(
        grammar=str(value["grammar"]),
        logit_bias=tuple((int(token), _number(bias)) for token, bias in value["logit_bias"]),
        tokenizer=str(value["tokenizer"]),
        feature=str(value["feature"]),
    )


def privacy_from_json(value: Any) -> Privacy:
    """Parses the fields of a stored privacy. Raises ``ValueError``, ``TypeError`` or ``KeyError``."""
    return Privacy(audience=Audience(value["audience"]), person=str(value["person"]))


def _number(value: Any) -> Any:
    """Returns ``value`` if it is an int or a float, and raises ``ValueError`` otherwise."""
    if type(value) not in (int, float):
        raise ValueError(f"expected a number, found {str(value)[:100]!r}")
    return value


def first_wrong(claimed: ResponseReceipt, computed: ResponseReceipt) -> int:
    """Returns the index of the first token in which two receipts differ, or -1."""
    pairs = enumerate(zip(claimed.tokens, computed.tokens, strict=True))
    return next((place for place, (ours, theirs) in pairs if ours != theirs), -1)


def wrong_host(claimed: ResponseReceipt, computed: ResponseReceipt) -> PeerId:
    """Returns the PNode that an auditor contradicts, or ''. ``claimed`` has passed its check, and ``computed`` is an audit of it."""
    if claimed.stages is not None:
        return claimed.stages.first_wrong_host(computed.cuts, computed.tokens)
    return claimed.peer if claimed.tokens != computed.tokens else PeerId("")


@dataclass(frozen=True, kw_only=True)
class WrongResponse:
    """Evidence of a wrong inference response. It has the request's text. Anybody who has the weights can sample the tokens again."""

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
    privacy: Privacy | None = None
    """The privacy of the request and the weights together; ``None`` = a version before 0.7.0 has stored the evidence."""
    person: str = ""
    """Id of the person who has asked, with whom the evidence is erased; '' = there is none, or ``privacy`` is ``None``."""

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
            | ({"privacy": field_values(self.privacy), "person": self.person} if self.privacy else {})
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
                privacy=privacy_from_json(value["privacy"]) if "privacy" in value else None,
                person=str(value.get("person", "")),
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
    def session(self) -> SessionId:
        """The id under which the store has the weights."""
        return SessionId(self.source.removesuffix(WITHOUT_DATASET))

    @property
    def accused(self) -> PeerId:
        """The PNode that the auditors contradict: for a split model, the host of the first wrong stage."""
        return wrong_host(self.answer, self.others[0]) if self.others else self.answer.peer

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
            if other.audit != answer.id or other.serving_class != answer.serving_class:
                raise ProtocolError(f"the receipt of auditor {other.peer[:12]} belongs to something else")
            if (
                not other.is_audit_of(answer)
                or self.accused in ("", other.peer)
                or wrong_host(answer, other) != self.accused
            ):
                raise ProtocolError(f"auditor {other.peer[:12]} does not contradict {name}")
        network = sha256_of(self.definition)
        if served_id(network, self.rewrites, self.states, self.precision, self.source) != answer.model:
            raise ProtocolError(f"the weights are not those with which {name} was to answer")
        if self.objects not in ((), self.inputs):
            raise ProtocolError("the objects are not the weights")
