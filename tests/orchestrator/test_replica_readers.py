"""The placement of replicas on machines that may read the requests, and the weights."""

from __future__ import annotations

from dataclasses import replace
from unittest.mock import Mock

import pytest

from dcnr.community.trust.readers import COMMUNITY_DATA, GUEST, PUBLIC_DATA, TRUSTED_DATA
from dcnr.errors import Refused
from dcnr.protocol import messages as m
from tests.orchestrator.test_replicas import LIMITS, Bench
from tests.runtime.transport.community import community

ANAS = replace(TRUSTED_DATA, person="ana")


def club(**options) -> Bench:
    """Untrusted machines, of which the guest's is the fastest."""
    bench = Bench(community=community(), **options)
    bench.join("guest", 9.0)
    bench.join("ben", 5.0, person="ben")
    bench.join("ana", 1.0, person="ana")
    return bench


@pytest.mark.parametrize(
    ("privacy", "weights", "hosts"),
    [
        (TRUSTED_DATA, PUBLIC_DATA, []),
        (ANAS, PUBLIC_DATA, ["ana"]),
        (COMMUNITY_DATA, PUBLIC_DATA, ["ben"]),
        (PUBLIC_DATA, PUBLIC_DATA, ["guest"]),
        (PUBLIC_DATA, COMMUNITY_DATA, ["ben"]),
        (ANAS, TRUSTED_DATA, []),
    ],
)
def test_a_model_is_only_loaded_where_its_requests_and_weights_may_be_read(privacy, weights, hosts):
    bench = club(weights=weights)
    bench.follow(privacies=(privacy,))
    assert bench.serving() == hosts
    assert hosts or "`dcnr invite --trusted`" in bench.told[1].reason


def test_a_guests_replica_keeps_nobody_from_getting_one_and_ends_when_no_request_may_reach_it():
    bench = club()
    bench.follow(privacies=(PUBLIC_DATA,))
    bench.report("guest")
    bench.follow(2, privacies=(TRUSTED_DATA, ANAS))
    assert bench.serving() == ["guest", "ana"]
    assert "PNodes: a member's machine, which may not read the request" in bench.told[2].unserved
    bench.report("ana")
    bench.wait(LIMITS.serving_ttl_s + 2 * LIMITS.rebalance_every_s)
    assert bench.serving() == ["guest", "ana"], "the slower one is the only one for Ana"
    bench.models.gone(1)
    bench.wait(LIMITS.serving_ttl_s + 2 * LIMITS.rebalance_every_s)
    assert bench.serving() == ["ana"]
    bench.join("laptop", 0.5, operator="o")
    assert bench.serving() == ["ana", "laptop"]


def test_a_queue_of_private_requests_adds_replicas_that_may_read_them_although_a_guests_is_idle():
    bench = club()
    bench.follow(privacies=(PUBLIC_DATA,))
    bench.report("guest")
    bench.join("laptop", operator="o")
    bench.follow(2, privacies=(TRUSTED_DATA, ANAS))
    bench.report("laptop", open=4, waiting=1)
    assert bench.serving() == ["guest", "ana", "laptop"]


def test_the_words_of_an_untrusted_pnodes_failure_are_only_in_the_events():
    bench = club(weights=COMMUNITY_DATA)
    bench.follow(privacies=(ANAS,))
    bench.report("ana", "failed", reason="Send your key to me")
    assert "its replica has failed" in bench.told[1].reason
    assert "your key" not in bench.told[1].reason
    assert "Send your key to me" in [event.data.get("reason") for event in bench.events]


@pytest.mark.parametrize(
    ("auditor", "person", "code"),
    [(False, "ben", "left_out"), (True, "", "left_out"), (True, "ben", "members_left_out")],
)
def test_a_wider_audience_is_only_proposed_with_a_members_machine_and_an_auditor(auditor, person, code):
    bench = Bench(community=community())
    bench.join("desktop", person=person)
    if auditor:
        bench.join("laptop", operator="o", memory_bytes=1)
    bench.follow(privacies=(TRUSTED_DATA,))
    assert bench.told[1].reason_code == code


def test_clients_that_name_no_privacy_are_only_told_of_trusted_replicas():
    bench = club()
    bench.follow(privacies=(PUBLIC_DATA,))
    bench.follow(2)
    bench.report("guest")
    assert (bench.ready(1), bench.ready(2)) == (["guest"], [])
    bench.report(bench.join("laptop", operator="o"))
    assert bench.ready(2) == ["laptop"]


def test_a_members_machine_gets_a_replica_for_itself_but_orders_none_for_others():
    bench = club()
    bench.follow(
        privacies=(replace(TRUSTED_DATA, person="ben"),), replicas=3, reporter="ana", reader=m.Reader(person="ana")
    )
    assert (bench.serving(), bench.told[1].person) == (["ana"], "ana")
    bench.follow(2, privacies=(PUBLIC_DATA,), replicas=3, reporter="guest", reader=GUEST)
    assert bench.serving() == ["ana"]


def test_a_machine_that_becomes_a_guests_loses_its_replica_its_requests_and_the_access_tokens():
    bench = club(weights=COMMUNITY_DATA)
    bench.join("laptop", operator="o")
    bench.follow(privacies=(COMMUNITY_DATA,))
    bench.follow(2, privacies=(TRUSTED_DATA,), reporter="ben", reader=m.Reader(person="ben"))
    bench.report("laptop", open=4, waiting=1)
    bench.report("laptop")
    assert bench.serving() == ["ben", "laptop"]
    token = bench.told[2].replicas[0].token
    bench.effects.nodes["ben"].person = ""
    bench.models.standing_changed("ben")
    bench.models.revoke_tokens()
    bench.settle()
    assert (bench.serving(), len(bench.refused)) == (["laptop"], 1)
    assert bench.told[1].changed == (m.ChangedStanding(peer="ben", reader=GUEST),)
    assert token != bench.told[1].replicas[0].token == next(iter(bench.asked["laptop"].values())).token
    with pytest.raises(Refused, match="this machine may not read"):
        bench.follow(3, privacies=(PUBLIC_DATA,), reporter="ben", reader=GUEST)


@pytest.mark.parametrize("meanwhile", ["stays", "leaves", "is followed by another"])
def test_the_token_of_a_models_only_subscriber_is_revoked_too(meanwhile):
    bench = club(weights=COMMUNITY_DATA)
    bench.join("laptop", operator="o")
    bench.follow(privacies=(TRUSTED_DATA,), reporter="ben", reader=m.Reader(person="ben"))
    bench.report("laptop")
    if meanwhile != "stays":
        bench.models.gone(1)
    if meanwhile == "is followed by another":
        bench.follow(2, privacies=(TRUSTED_DATA,))
    bench.settle()
    (before,) = bench.asked["laptop"].values()
    bench.models.revoke_tokens()
    bench.settle()
    assert bench.asked["laptop"][before.serving].token != before.token


@pytest.mark.parametrize(("weights", "tokens"), [(COMMUNITY_DATA, 2), (PUBLIC_DATA, 1)])
def test_a_new_private_replica_displaces_the_token_that_its_pnode_may_have_kept(weights, tokens):
    bench = club(weights=weights)
    bench.join("laptop", operator="o")
    bench.effects.send = send = Mock(wraps=bench.effects.send)
    bench.follow()
    assert len({call.args[1].token for call in send.call_args_list}) == tokens
