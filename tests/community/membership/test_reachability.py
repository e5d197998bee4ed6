"""What a peer announces, what it says about it, and which relays it chooses."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dcnr.community.membership.reachability import (
    REACHABLE,
    UNKNOWN,
    UNREACHABLE,
    DialBackResult,
    PortMapping,
    ReachabilityFacts,
    ReachabilityVerdict,
    choose_relays,
    in_words,
    is_private,
    judge,
    near_address,
    parse_near,
    parse_relayed,
    relayed_address,
    whom_to_ask,
)
from dcnr.ids import PeerId

PEER, OWNER = PeerId("a" * 40), PeerId("f" * 40)
ORCHESTRATOR = "198.51.100.1:50050"
OUTSIDE, INSIDE = "198.51.100.2", "192.168.7.2"
BEHIND_ROUTER = DialBackResult(
    by=ORCHESTRATOR, peer=OWNER, seen=OUTSIDE, near=INSIDE, ports={50051: "no answer within 2 s"}
)
CONFIGURED = "host:50051"


def findings(*answers: DialBackResult, only_confirmed: bool = True, **others: Any) -> ReachabilityFacts:
    return ReachabilityFacts(
        peer=PEER, port=50051, configured=(CONFIGURED,), only_confirmed=only_confirmed, answers=answers, **others
    )


def test_a_peer_announces_where_others_have_reached_it() -> None:
    ipv4 = DialBackResult(by=ORCHESTRATOR, peer=OWNER, seen=OUTSIDE, near=OUTSIDE, ports={50051: ""})
    ipv6 = DialBackResult(
        by="[2001:db8::1]:50050", peer=OWNER, seen="2001:db8::2", near="2001:db8::2", ports={50051: ""}
    )
    found = findings(ipv4, ipv6, relays=(ORCHESTRATOR,))
    assert found.addresses == (f"{OUTSIDE}:50051", "[2001:db8::2]:50051"), "no relay is needed"
    assert judge(found).state == REACHABLE


def test_a_mapped_port_of_the_router_is_a_direct_address() -> None:
    mapped = DialBackResult(
        by=ORCHESTRATOR, peer=OWNER, seen=OUTSIDE, near=INSIDE, ports={50051: "connection refused", 50052: ""}
    )
    found = findings(mapped, mapping=PortMapping(port=50052))
    # Many routers do not let their own network use the outer address.
    assert found.addresses == (f"near/{OUTSIDE}/{INSIDE}:50051", f"{OUTSIDE}:50052")
    assert judge(found).state == REACHABLE


def test_a_peer_behind_a_router_is_reached_through_relays() -> None:
    found = findings(BEHIND_ROUTER, relays=(ORCHESTRATOR,))
    assert found.addresses == (f"near/{OUTSIDE}/{INSIDE}:50051", f"relay/{ORCHESTRATOR}/{PEER}")
    verdict = judge(found)
    assert verdict.state == f"reachable through relay {ORCHESTRATOR}"
    assert f"behind a router, which others see as {OUTSIDE}" in verdict.reason
    assert f"forward TCP port 50051 to {INSIDE}" in verdict.advice


def test_without_a_relay_it_says_what_failed() -> None:
    refused = PortMapping(reason="it refused (Not authorized)")
    verdict = judge(findings(BEHIND_ROUTER, mapping=refused, lost={ORCHESTRATOR: "its limit is reached"}))
    assert verdict.state == UNREACHABLE
    assert "no answer within 2 s. The router was asked to pass them: it refused (Not authorized)" in verdict.reason
    assert verdict.reason.endswith(f"; relay {ORCHESTRATOR}: its limit is reached")


def test_a_firewall_is_not_taken_for_a_router() -> None:
    blocked = DialBackResult(
        by=ORCHESTRATOR, peer=OWNER, seen=OUTSIDE, near=OUTSIDE, ports={50051: "no answer within 2 s"}
    )
    verdict = judge(findings(blocked))
    assert f"{OUTSIDE}:50051 is an address of this machine, but {ORCHESTRATOR} cannot connect to it" in verdict.reason
    assert "firewall" in verdict.advice


def test_a_peer_that_nobody_could_try_announces_what_its_owner_says() -> None:
    found = findings(not_asked="no orchestrator has answered yet")
    assert found.addresses == (CONFIGURED,)
    assert judge(found) == ReachabilityVerdict(state=UNKNOWN, reason="no orchestrator has answered yet")


def test_peers_at_home_with_their_orchestrator_are_reached_from_elsewhere_through_it() -> None:
    """It sees a private address, which means nothing to others."""
    seen = DialBackResult(by="192.168.7.3:50050", peer=OWNER, seen=INSIDE, near=INSIDE, ports={50051: ""})
    found = findings(seen, relays=(seen.by,), names={seen.by: OWNER})
    assert found.addresses == (f"near/{OWNER}/{INSIDE}:50051", f"relay/{OWNER}/{PEER}")
    assert found.networks == {OWNER}
    assert judge(found).state == f"reachable in its local network, and through relay {seen.by} from elsewhere"
    assert findings(seen, only_confirmed=False).addresses == (f"{INSIDE}:50051", CONFIGURED), "a network of its own"


def test_a_peer_on_the_machine_of_its_orchestrator_has_the_addresses_of_the_machine() -> None:
    here = DialBackResult(by="127.0.0.1:50050", peer=OWNER, seen="")
    found = replace(
        findings(here, relays=(here.by,), names={here.by: OWNER}),
        configured=(f"{INSIDE}:50051", f"{OUTSIDE}:50051"),
    )
    assert found.addresses == (f"near/{OWNER}/{INSIDE}:50051", f"{OUTSIDE}:50051", f"relay/{OWNER}/{PEER}")
    assert judge(replace(found, relays=())).state == "reachable in its local network"


def test_a_dial_back_from_the_same_machine_does_not_show_that_its_firewall_is_open() -> None:
    here = DialBackResult(by=f"{OUTSIDE}:50050", peer=OWNER, seen=OUTSIDE, near=OUTSIDE, ports={50051: ""})
    found = findings(here, relays=(here.by,), names={here.by: OWNER})
    assert found.addresses == (f"{OUTSIDE}:50051", f"relay/{OWNER}/{PEER}")
    assert findings(here, only_confirmed=False).addresses == (f"{OUTSIDE}:50051", CONFIGURED)


@pytest.mark.parametrize(("seen", "network"), [("", OWNER), (INSIDE, OWNER), ("fd07::2", OWNER), (OUTSIDE, OUTSIDE)])
def test_the_local_network_follows_from_the_address_that_an_orchestrator_sees(seen: str, network: str) -> None:
    assert DialBackResult(by=ORCHESTRATOR, peer=OWNER, seen=seen).network == network


@pytest.mark.parametrize(
    ("address", "private"),
    [
        ("192.168.7.2:1", True),
        ("[fd07::2]:1", True),
        ("100.64.0.1:1", True),
        ("127.0.0.1:1", False),
        ("169.254.1.1:1", False),
        ("[fe80::1]:1", False),
        ("1.1.1.1:1", False),
        ("[2606::1]:1", False),
        ("a.example:1", False),
        ("", False),
    ],
)
def test_private_addresses(address: str, private: bool) -> None:
    assert is_private(address) is private


def test_without_a_community_the_address_of_the_first_release_comes_last() -> None:
    found = findings(BEHIND_ROUTER, only_confirmed=False, relays=(ORCHESTRATOR,))
    assert found.addresses[-1] == CONFIGURED
    assert found.addresses[1] == f"relay/{ORCHESTRATOR}/{PEER}"


def test_both_versions_of_ip_are_tried() -> None:
    first, second = ("198.51.100.1:1", "[2001:db8::1]:1", "198.51.100.2:1"), ("198.51.100.3:1",)
    assert whom_to_ask([first, second], 3) == [first[0], second[0], first[1]]
    assert whom_to_ask([first, second], 2) == [first[0], first[1]]
    assert whom_to_ask([second, second], 1) == [second[0]]
    assert whom_to_ask([], 3) == []


# --- relays -------------------------------------------------------------------------------------------------


def test_relays_of_volunteers_come_first_and_lost_ones_are_avoided() -> None:
    assert choose_relays(PEER, ["v:1"], ["o:1", "o:2"], (), 2)[0] == "v:1"
    assert set(choose_relays(PEER, ["v:1"], ["o:1", "o:2"], ["v:1"], 2)) == {"o:1", "o:2"}
    assert choose_relays(PEER, ["v:1"], ["v:1"], (), 2) == ("v:1",), "one that is both counts once"
    assert choose_relays(PEER, ["v:1"], [], (), 0) == ()


def test_peers_spread_over_the_relays() -> None:
    relays = [f"v:{number}" for number in range(4)]
    first = Counter(choose_relays(PeerId(f"{number:040x}"), relays, [], (), 2)[0] for number in range(400))
    assert set(first) == set(relays)
    assert min(first.values()) > 60


# --- addresses ----------------------------------------------------------------------------------------------


HOSTS = st.ip_addresses().map(lambda ip: f"[{ip}]:{ip.packed[-1]}" if ip.version == 6 else f"{ip}:{ip.packed[-1]}")


@pytest.mark.trial
@given(HOSTS, st.text("0123456789abcdef", min_size=1, max_size=40))
def test_composed_addresses_can_be_taken_apart(host: str, peer: str) -> None:
    assert parse_relayed(relayed_address(host, PeerId(peer))) == (host, peer)
    assert parse_near(near_address(peer, host)) == (peer, host)
    assert parse_relayed(host) is parse_near(host) is None


@pytest.mark.trial
@given(st.text(alphabet="relayn/:.[]1 ", max_size=30))
def test_any_text_is_an_address_of_one_kind(text: str) -> None:
    assert parse_relayed(text) is None or parse_near(text) is None


def test_people_read_how_a_peer_is_reached() -> None:
    found = findings(BEHIND_ROUTER, relays=(ORCHESTRATOR,))
    assert in_words(found.addresses) == f"through relay {ORCHESTRATOR}"
    assert in_words(("10.0.0.1:5", "[::2]:5")) == "10.0.0.1:5, [::2]:5"
    assert in_words((f"near/{OWNER}/10.0.0.1:5", f"relay/{OWNER}/{PEER}")) == f"10.0.0.1:5, through relay {OWNER[:12]}"
    assert in_words(()) == "none"
