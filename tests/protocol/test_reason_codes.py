"""Reason codes come from where a failure arises, not from its text, and peers of 0.6.0 still recognize our texts."""

import runpy
from dataclasses import replace

import grpc
import pytest

from dcnr import errors
from dcnr.community.membership.gossip import SURPLUS
from dcnr.community.trust.stages import REFUSED, UNUSABLE
from dcnr.compute.inference.validation import too_long
from dcnr.errors import make_error
from dcnr.gateway.errors import INTERNAL_CODES, described
from dcnr.model.analysis import analyse
from dcnr.model.int8_base import NO_KERNELS
from dcnr.model.types import find_type
from dcnr.pnode.data_parallel.tasks import MEMBER_LOST
from dcnr.pnode.process.kernel_process import KernelProcess
from dcnr.protocol import messages as m
from dcnr.protocol.machine import HUNG
from dcnr.protocol.messages.auditing import PREEMPTED
from dcnr.protocol.messages.inference import NOT_SERVING
from dcnr.protocol.messages.registration import NO_TORCH
from dcnr.protocol.session.tokens import EXPIRED
from dcnr.runtime.transport.grpc.codec import from_proto, to_proto
from dcnr.runtime.transport.grpc.generated.services_pb2 import ObjectProgress
from dcnr.runtime.transport.grpc.group import GroupPiece
from dcnr.runtime.transport.grpc.status import from_rpc_error
from dcnr.runtime.transport.grpc.uncoded import received_code
from tests.numerics.networks import mlp
from tests.released import source_folder

REFUSAL = m.TicketAnswer(session="s", epoch=1, instance=1, accepted=False)
FAILURE = m.ServingState(serving="s", state="failed")


def test_this_version_still_sends_the_texts_that_0_6_0_matches():
    code_of = runpy.run_path(str(source_folder() / "dcnr" / "reason_codes.py"))["code_of"]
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
        "unknown_type": find_type("no such type"),
    }
    assert [code_of(text) for text in texts.values()] == list(texts)


@pytest.mark.parametrize("name", ["its disk limit", "its disk limit of 1 MiB", f"{REFUSED}: x", EXPIRED, NOT_SERVING])
def test_a_name_in_the_text_chooses_no_code(name):
    text = f"no dataset {name!r}"
    assert make_error("UnknownName", text).reason_code == ""
    for message in (REFUSAL, FAILURE):
        assert from_proto(to_proto(replace(message, reason=text))).reason_code == ""


@pytest.mark.parametrize(
    ("message", "text", "code"),
    [
        (REFUSAL, f"{errors.DISK_LIMIT} of 100.0 MiB is reached", "disk_limit"),
        (FAILURE, f"{REFUSED}: a digest", "stage_refused"),
        (FAILURE, f"{UNUSABLE}: expected finite activations", "stage_unusable"),
        (FAILURE, f"{errors.DISK_LIMIT} of 100.0 MiB has no room for the model", ""),
    ],
)
def test_a_message_of_0_6_0_gets_the_code_that_it_needs(message, text, code):
    assert from_proto(to_proto(replace(message, reason=text))).reason_code == code
    assert from_proto(to_proto(replace(message, reason=text, reason_code="sent"))).reason_code == "sent"


def test_group_calls_and_uploads_of_0_6_0_get_the_codes_that_they_need():
    assert received_code(GroupPiece(), f"{MEMBER_LOST}: it has given up its VNodes") == "member_lost"
    assert received_code(GroupPiece(), f"{NO_KERNELS}: another digest") == "no_kernels"
    assert received_code(ObjectProgress(), EXPIRED) == "token_expired"


@pytest.mark.parametrize(
    ("text", "code"),
    [
        ("peer 0a1b was excluded from community 2c3d: its producers and governors can admit it again", "excluded"),
        ("this machine is not a member of the community, or was excluded with the invite by which it", "excluded"),
        ("no dataset 'peer 0a1b was excluded from community 2c3d'", ""),
    ],
)
def test_a_machine_learns_of_its_exclusion_from_a_server_of_0_6_0(text, code):
    sent = grpc.aio.Metadata(("dcnr-error-kind", "Refused"), ("dcnr-error-code", ""))
    error = grpc.aio.AioRpcError(grpc.StatusCode.FAILED_PRECONDITION, grpc.aio.Metadata(), sent, text)
    assert from_rpc_error(error, "server:50050").reason_code == code


def test_an_unknown_node_type_keeps_its_code_in_another_process():
    definition = mlp()
    with pytest.raises(errors.InvalidNetwork) as raised:
        analyse(replace(definition, nodes=(replace(definition.nodes[0], type="no_such"), *definition.nodes[1:])))
    error = make_error("InvalidNetwork", str(raised.value), raised.value.reason_code)
    assert (error.problems, error.reason_code) == (raised.value.problems, "unknown_type")


@pytest.mark.trial
def test_a_kernel_process_without_kernels_says_so_by_its_code(monkeypatch):
    monkeypatch.setenv("DCNR_KERNELS", "torch")
    with pytest.raises(errors.ComputeError) as raised:
        KernelProcess(1, lambda process: process).running().call("map", 1, b"", (), {}, 0)
    assert raised.value.reason_code == "no_kernels"


def test_an_unknown_class_becomes_a_refusal():
    assert {type(make_error(kind, "text")) for kind in ("OfALaterVersion", "Sequence")} == {errors.Refused}


def test_the_gateway_sends_no_internal_code():
    for code in INTERNAL_CODES:
        assert described(errors.Unavailable("text", reason_code=code)) == described(errors.Unavailable("text"))


def test_a_prompt_that_is_too_long_has_the_code_of_openai():
    body = described(too_long(70, 64))[1]["error"]
    assert (body["code"], body["reason"]) == ("context_length_exceeded", "message_too_long")
