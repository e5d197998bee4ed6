"""What an orchestrator knows of the ways and lines to its PNodes."""

from __future__ import annotations

import math
from dataclasses import replace

import pytest

from dcnr.base.limits import LIMITS
from dcnr.community.membership.liveness import Pulse
from dcnr.community.membership.roster import Node, Roster, UploadSpeed
from dcnr.ids import Incarnation, PeerId
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Instant

A, B = PeerId("a"), PeerId("b")


def roster_of(**addresses: tuple[str, ...]) -> Roster:
    """Each PNode is on a machine of its own."""
    roster = Roster(LIMITS, lambda: Instant(0.0))
    for name, own in addresses.items():
        roster[PeerId(name)] = Node(
            descriptor=m.Descriptor(
                peer=PeerId(name),
                incarnation=Incarnation(boot=1, nonce=name),
                role="pnode",
                addresses=own,
                version_min=1,
                version_max=1,
            ),
            capabilities=m.Capabilities(
                cores=1,
                memory_bytes=1,
                architecture="",
                numeric_class="",
                class_facts=(),
                gflops=1.0,
                threads=1,
                hostname=name,
            ),
            pulse=Pulse(heard_at=Instant(0.0)),
            linked=True,
        )
    return roster


@pytest.mark.parametrize(
    ("addresses", "reachable"),
    [
        (("203.0.113.1:1",), True),
        (("near/203.0.113.1/10.0.0.2:1", "203.0.113.1:1"), True),
        (("near/203.0.113.1/10.0.0.2:1", "relay/o/a"), False),
        (("relay/o/a", "10.0.0.2:1"), False),
        ((), False),
    ],
)
def test_a_pnode_is_reachable_at_a_confirmed_address(addresses: tuple[str, ...], reachable: bool) -> None:
    assert roster_of(a=addresses, b=("203.0.113.2:1",)).reachable(A) == reachable


def test_a_local_address_is_enough_while_all_pnodes_are_in_that_network() -> None:
    near = {"a": ("near/o/10.0.0.2:1", "relay/o/a"), "b": ("near/o/10.0.0.3:1", "relay/o/b")}
    assert roster_of(**near).reachable(A)
    assert not roster_of(**near, c=("near/203.0.113.1/10.0.0.2:1", "relay/o/c")).reachable(A)


def line(to: str, bytes_per_s: float, *, saturated: bool = True) -> list[m.LineSpeed]:
    return [m.LineSpeed(peer=PeerId(to), round_trip_s=0.05, bytes_per_s=bytes_per_s, saturated=saturated)]


def test_a_lower_bound_is_not_the_speed_of_a_line() -> None:
    roster = roster_of(a=(), b=())
    roster.measured(B, line("a", 1e5))
    roster.measured(A, line("b", 2e6, saturated=False))
    assert roster.upload_speed(A) == UploadSpeed()
    roster.measured(A, line("", 1e6))
    assert roster.upload_speed(A) == UploadSpeed(bytes_per_s=2e6, source="measured")


def test_a_speed_follows_no_noise_and_outlasts_its_link() -> None:
    roster = roster_of(a=(), b=())
    for lines in (*(line("b", speed) for speed in (1.01e6, 1.3e6, 4e5, 1.79e308, math.inf, math.nan)), []):
        roster.measured(A, lines)
        assert roster.upload_speed(A).bytes_per_s == 1e6
    roster.measured(A, line("b", 5e6, saturated=False))
    assert roster.upload_speed(A).bytes_per_s == 5e6


@pytest.mark.parametrize("to", ["b", "", "an orchestrator"])
def test_no_measurement_counts_on_one_machine(to: str) -> None:
    roster = roster_of(a=(), b=())
    roster[B].capabilities = roster[A].capabilities
    roster.measured(A, line(to, 1e6))
    roster |= roster_of(c=())
    assert {roster.upload_speed(peer) for peer in roster} == {UploadSpeed()}


def test_objects_within_one_machine_take_no_time() -> None:
    roster = roster_of(a=())
    roster.measured(A, line("", 1e3))
    assert roster.upload_s(A, 10**6) == 0


def test_a_pnode_that_has_sent_nothing_is_like_the_others_unless_it_is_near() -> None:
    roster = roster_of(a=(), b=())
    roster.measured(A, line("b", 1e6))
    assert roster.upload_speed(B) == UploadSpeed(bytes_per_s=1e6, source="assumed")
    roster[B].latency_s = 0.001
    assert roster.upload_speed(B) == UploadSpeed()


def test_the_limit_of_a_volunteer_caps_the_speed() -> None:
    roster = roster_of(a=(), b=())
    roster[A].capabilities = replace(roster[A].capabilities, upload_limit_bytes_per_s=1e6)
    for measured, speed, source in ((0.0, 1e6, "limited"), (5e5, 5e5, "measured"), (4e6, 1e6, "limited")):
        roster.measured(A, line("b", measured))
        assert (roster.upload_speed(A).bytes_per_s, roster.upload_speed(A).source) == (speed, source)
        assert roster.upload_s(A, 10**6) == 1e6 / speed
