"""A machine becomes a member's only by her own act, and stops being one when she leaves."""

from unittest.mock import Mock

import pytest

from dcnr.community.membership.callers import ACCESS, ANYBODY, MEMBER, Caller, authorize
from dcnr.community.membership.community import PROOF, admit
from dcnr.community.membership.identity import peer_of, sign
from dcnr.community.membership.invite import invite_id
from dcnr.community.people.directory import Directory, key_sha256
from dcnr.community.trust.readers import GUEST, TRUSTED, Reader
from dcnr.errors import Refused
from dcnr.model.graph import json_bytes
from dcnr.orchestrator.inference.models import ServedModels
from dcnr.protocol import messages as m
from dcnr.runtime.driver.keys import PrivateKey
from dcnr.runtime.transport.grpc.generated import link_pb2, reachability_pb2, relay_pb2, services_pb2
from tests.orchestrator.test_people import Orchestrator
from tests.runtime.transport.community import CHARTER, ORCHESTRATOR, community

HERS, HER_NEXT = "1" * 32, "2" * 32


class Club(Orchestrator):
    def join(self, number, join_key):
        key = PrivateKey(bytes([100 + number]) * 32).key
        return self.ask(m.Join(join_key=join_key, peer=peer_of(key), key=key))

    def invite(self):
        return self.ask(m.CreateInvite(uses=10, valid_s=60))

    def owner(self, number):
        """The name of the person as whose a machine reads."""
        id = self.community.reader(machine(number), "").person
        return {one.person: one.name for one in self.ask(m.ListPeople()).people}[id] if id else ""

    def listed(self, key):
        return [(one.machine, bool(one.owner)) for one in self.ask(m.ListOwnMachines(key=key)).machines]


def machine(number):
    return peer_of(PrivateKey(bytes([100 + number]) * 32).key)


def test_her_command_admits_one_machine_as_hers_also_one_that_was_a_guests():
    objects = {}
    club = Club(objects).add("Ana")
    club.ask(m.LendMachine(key="Ana", join_key=HERS))
    assert isinstance(club.join(1, HERS), m.Joined)
    assert club.join(2, HERS).kind == "NotAdmitted"
    club.join(2, club.invite().join_key)
    assert (club.owner(1), club.owner(2)) == ("Ana", "")
    club.ask(m.LendMachine(key="Ana", join_key=HER_NEXT))
    club.join(2, HER_NEXT)
    restarted = Club(objects)
    assert (restarted.owner(1), restarted.owner(2)) == ("Ana", "Ana")


@pytest.mark.parametrize(
    "ending",
    [
        m.LendMachine(key="Ana", join_key=HER_NEXT),
        m.ChangePerson(action="renew", name="Ana", key_sha256=key_sha256("new")),
        m.ChangePerson(action="remove", name="Ana"),
    ],
)
def test_an_unused_command_ends_with_the_next_one_and_with_her_key(ending):
    club = Club({}).add("Ana")
    club.ask(m.LendMachine(key="Ana", join_key=HERS))
    club.ask(ending)
    assert club.join(1, HERS).kind == "NotAdmitted"


def test_nobody_claims_a_shared_invite_or_anothers_command():
    club = Club({}).add("Ana", "Ben")
    club.ask(m.LendMachine(key="Ana", join_key=HERS))
    for join_key in (club.invite().join_key, HERS):
        assert club.ask(m.LendMachine(key="Ben", join_key=join_key)).kind == "Refused"


def test_a_proposal_and_a_tied_invite_give_nothing_until_she_accepts():
    club = Club({}).add("Ana", "Ben")
    shared, tied = club.invite(), club.invite()
    club.ask(m.ChangePerson(action="tie", name="Ana", invite=tied.invite))
    club.join(1, shared.join_key)
    club.join(2, tied.join_key)
    assert club.ask(m.DecideMachine(key="Ana", machine=machine(1), own=True)).reason_code == "not_your_machine"
    club.ask(m.ProposeMachine(machine=machine(1), name="Ana"))
    assert club.listed("Ana") == [(machine(1), False), (machine(2), False)]
    assert (club.owner(1), club.owner(2), club.listed("Ben")) == ("", "", [])
    assert club.ask(m.DecideMachine(key="Ben", machine=machine(2), own=True)).reason_code == "not_your_machine"
    club.ask(m.DecideMachine(key="Ana", machine=machine(1), own=False))
    club.ask(m.DecideMachine(key="Ana", machine=machine(2), own=True))
    assert (club.listed("Ana"), club.owner(1), club.owner(2)) == ([(machine(2), True)], "", "Ana")
    assert "has to give it up" in club.ask(m.ProposeMachine(machine=machine(2), name="Ben")).reason


