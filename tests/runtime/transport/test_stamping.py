"""A request's fields with the caller's identity hold what the caller has proven, whatever it claims."""

from dataclasses import dataclass, fields

import pytest

from dcnr.community.membership.callers import STANDBY, Caller
from dcnr.protocol import messages as m
from dcnr.protocol.messages.base import CallerKey, CallerPeer
from dcnr.runtime.transport.grpc.codec import MESSAGE_CLASSES
from dcnr.runtime.transport.grpc.generated import services_pb2
from dcnr.runtime.transport.grpc.stamping import identity_fields, stamped

MEMBER = Caller(peer="member", key=b"\xab", roles=frozenset())
FORWARDER = Caller(peer="standby", key=b"\xcd", roles=frozenset({STANDBY}))
CALLS = services_pb2.DESCRIPTOR.services_by_name["Orchestrator"].methods
REQUESTS = {getattr(m, call.input_type.name) for call in CALLS}


@dataclass(frozen=True, slots=True, kw_only=True)
class LaterRequest(m.Message):
    text: str
    author: CallerKey
    machine: CallerPeer


def test_a_new_message_is_stamped_because_of_the_types_of_its_fields():
    claimed = LaterRequest(text="text", author="another", machine="another")
    assert stamped(claimed, MEMBER) == LaterRequest(text="text", author="ab", machine="member")
    assert stamped(claimed, FORWARDER) == LaterRequest(text="text", author="cd", machine="standby")
    assert stamped(claimed, None) == LaterRequest(text="text", author="", machine="another")


def test_a_standby_cannot_report_for_another():
    report = m.ReportStandby(state=m.StandbyState(peer="another", url="url"))
    assert stamped(report, FORWARDER).state == m.StandbyState(peer="standby", url="url")


@pytest.mark.parametrize(
    ("caller", "claimed", "expected"),
    [(MEMBER, "another", "member"), (FORWARDER, "another", "another"), (FORWARDER, "", "standby"), (None, "it", "it")],
)
def test_only_a_standby_names_another_reporter(caller, claimed, expected):
    report = m.ReportAnswer(receipt=m.Signed(body=b"", key=b"", signature=b""), reporter=claimed)
    assert stamped(report, caller).reporter == expected


def test_a_standby_does_not_lend_its_role_to_a_machine_that_reads_a_session():
    assert stamped(stamped(m.ReadSession(session="s"), MEMBER), FORWARDER).caller == "member"


def test_these_requests_are_stamped():
    with_key = (m.AddDocument, m.KeepAddressing, m.ModerateSubmission, m.SetDocumentDate, m.SetEncoder)
    with_key += (m.RestoreDocument, m.RetireDocument)
    with_key += (m.ErasePerson, m.ChangePerson, m.RevokeJoinLink, m.SetOrganizer)
    expected = {request: ["by"] for request in (*with_key, m.CompareStore, m.DeliverSetAside)}
    expected |= {m.FetchGovernorKey: ["machine"], m.ReleaseGovernorKey: ["by"]}
    expected |= {m.FollowChanges: ["peer"], m.ReportStandby: ["state"]}
    expected |= {m.ReportAnswer: ["reporter", "reader"], m.FollowReplicas: ["reporter", "reader"]}
    expected |= {m.Generate: ["reader"], m.Forward: ["reader"]}
    expected[m.ListPersonalKeys] = ["reader"]
    expected |= {request: ["reader"] for request in (m.SessionQuery, m.FollowSession, m.FollowEvents)}
    expected[m.ReadSession] = ["reader", "caller"]
    assert {request: list(identity_fields(request)) for request in REQUESTS if identity_fields(request)} == expected


def test_no_message_declares_an_identity_that_the_server_would_not_stamp():
    """Other services and links do not stamp. The two exceptions are parts of replies."""
    declaring = {message for message in MESSAGE_CLASSES if identity_fields(message)}
    assert declaring - REQUESTS == {m.StandbyState, m.StandbyCopy}


def test_no_request_has_an_undeclared_field_with_the_name_of_an_identity():
    for request in REQUESTS:
        names = {field.name for field in fields(request)} & {"by", "reporter", "caller"}
        assert names <= identity_fields(request).keys(), request


def test_nobody_names_another_standing_than_the_server_knows():
    claim = m.ListPersonalKeys(reader=m.Reader(person="ana"))
    assert stamped(claim, MEMBER).reader == stamped(claim, FORWARDER).reader == m.Reader()
    assert stamped(claim, None).reader is None
