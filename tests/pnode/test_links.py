"""Dialling: quickly at first, never for longer than an orchestrator's grace, and at once after a break."""

from __future__ import annotations

from dataclasses import replace

from dcnr.base.limits import LIMITS
from dcnr.ids import PeerId, SessionId
from dcnr.pnode.links import LinkManager
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Dial, Emit, LinkDown, LinkUp, Send
from tests.pnode.lab import ADDRESS, BOOT, ORCHESTRATOR, OTHER, SESSION, Lab, tickets


def pauses_after_a_break(lab: Lab, tries: int) -> list[float]:
    """Seconds before each dial, when every dial fails at once."""
    lab.take(Dial)
    lab.do(LinkDown(peer=ORCHESTRATOR, reason="reset"))
    pauses, last = [], lab.now
    for _ in range(tries):
        while not (dials := lab.take(Dial)):
            deadline = lab.machine.deadline()
            assert deadline is not None
            lab.wait(max(deadline - lab.now, 0.0))
        assert [d.addresses for d in dials] == [(ADDRESS,)]
        pauses.append(lab.now - last)
        last = lab.now
        lab.do(LinkDown(peer=dials[0].peer, reason="refused", address=dials[0].addresses[0]))
    return pauses


def test_a_broken_link_is_dialled_at_once_and_three_times_more_within_the_grace() -> None:
    lab = Lab().link()
    pauses = pauses_after_a_break(lab, 20)
    assert pauses[0] == 0.0
    for pause, most in zip(pauses[1:4], (0.1, 0.2, 0.4), strict=True):
        assert most / 2 <= pause <= most + 0.001
    assert sum(pauses[:4]) < LIMITS.link_grace_s


def test_a_dial_is_never_further_away_than_the_grace_less_a_handshake() -> None:
    handshake_s = 0.3
    assert LIMITS.redial_most_s + handshake_s < LIMITS.link_grace_s
    lab = Lab().link()
    pauses = pauses_after_a_break(lab, 20)
    assert max(pauses) <= LIMITS.redial_most_s + 0.001
    assert min(pauses[4:]) >= LIMITS.redial_most_s / 2, "failures that last are met with patience"


def test_the_pauses_begin_anew_after_a_link() -> None:
    lab = Lab().link()
    pauses_after_a_break(lab, 10)
    lab.wait(LIMITS.redial_most_s)
    assert lab.take(Dial)
    lab.link()
    assert pauses_after_a_break(lab, 2)[1] <= 0.101


def test_two_pnodes_that_start_together_do_not_dial_in_step() -> None:
    first, second = Lab(), Lab(seed=1)
    for lab in (first, second):
        lab.link()
    assert pauses_after_a_break(first, 6) != pauses_after_a_break(second, 6)


def test_a_pnode_also_registers_at_an_orchestrator_that_has_dialled_it() -> None:
    lab = Lab()
    lab.take(Dial)
    lab.do(LinkDown(peer=PeerId(""), reason="refused", address=ADDRESS))
    dialled = LinkUp(
        peer=ORCHESTRATOR, incarnation=BOOT[ORCHESTRATOR], role="orchestrator", address=ADDRESS, registered=False
    )
    lab.do(dialled)
    assert [(d.peer, d.addresses) for d in lab.take(Dial)] == [("", (ADDRESS,))]
    assert not lab.machine.activity().linked
    lab.do(LinkDown(peer=PeerId(""), reason="busy", address=ADDRESS))
    lab.wait(LIMITS.redial_most_s)
    assert len(lab.take(Dial)) == 1, "a registration that fails is repeated, although there is a link"
    lab.do(replace(dialled, registered=True))
    assert lab.machine.activity().linked
    lab.wait(2 * LIMITS.redial_most_s)
    assert not lab.take(Dial)


def test_an_orchestrator_that_has_moved_is_asked_at_its_new_address() -> None:
    lab, moved = Lab(), "elsewhere:1"
    lab.link()
    assert lab.machine.activity().orchestrators == (ADDRESS,)
    lab.do(LinkDown(peer=ORCHESTRATOR, reason="reset"))
    dialled = LinkUp(
        peer=ORCHESTRATOR, incarnation=BOOT[ORCHESTRATOR], role="orchestrator", address=moved, registered=False
    )
    lab.do(dialled, replace(dialled, registered=True))
    assert lab.machine.activity().orchestrators[0] == moved