def test_a_machine_that_she_has_given_up_does_not_return_with_its_old_command():
    club = Club({}).add("Ana")
    club.ask(m.LendMachine(key="Ana", join_key=HERS))
    club.join(1, HERS)
    club.ask(m.DecideMachine(key="Ana", machine=machine(1), own=False))
    assert isinstance(club.join(1, HERS), m.Joined)
    assert club.owner(1) == ""


def test_her_removal_ends_her_machines_rights_and_the_admissions_that_she_has_granted():
    club = Club({}).add("Ana")
    club.ask(m.LendMachine(key="Ana", join_key=HERS))
    club.join(1, HERS)
    club.join(2, (shared := club.invite()).join_key)
    club.ask(m.ProposeMachine(machine=machine(2), name="Ana"))
    club.ask(m.DecideMachine(key="Ana", machine=machine(2), own=True))
    club.ask(m.ChangePerson(action="remove", name="Ana"))
    assert club.community.reader(machine(2), shared.invite) == GUEST
    assert club.community.revoked == {invite_id(HERS)}
    assert club.join(1, HERS).kind == "NotAdmitted"


def test_access_tokens_are_revoked_when_a_machine_without_a_pnode_loses_its_owner(monkeypatch):
    monkeypatch.setattr(ServedModels, "revoke_tokens", revoke_tokens := Mock())
    club = Club({}).add("Ana")
    revoke_tokens.reset_mock()
    club.join(1, club.invite().join_key)
    club.ask(m.ProposeMachine(machine=machine(1), name="Ana"))
    club.ask(m.DecideMachine(key="Ana", machine=machine(1), own=True))
    club.add("Ben")
    assert revoke_tokens.call_count == 0
    club.ask(m.ChangePerson(action="remove", name="Ana"))
    assert revoke_tokens.call_count == 1


def test_a_blocked_machine_cannot_return_by_its_invite_with_a_new_key():
    club = Club({})
    invite = club.invite()
    club.join(1, invite.join_key)
    club.join(2, invite.join_key)
    club.ask(m.BlockPeer(peer=machine(1), undo=False))
    assert club.join(3, invite.join_key).kind == "NotAdmitted"
    assert isinstance(club.join(2, invite.join_key), m.Joined)
    club.ask(m.BlockPeer(peer=machine(1), undo=True))
    assert isinstance(club.join(3, invite.join_key), m.Joined)


def test_a_snapshot_of_the_directory_keeps_machines_and_commands():
    objects = {}
    club = Club(objects).add("Ana")
    club.ask(m.LendMachine(key="Ana", join_key=HERS))
    club.join(1, HERS)
    club.ask(m.LendMachine(key="Ana", join_key=HER_NEXT))
    replayed, restored = Directory(), Directory()
    for key in sorted(key for key in objects if key.startswith(Directory.prefix())):
        replayed.take(objects[key])
    for row in replayed.rows():
        restored.restore(row)
    assert len(restored.lendings) == 2
    assert vars(restored) | {"position": replayed.position} == vars(replayed)


def test_a_gateway_on_an_untrusted_machine_accepts_only_the_key_of_its_owner():
    club = Club({}).add("Ana", "Ben")
    ana, ben = (one.person for one in club.ask(m.ListPersonalKeys(reader=TRUSTED)).people)
    assert [one.person for one in club.ask(m.ListPersonalKeys(reader=Reader(person=ben))).people] == [ben] != [ana]


def test_an_excluded_machine_is_told_to_join_again_and_only_a_person_to_become_a_producer():
    club, key = community(), PrivateKey(bytes([101]) * 32)
    club.revoked |= {"hers"}
    statement = json_bytes({"server": "certificate", "community": club.id, "peer": machine(1)})
    admission = admit(ORCHESTRATOR, club.id, machine(1), key.key, "hers")
    for admissions, advice in ((admission,), "`dcnr join INVITE`$"), ((), "--add-producer"):
        caller = club.caller(m.Proof(proof=sign(key, PROOF, statement), admission=admissions), "certificate")
        with pytest.raises(Refused, match=advice) as raised:
            club.check_call(caller, "GetStatus")
        assert raised.value.reason_code == ("excluded" if admissions else "")


def test_every_rpc_declares_its_callers_and_a_guest_reads_no_document():
    files = services_pb2, link_pb2, reachability_pb2, relay_pb2
    services = [service for file in files for service in file.DESCRIPTOR.services_by_name.values()]
    assert {method.name for service in services for method in service.methods} == set(ACCESS)
    assert [call for call, access in ACCESS.items() if access is ANYBODY] == ["Introduce", "Join"]
    authorize(
        Caller(peer="p", key=b"", roles=frozenset({MEMBER}), reader=Reader(person="ana")), "ReadDocuments", CHARTER
    )
    with pytest.raises(Refused, match="Lend a computer"):
        authorize(Caller(peer="p", key=b"", roles=frozenset({MEMBER})), "ReadDocuments", CHARTER)
