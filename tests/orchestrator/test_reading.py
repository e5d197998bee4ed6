"""The data service's checks follow withdrawals, the charter and the standing of machines."""

from dataclasses import replace

import pytest

from dcnr.community.trust import evidence
from dcnr.community.trust.read_requests import CheckRead, ReadAllowed, rows_key
from dcnr.community.trust.receipts import StepReceipt
from dcnr.ids import AUDIT, Incarnation, sha256_of
from dcnr.model.graph import json_bytes
from dcnr.model.recipe.dataset import manifest_key, shard_key, tokenizer_key
from dcnr.protocol import messages as m
from dcnr.protocol.machine import LinkUp, Received, Send
from dcnr.protocol.session.release import description_key, entry_key, weights_key
from dcnr.runtime.store.names import checked
from tests.community.people.test_votes import release
from tests.orchestrator.test_erasure import dataset, freezing
from tests.orchestrator.test_machines import HERS, Club, machine
from tests.orchestrator.test_people import submit
from tests.records import RECORD
from tests.runtime.transport.community import CHARTER, ORCHESTRATOR

BASE, TRAINED = release("base"), replace(release("trained"), origin={"session": "s"})
PUBLIC, PRIVATE = (one.weights["v"].sha256 for one in (BASE, TRAINED))
MEMBER, GUEST = machine(1), machine(2)


def club(charter=CHARTER):
    objects = {description_key(one.id): one.to_bytes() for one in (BASE, TRAINED)}
    for number, one in enumerate((BASE, TRAINED), 1):
        objects[entry_key(number)] = json_bytes({"do": "add", "release": one.id, "unix_s": 0})
    made = Club(objects, charter).add("Ana", "Ben")
    made.ask(m.LendMachine(key="Ana", join_key=HERS))
    made.join(1, HERS)
    made.join(2, made.invite().join_key)
    return made


def readers(orchestrator, key, *datasets):
    """Returns which callers get an object, among a producer, a member's machine and a guest's."""
    asked = CheckRead(key=key, datasets=datasets, peer="", invite="", has_role=True)
    calls = {"producer": asked} | {
        name: replace(asked, peer=peer, has_role=False) for name, peer in (("member", MEMBER), ("guest", GUEST))
    }
    return [name for name, call in calls.items() if isinstance(orchestrator.ask(call), ReadAllowed)]


def receipt_of(peer):
    hashes = {"states": {}, "received": {}, "sent": {}}
    boot = Incarnation(boot=1, nonce="0" * 32)
    receipt = StepReceipt(session="s", peer=peer, incarnation=boot, instance=1, step=1, grad_scale=1.0, **hashes)
    return m.Signed(body=receipt.to_bytes(), key=b"", signature=b"")


def evidence_on(orchestrator, id, accused=MEMBER, auditors=()):
    """Stores evidence of a step on a dataset, and returns the key of its examples."""
    parts = dict.fromkeys(("before", "later", "extensions", "draws"), ())
    wrong = evidence.Evidence(
        **parts,
        receipt=receipt_of(accused),
        auditors=tuple(map(receipt_of, auditors)),
        record=replace(RECORD, dataset=id).to_bytes(),
        definition=b"",
        placement={},
        threads=1,
        portable=False,
    )
    sealed = evidence.seal(wrong, ORCHESTRATOR)
    orchestrator.store.objects[evidence.description_key(sha256_of(sealed))] = sealed
    return evidence.exhibit_key(sha256_of(sealed), "e" * 64)


def test_nobody_gets_the_examples_of_a_dataset_with_a_withdrawn_text():
    orchestrator = club()
    (submission,) = orchestrator.ask(submit("Ben", "Is this private?"))["submissions"]
    orchestrator.review("Ana", submission)
    orchestrator.ask(frozen := freezing(orchestrator))
    id = frozen.dataset
    keys = rows_key(id), evidence_on(orchestrator, id), shard_key("5" * 64), manifest_key(id)
    both, producer = ["producer", "member"], ["producer"]
    assert [readers(orchestrator, key, id) for key in keys] == [both, both, producer, both]
    orchestrator.ask(m.WithdrawExamples(key="Ben", submissions=(submission,)))
    assert [readers(orchestrator, key, id) for key in keys] == [[], [], [], producer]
    assert readers(orchestrator, shard_key("5" * 64), id, dataset(orchestrator.store.objects, "other")) == producer