def test_dead_addresses_of_earlier_days_do_not_crowd_out_a_standbys_new_one() -> None:
    dead, out = [f"standby-{day}:1" for day in range(LIMITS.orchestrators_known - 1)], []
    links = LinkManager(bootstrap=(ADDRESS, *dead), limits=LIMITS, seed=0, out=out)
    links.up(0.0, LinkUp(peer=ORCHESTRATOR, incarnation=BOOT[ORCHESTRATOR], role="orchestrator", address=ADDRESS))
    for address in dead:
        links.down(0.0, LinkDown(peer=PeerId(""), reason="no answer", address=address))
    links.learn_orchestrators(0.0, ORCHESTRATOR, ("today:1",))
    links.dial(0.0, ())
    assert Dial(peer=PeerId(""), addresses=("today:1",)) in out
    assert (links.known()[0], len(links.known())) == (ADDRESS, LIMITS.orchestrators_known)


def test_a_new_link_gets_a_heartbeat_at_once() -> None:
    lab = Lab()
    lab.sent(m.Heartbeat)
    lab.link()
    assert len(lab.sent(m.Heartbeat)) == 1


def test_a_peer_is_dialled_only_while_a_frame_waits_for_it() -> None:
    lab = Lab().link()
    lab.accept()
    lab.take(Dial)
    lab.wait(3.0)
    assert not lab.take(Dial)
    lab.open()
    lab.receive(lab.frame())
    lab.work()
    assert [d.peer for d in lab.take(Dial)] == [OTHER]
    lab.do(LinkDown(peer=OTHER, reason="refused"))
    lab.wait(0.2)
    assert [d.peer for d in lab.take(Dial)] == [OTHER]
    lab.out = [effect for effect in lab.out if not isinstance(effect, Send)]
    lab.do(LinkUp(peer=OTHER, incarnation=BOOT[OTHER], role="pnode", address="a"))
    assert len(lab.sent(m.TensorFrame, OTHER)) == 1
    lab.wait(3.0)
    assert not lab.take(Dial)


def test_new_addresses_are_used_at_once() -> None:
    lab = Lab().link()
    lab.accept()
    lab.open()
    lab.receive(lab.frame())
    lab.work()
    lab.take(Dial)
    lab.do(LinkDown(peer=OTHER, reason="a:1: no answer"))
    (beat,) = [beat for _ in range(4) if (beat := lab.heartbeat(0.5)).unreachable][:1]
    assert (beat.unreachable, beat.reasons) == ((OTHER,), ("a:1: no answer",))
    lab.take(Dial)
    lab.do(LinkDown(peer=OTHER, reason="a:1: no answer"))
    moved = m.NewAddresses(peer=OTHER, addresses=("b:2", "relay/r:1/a"))
    lab.deliver(moved, peer=OTHER)
    assert not lab.take(Dial), "only an orchestrator says that"
    lab.deliver(moved)
    assert [d.addresses for d in lab.take(Dial)] == [moved.addresses]
    # The link may lead through a relay: the addresses may have a better way.
    lab.do(LinkUp(peer=OTHER, incarnation=BOOT[OTHER], role="pnode", address="relay/r:1/a"))
    lab.deliver(moved)
    assert [d.addresses for d in lab.take(Dial)] == [moved.addresses]


def test_each_reason_for_which_an_orchestrator_cannot_be_joined_is_logged_once() -> None:
    lab = Lab()
    countdown = [f"wait {seconds} s" for seconds in range(20)]
    for reason in ("no answer", "no answer", "too old", "no answer", "too old", *countdown):
        lab.do(LinkDown(peer=PeerId(""), reason=reason, address=ADDRESS))
    logged = [event.data["reason"] for event in lab.take(Emit) if event.kind == "orchestrator_away"]
    assert logged == ["no answer", "too old", *countdown[:6]]


def test_an_audit_ends_with_the_link_to_its_orchestrator() -> None:
    """After a crash, nobody would withdraw it, and its memory would be missing for the next owner's audits."""
    lab, audit = Lab().link(), SessionId("audit-1")
    lab.accept(tickets())
    lab.accept(replace(tickets(), session=audit, time_to_live_s=300.0))
    lab.do(LinkDown(peer=OTHER, reason="reset"))
    assert set(lab.machine.activity().hosted) == {SESSION, audit}
    lab.do(LinkDown(peer=ORCHESTRATOR, reason="reset"))
    assert set(lab.machine.activity().hosted) == {SESSION}
