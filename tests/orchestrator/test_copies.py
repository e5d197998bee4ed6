"""A copy of the store loses its access with its machine, and with the person whose machine that was."""

from dataclasses import replace

import pytest

from dcnr.community.membership.identity import sign
from dcnr.community.membership.invite import invite_id
from dcnr.community.trust.operators import CERTIFICATE, OperatorCertificate
from dcnr.community.trust.store_keys import decision_key
from dcnr.model.graph import json_bytes
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Respond, StoreCreate
from tests.orchestrator.test_admissions import COPY
from tests.orchestrator.test_machines import Club, machine
from tests.runtime.transport.community import CHARTER, GOVERNOR

COPY_KEY = bytes(32)
REMOVAL = m.ChangePerson(action="remove", name="Ana")
BLOCK = m.BlockPeer(peer=machine(1), undo=False)


class ClubWithCopy(Club):
    def __init__(self, objects):
        super().__init__(objects, replace(CHARTER, standbys=(COPY_KEY.hex(),), operators=(GOVERNOR.key.hex(),)))

    @property
    def copy_reads(self):
        return bool(self.community.roles(COPY.standby, COPY_KEY, ()))

    def give_to_ana(self):
        self.ask(m.ProposeMachine(machine=machine(1), name="Ana"))
        self.ask(m.DecideMachine(key="Ana", machine=machine(1), own=True))

    def copy_reads_at_the_reply_to(self, message):
        request = self.send(message)
        while not any(isinstance(effect, Respond) and effect.id == request for effect in self.store.others):
            self.store.perform(self.out.pop(0))
        return self.copy_reads


@pytest.fixture
def club():
    """A community in which machine 1 has joined as a guest's, and keeps a copy."""
    club = ClubWithCopy({}).add("Ana", "Ben")
    club.admission = club.invite()
    club.join(1, club.admission.join_key)
    club.ask(COPY)
    club.join(1, COPY.join_key)
    return club


def test_a_copy_is_blocked_and_admitted_again_with_its_machine(club):
    club.ask(replace(BLOCK, peer=machine(2)))
    club.ask(REMOVAL)
    assert club.copy_reads
    assert not club.copy_reads_at_the_reply_to(BLOCK)
    assert club.copy_reads_at_the_reply_to(replace(BLOCK, undo=True))


def test_a_copy_stays_if_another_orchestrator_undoes_the_block_of_its_machine_first(club):
    club.send(BLOCK)
    while not any(isinstance(effect, StoreCreate) and effect.key == decision_key(2) for effect in club.out):
        club.store.perform(club.out.pop(0))
    club.store.objects[decision_key(2)] = json_bytes({"peer": machine(1), "invite": "", "undo": True})
    club.store.settle()
    assert club.copy_reads


@pytest.mark.parametrize("of_copy", [False, True])
def test_a_copy_is_excluded_with_the_machines_of_either_invite(club, of_copy):
    invite = invite_id(COPY.join_key) if of_copy else club.admission.invite
    assert club.copy_reads_at_the_reply_to(m.RevokeInvite(invite=invite, members=False))
    assert not club.copy_reads_at_the_reply_to(m.RevokeInvite(invite=invite, members=True))


@pytest.mark.parametrize("tie", ["owned", "given up", "by the invite"])
def test_a_copy_ends_with_the_removal_of_its_machines_person(club, tie):
    if tie == "by the invite":
        club.ask(m.ChangePerson(action="tie", name="Ana", invite=invite_id(COPY.join_key)))
    else:
        club.give_to_ana()
        club.ask(m.DecideMachine(key="Ana", machine=machine(1), own=tie == "owned"))
    assert club.copy_reads_at_the_reply_to(m.ChangePerson(action="remove", name="Ben"))
    assert not club.copy_reads_at_the_reply_to(REMOVAL)
    club.ask(BLOCK)
    assert not club.copy_reads_at_the_reply_to(replace(BLOCK, undo=True))


def test_the_copy_on_a_removed_persons_machine_lasts_as_long_as_the_trust_in_it(club):
    def certify(serial, until_unix_s):
        terms = {"subject": machine(1), "serial": serial, "until_unix_s": until_unix_s}
        certificate = OperatorCertificate(community=club.community.id, **terms)
        club.ask(m.Certify(certificate=sign(GOVERNOR, CERTIFICATE, certificate.to_bytes())))

    club.give_to_ana()
    certify(1, 1000)
    club.ask(REMOVAL)
    assert ClubWithCopy(club.store.objects).copy_reads
    certify(2, 0)
    assert not club.copy_reads


def test_the_first_start_ends_the_copy_of_a_machine_that_an_older_version_has_blocked(club):
    objects = club.store.objects | {decision_key(1): json_bytes({"peer": machine(1), "invite": "", "undo": False})}
    assert not ClubWithCopy(objects).copy_reads
