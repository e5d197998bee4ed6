"""Errors that arrive with only a text regain their codes, and the gateway keeps the internal ones to itself."""

import pytest

from dcnr import errors
from dcnr.community.membership.gossip import SURPLUS
from dcnr.community.trust.stages import REFUSED, UNUSABLE
from dcnr.compute.inference.validation import too_long
from dcnr.gateway.errors import described
from dcnr.model.int8_base import NO_KERNELS
from dcnr.pnode.data_parallel.tasks import MEMBER_LOST
from dcnr.protocol.machine import HUNG, ComputeFailed
from dcnr.protocol.messages.auditing import PREEMPTED
from dcnr.protocol.messages.inference import NOT_SERVING
from dcnr.protocol.messages.registration import NO_TORCH
from dcnr.protocol.session.tokens import EXPIRED
from dcnr.reason_codes import INTERNAL_CODES, code_of, make_error

RELEASED = {
    "This model's maximum context length is 64 tokens. However, you requested 70 tokens in the prompt": "message_too_long",
    "no orchestrator answers at host:1 (Connection refused); check that it is running": "no_orchestrator",
    "the worker process hung: it used no CPU time for 60 s": "worker_hung",
    "a member of its group is lost: the worker process hung: it used no CPU time for 60 s": "member_lost",
    "the native kernels cannot train on int8 weights: the known-answer test failed": "no_kernels",
    "the previous pipeline stage has sent data that is invalid, or not what it has signed: a digest": "stage_refused",
    "a pipeline stage has got data that it cannot use: expected finite activations for each row": "stage_unusable",
    "not used for 'a': it needs torch, which is not installed on this PNode; for 'b': its disk limit": "no_torch",
    "PNode a: a guest's machine, which may not read the request": "left_out",
    "it may not read the request; a trusted PNode could audit the machines of members": "members_left_out",
    "it has links to enough others": "surplus_link",
    "the auditor cannot host it: other work needs the auditor": "audit_preempted",
    "torch 2.9.0 finds no such device": "no_gpu",
    "this PNode does not serve this model, or not yet: ask another one": "not_serving",
    "this PNode does not serve this model, or not yet: it only audits": "not_serving",
    "the program at host:1 is not an orchestrator of this version: Method not found!": "other_version",
    "data token has expired": "token_expired",
    "its disk limit of 100 MB is reached": "disk_limit",
    "node 'a': unknown type: found 'b', expected 'linear', or the package that has it on every peer": "unknown_type",
    "it needs 2 s per microbatch, and the CPU's threads 1 s": "gpu_unsuited",
    "the model computes in float64, and GPUs only in float32": "gpu_unsuited",
    "name: 'tiny' is the name of a release, choose another one": "name_refused",
    "peer a was excluded from community b: its producers and governors can admit it again": "excluded",
    "this machine is not a member of the community, or was excluded with the invite by which it joined.": "excluded",
    "example 2: This model's maximum context length is 64 tokens": "",
    "the store is away": "",
    "": "",
}
"""Texts in the wording of released versions, with the codes that they must get."""


@pytest.mark.parametrize(("text", "code"), RELEASED.items())
def test_a_text_of_a_released_version_gets_its_code(text, code):
    error = make_error("Unavailable", text)
    assert (type(error), str(error), error.reason_code) == (errors.Unavailable, text, code)
    assert ComputeFailed(task=1, reason=text).reason_code == code


def test_every_code_has_a_released_text():
    assert set(RELEASED.values()) == {*INTERNAL_CODES, "message_too_long", ""}


def test_this_version_still_sends_the_texts_that_released_versions_match():
    texts = {
        "message_too_long": str(too_long(70, 64)),
        "worker_hung": HUNG,
        "member_lost": MEMBER_LOST,
        "no_kernels": NO_KERNELS,
        "stage_refused": REFUSED,
        "stage_unusable": UNUSABLE,
        "no_torch": NO_TORCH,
        "surplus_link": SURPLUS,
        "audit_preempted": PREEMPTED,
        "not_serving": NOT_SERVING,
        "token_expired": EXPIRED,
        "disk_limit": errors.DISK_LIMIT,
    }
    assert [code_of(text) for text in texts.values()] == list(texts)


def test_a_code_that_was_sent_wins_over_the_text():
    assert make_error("Unavailable", NOT_SERVING, "standby").reason_code == "standby"


def test_an_unknown_class_becomes_a_refusal():
    assert {type(make_error(kind, "text")) for kind in ("OfALaterVersion", "Sequence")} == {errors.Refused}


def test_the_gateway_sends_no_internal_code():
    for code in INTERNAL_CODES:
        assert described(errors.Unavailable("text", reason_code=code)) == described(errors.Unavailable("text"))


@pytest.mark.parametrize("error", [too_long(70, 64), make_error("UsageError", str(too_long(70, 64)))])
def test_a_prompt_that_is_too_long_has_the_code_of_openai_also_from_an_older_peer(error):
    body = described(error)[1]["error"]
    assert (body["code"], body["reason"]) == ("context_length_exceeded", "message_too_long")
