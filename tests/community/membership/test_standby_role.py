"""What the key of a standby permits."""

from dataclasses import replace

import pytest

from dcnr.community.membership.callers import MEMBER, STANDBY, Caller
from dcnr.community.membership.community import admit
from dcnr.community.membership.identity import peer_of
from dcnr.community.trust.readers import Reader
from dcnr.errors import Refused
from dcnr.ids import PeerId
from dcnr.runtime.driver.keys import PrivateKey
from tests.pnode.lab import SESSION
from tests.pnode.test_authority import acquired
from tests.runtime.transport.community import CHARTER, GOVERNOR, ORCHESTRATOR, PRODUCER, STRANGER, community

KEY = PrivateKey(b"s" * 32)
COMMUNITY = community(replace(CHARTER, standbys=(KEY.key.hex(),)))


def caller(key, admitted_by=None):
    peer = peer_of(key.key)
    admissions = [admit(admitted_by, COMMUNITY.id, peer, key.key, "invite")] if admitted_by else []
    return Caller(peer=peer, key=key.key, roles=COMMUNITY.roles(peer, key.key, admissions), reader=Reader(person="ana"))


@pytest.mark.parametrize("call", ["ListStore", "ReadStore", "DeliverQueue", "ReportStandby"])
def test_only_a_standby_reads_the_store_and_delivers_a_queue(call):
    COMMUNITY.check_call(caller(KEY), call)
    for other in (caller(STRANGER, admitted_by=ORCHESTRATOR), caller(PRODUCER)):
        with pytest.raises(Refused, match="is for standbys"):
            COMMUNITY.check_call(other, call)


def test_a_governor_reads_the_store_for_a_backup_but_delivers_nothing():
    for call in ("ListStore", "ReadStore", "InspectStandby"):
        COMMUNITY.check_call(caller(GOVERNOR), call)
    for call in ("DeliverQueue", "ReportStandby"):
        with pytest.raises(Refused, match="is for standbys"):
            COMMUNITY.check_call(caller(GOVERNOR), call)


@pytest.mark.parametrize("call", ["CreateSession", "PromoteSession", "CreateInvite", "BlockPeer", "ChangePerson"])
def test_a_standby_decides_nothing(call):
    with pytest.raises(Refused):
        COMMUNITY.check_call(caller(KEY), call)


def test_the_charter_can_keep_the_texts_of_documents_from_mere_members():
    member, strict = caller(STRANGER, admitted_by=ORCHESTRATOR), community(replace(CHARTER, trusted_documents=True))
    COMMUNITY.check_call(member, "ReadDocuments")
    with pytest.raises(Refused, match="producers, governors and standbys"):
        strict.check_call(member, "ReadDocuments")
    with pytest.raises(Refused):  # So its gateway deletes its index, and chats go on without documents.
        strict.check_call(member, "ListDocuments")
    for key in (KEY, PRODUCER, GOVERNOR):
        strict.check_call(caller(key), "ReadDocuments")


def test_the_signature_of_a_standby_admits_nobody_and_proves_no_epoch():
    assert caller(KEY).roles == {MEMBER, STANDBY}
    assert not caller(STRANGER, admitted_by=KEY).roles
    assert COMMUNITY.commands(acquired(1, ORCHESTRATOR), SESSION, 1)
    assert not COMMUNITY.commands(acquired(1, KEY), SESSION, 1)


def test_a_standby_cannot_take_an_id_by_which_pnodes_would_not_know_it():
    assert not COMMUNITY.roles(PeerId("a" * 32), KEY.key, ())
