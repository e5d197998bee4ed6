"""What the store keeps of wrong results."""

from __future__ import annotations

import hashlib
from dataclasses import replace
from typing import Any, cast

from dcnr.base.limits import LIMITS
from dcnr.community.membership.identity import peer_of, sign
from dcnr.community.trust.evidence import PREFIX, description_key, exhibit_key
from dcnr.community.trust.receipts import RECEIPT, StepReceipt
from dcnr.community.trust.verdict import AuditorOutcome
from dcnr.ids import Incarnation, Instance, SessionId, Sha256
from dcnr.model.analysis import analyse
from dcnr.model.recipe.recipe import Recipe
from dcnr.model.templates import mlp
from dcnr.orchestrator.audit.evidence import Accusation, EvidenceArchive
from dcnr.orchestrator.effects import Effects
from dcnr.protocol.machine import Effect, Instant, StoreChecked, StoreCopy
from dcnr.protocol.messages.frames import Direction
from dcnr.protocol.session.log import Author, SessionState, object_key
from dcnr.runtime.driver.keys import PrivateKey
from tests.orchestrator.shelf import Shelf
from tests.records import RECORD as SMALL
from tests.runtime.transport.community import ORCHESTRATOR, community

ACCUSED, AUDITOR = PrivateKey(b"a" * 32), PrivateKey(b"b" * 32)
AUDIT = SessionId("audit-1")
TENSOR = Sha256("e" * 64)
NETWORK = analyse(mlp(2, [2], 2).definition())
RECORD = replace(SMALL, network=NETWORK.id, valid_targets_per_row=1, recipe=Recipe(steps=1, batch_size=4))


class CopyingShelf(Shelf):
    def perform(self, effect: Effect) -> None:
        if isinstance(effect, StoreCopy):
            damaged = {source: "missing" for source, _ in effect.pairs if source not in self.objects}
            self.objects |= {target: self.objects[source] for source, target in effect.pairs if source not in damaged}
            self.effects.answer(effect.id, StoreChecked(id=effect.id, damaged=damaged))
        else:
            super().perform(effect)


class Office:
    def __init__(self, objects: dict[str, bytes], **limits: int) -> None:
        self.effects = Effects(
            author=Author(peer=peer_of(ORCHESTRATOR.key), incarnation=Incarnation(boot=1, nonce="n")),
            secret=bytes(32),
            limits=replace(LIMITS, **cast(Any, limits)),
            community=community(),
            signer=ORCHESTRATOR,
        )
        self.archive = EvidenceArchive(self.effects)
        self.store = CopyingShelf(self.effects, objects)

    def keep(self, step: int, size_bytes: int = 10) -> Sha256:
        """Evidence of a wrong step, whose one tensor the auditor has stored."""
        claim = StepReceipt(
            session=RECORD.id, peer=peer_of(ACCUSED.key), incarnation=Incarnation(boot=1, nonce="n"),
            instance=Instance(2), step=step, grad_scale=1.0, states={}, sent={},
            received={(0, Direction.FORWARD): (TENSOR,)},
            record=Sha256(hashlib.sha256(RECORD.to_bytes()).hexdigest()),
        )  # fmt: skip
        accusation = Accusation(
            state=SessionState(),
            host=claim.peer,
            definition=NETWORK.definition,
            record=RECORD,
            receipts=[sign(ACCUSED, RECEIPT, claim.to_bytes())],
        )
        self.store.objects[object_key(AUDIT, TENSOR)] = b"tensor"
        id = self.archive.keep(
            accusation, [AuditorOutcome(auditor=peer_of(AUDITOR.key), audit=AUDIT, stored={TENSOR: size_bytes})]
        )
        self.store.settle()
        self.effects.now = Instant(self.effects.now + 10.0)
        self.effects.run_timers()
        self.store.settle()
        return id

    def kept(self) -> set[str]:
        names = (key.removeprefix(PREFIX).split("/") for key in self.store.objects if key.startswith(PREFIX))
        return {name[0] for name in names if len(name) > 1}


def test_the_objects_of_the_auditor_move_to_the_evidence() -> None:
    office = Office({})
    id = office.keep(1)
    assert office.store.objects[exhibit_key(id, TENSOR)] == b"tensor"
    assert description_key(id) in office.store.objects
    assert not [key for key in office.store.objects if key.startswith("sessions/")]


def test_the_newest_evidence_is_kept_by_all_orchestrators_together() -> None:
    objects: dict[str, bytes] = {}
    one, other = Office(objects, evidence_most=3), Office(objects, evidence_most=3)
    ids = [(one, other)[step % 2].keep(step) for step in range(1, 7)]
    assert one.kept() == set(ids[-3:])


def test_large_evidence_makes_room_and_what_is_too_large_has_only_receipts() -> None:
    office = Office({}, evidence_bytes=100)
    ids = [office.keep(step, 40) for step in range(1, 5)]
    assert office.kept() == set(ids[-2:])
    large = office.keep(5, 101)
    assert exhibit_key(large, TENSOR) not in office.store.objects
    assert office.kept() == {*ids[-2:], large}
