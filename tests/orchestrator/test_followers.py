"""A stream of events has only what its client may read at the time."""

from dcnr.community.trust.readers import GUEST, TRUSTED, TRUSTED_DATA, Reader
from dcnr.community.trust.standing import Standing
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Respond
from tests.orchestrator.test_charter import Community
from tests.orchestrator.test_machines import Club

MEMBER = Reader(person="ana")


def test_the_stream_of_a_session_ends_when_its_privacy_narrows():
    async def narrowed(record):
        return Standing(privacy=TRUSTED_DATA)

    stage = Community(steps=1000)
    stage.run_until("orchestrator tells: step_done step=3")
    machine = stage.orchestrator.machine
    (session,) = machine._sessions.owners
    member, trusted = (
        stage.ask(m.FollowSession(session=session, reader=reader), for_s=0.1) for reader in (MEMBER, TRUSTED)
    )
    assert member[-1].kind == "step_done"
    machine._effects.session_standing = narrowed
    machine._clients.audiences.check_sessions()
    received = len(member)
    stage.run_for(0.2)
    (refusal,) = member[received:]
    assert "only trusted machines may read session" in refusal.reason
    assert len(trusted) > len(member)


def test_a_guest_learns_of_no_person_and_no_invite():
    def kinds(reader):
        club.store.others.clear()
        club.ask(m.FollowEvents(reader=reader))
        return {effect.message.kind for effect in club.store.others if isinstance(effect, Respond)}

    club = Club({})
    club.join(1, club.invite().join_key)
    for kind in ("release_promoted", "person_joined", "queued_entry_refused"):
        club._machine._effects.emit(kind, None, {})
    assert kinds(GUEST) == {"release_promoted"}
    assert kinds(MEMBER) - kinds(GUEST) == {"joined_community", "person_joined"}
    assert kinds(TRUSTED) - kinds(MEMBER) == {"queued_entry_refused"}
