"""A PNode of a community obeys nobody but the orchestrators of its charter."""

from __future__ import annotations

from dataclasses import replace

from dcnr.community.membership.community import ENTRY
from dcnr.community.membership.identity import sign
from dcnr.community.trust.charter import id_of
from dcnr.ids import Epoch, Incarnation, Instance, LogIndex, SessionId
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Admit, Emit, Persist, Persisted
from dcnr.protocol.session.log import Author, Entry, Kind
from dcnr.runtime.driver.keys import PrivateKey
from dcnr.runtime.home.charter_files import seal
from tests.pnode.lab import NETWORK, ORCHESTRATOR, OTHER, SESSION, Lab, tickets
from tests.runtime.transport.community import CHARTER, GOVERNOR, community
from tests.runtime.transport.community import ORCHESTRATOR as KEY


def acquired(epoch: int, key: PrivateKey = KEY, session: SessionId = SESSION) -> tuple[m.Signed, ...]:
    """What proves an epoch: the signed header of its ``Acquire``."""
    entry = Entry(
        index=LogIndex(epoch),
        kind=Kind.ACQUIRE,
        author=Author(peer=ORCHESTRATOR, incarnation=Incarnation(boot=1, nonce="o")),
        epoch=Epoch(epoch),
        nonce="n",
        body={"folded": {}},
        session=session,
    )
    return (sign(key, ENTRY, entry.header),)


def refused(lab: Lab) -> list[str]:
    return [str(e.data["reason"]) for e in lab.out if isinstance(e, Emit) and e.kind == "command_refused"]


def hosts(lab: Lab) -> bool:
    """Whether it obeys, when its fence is written."""
    for _ in lab.take(Persist):
        lab.do(Persisted(key="fence.json"))
    return SESSION in lab.machine.activity().hosted


def test_only_a_signed_epoch_raises_the_fence() -> None:
    lab = Lab(community=community()).link()
    for authority in ((), acquired(1, GOVERNOR), acquired(2), acquired(1, session=SessionId("other"))):
        lab.deliver(replace(tickets(), authority=authority))
    assert len(refused(lab)) == 4
    assert "has signed entry 1 of the log" in refused(lab)[0]
    assert not hosts(lab)
    lab.deliver(replace(tickets(), authority=acquired(1)))
    assert hosts(lab)


def test_another_pnode_commands_nothing() -> None:
    lab = Lab(community=community()).link()
    lab.link(OTHER)
    lab.deliver(replace(tickets(), authority=acquired(1)), OTHER)
    serving = replace(tickets(), session=SessionId("serve-1"), serving=True, epoch=Epoch(0), instance=Instance(0))
    lab.deliver(serving, OTHER)
    lab.deliver(m.CommunityNews(charters=(), blocked=(ORCHESTRATOR,), revoked=()), OTHER)
    assert refused(lab) == ["it is not an orchestrator of this community"] * 3
    assert not hosts(lab)


def test_a_network_that_the_charter_does_not_name_is_refused() -> None:
    lab = Lab(community=community(replace(CHARTER, networks=("0" * 64,)))).link()
    lab.deliver(replace(tickets(), authority=acquired(1)))
    (answer,) = lab.sent(m.TicketAnswer)
    assert not answer.accepted
    assert f"does not name model {NETWORK.id[:12]}" in answer.reason


def test_removing_an_orchestrator_voids_its_fences() -> None:
    """It had invented an epoch that the honest ones would never reach."""
    lab = Lab(community=community()).link()
    lab.deliver(replace(tickets(epoch=10**9), authority=acquired(10**9)))
    assert hosts(lab)
    honest = PrivateKey(b"h" * 32)
    second = replace(CHARTER, version=2, previous=(id_of(CHARTER.to_bytes()),), orchestrators=(honest.key.hex(),))
    lab.deliver(m.CommunityNews(charters=(seal(second.to_bytes(), GOVERNOR),), blocked=(), revoked=()))
    assert not hosts(lab)
    lab.deliver(replace(tickets(epoch=3), authority=acquired(3, honest)))
    assert hosts(lab)


def test_removing_an_orchestrator_frees_the_keepers_that_it_had_reserved() -> None:
    lab = Lab(community=community()).link()
    honest = PrivateKey(b"h" * 32)

    def guard(epoch: int, key: PrivateKey) -> list[str]:
        lab.deliver(m.Guard(session=SESSION, epoch=Epoch(epoch), token=str(epoch), authority=acquired(epoch, key)))
        return [effect.token for effect in lab.out if isinstance(effect, Admit)]

    assert guard(10**9, KEY) == [str(10**9)]
    second = replace(CHARTER, version=2, previous=(id_of(CHARTER.to_bytes()),), orchestrators=(honest.key.hex(),))
    lab.deliver(m.CommunityNews(charters=(seal(second.to_bytes(), GOVERNOR),), blocked=(), revoked=()))
    assert guard(3, honest)[-1] == "3"


def test_a_pnode_tells_an_orchestrator_of_charters_that_it_lacks_and_reports_a_fork() -> None:
    lab = Lab(community=community()).link()
    first = seal(CHARTER.to_bytes(), GOVERNOR)
    one, other = (
        seal(replace(CHARTER, version=2, previous=(id_of(CHARTER.to_bytes()),), name=name).to_bytes(), GOVERNOR)
        for name in ("one", "other")
    )
    lab.deliver(m.CommunityNews(charters=(first, one), blocked=(), revoked=()))
    assert lab.sent(m.CommunityNews) == []
    lab.deliver(m.CommunityNews(charters=(first, other), blocked=(), revoked=()))
    assert lab.sent(m.CommunityNews) == [m.CommunityNews(charters=(first, one, other), blocked=(), revoked=())]
    (fork,) = [effect for effect in lab.out if isinstance(effect, Emit) and effect.kind == "charter_fork"]
    assert "compete" in str(fork.data["reason"])