def test_a_tokenizer_and_evidence_are_as_public_as_their_dataset():
    orchestrator = club()
    id = dataset(orchestrator.store.objects, "books")
    keys = tokenizer_key("7" * 64), evidence_on(orchestrator, id)
    assert ["guest" in readers(orchestrator, key, id) for key in keys] == [False, False]
    orchestrator.ask(m.PublishDataset(dataset=id))
    assert ["guest" in readers(orchestrator, key, id) for key in keys] == [True, True]


def test_a_members_machine_gets_no_evidence_of_a_session_that_is_not_its_own():
    orchestrator = club()
    id = dataset(orchestrator.store.objects, "books")
    assert readers(orchestrator, evidence_on(orchestrator, id, accused=GUEST)) == ["producer"]
    assert readers(orchestrator, evidence_on(orchestrator, id, GUEST, auditors=[MEMBER])) == ["producer", "member"]


@pytest.mark.parametrize(("strict", "expected"), [(False, ["producer", "member"]), (True, ["producer"])])
def test_trained_weights_are_as_private_as_the_documents(strict, expected):
    orchestrator = club(replace(CHARTER, trusted_documents=strict))
    assert readers(orchestrator, weights_key(PRIVATE)) == expected
    assert readers(orchestrator, weights_key(PUBLIC)) == ["producer", "member", "guest"]


def test_a_public_session_gives_a_guest_no_weights_of_a_deleted_release():
    orchestrator, deleted, own = club(), "d" * 64, "e" * 64
    orchestrator.store.objects[weights_key(deleted)] = b""
    keys = (f"sessions/{AUDIT}public/objects/{sha256}.safetensors" for sha256 in (own, PUBLIC, PRIVATE, deleted))
    assert ["guest" in readers(orchestrator, key) for key in keys] == [True, True, False, False]


@pytest.mark.parametrize("key", ["rows/no id", "datasets/../manifest.json", "community/evidence/no id/x.json"])
def test_a_malformed_id_does_not_reach_the_store(key, monkeypatch):
    orchestrator = club()
    perform = orchestrator.store.perform

    def strictly(effect):
        checked(getattr(effect, "key", "none"))
        perform(effect)

    monkeypatch.setattr(orchestrator.store, "perform", strictly)
    assert "guest" not in readers(orchestrator, key)


def test_an_untrusted_pnode_gets_no_order_for_a_piece_of_private_weights():
    orchestrator, boot = club(), Incarnation(boot=1, nonce="0" * 32)
    descriptor = m.Descriptor(peer=MEMBER, incarnation=boot, role="pnode", addresses=("member:1",))
    offer = m.Capabilities(
        cores=1, memory_bytes=1 << 30, architecture="", numeric_class="", class_facts=(), gflops=1.0, threads=1
    )
    orchestrator.ask(m.Register(descriptor=descriptor, capabilities=offer))
    orchestrator.answer(0, LinkUp(peer=MEMBER, incarnation=boot, role="pnode", address=""))
    wanted = tuple(m.WantedObject(sha256=sha256) for sha256 in (PUBLIC, PRIVATE))
    for _ in range(2):  # The second time, the objects are already cut into pieces.
        report = m.CachedWeights(secret=bytes(32), objects=(), wanted=wanted)
        orchestrator.answer(0, Received(peer=MEMBER, incarnation=boot, message=report))
        orchestrator.store.settle()
    sent = [one.message for one in orchestrator.store.others if isinstance(one, Send)]
    assert sent.count(m.NotPassed(objects=(PRIVATE,))) == 2
    assert {one.sha256 for one in sent if isinstance(one, m.FetchPiece)} == {PUBLIC}
