"""The evidence of a wrong result, checked offline: with real kernels, and with every kind of change to it."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import cache
from pathlib import Path

import numpy as np
import pytest
from typer.testing import CliRunner

from dcnr.cli.main import app
from dcnr.cli.verification.evidence_child import Rerun
from dcnr.community.membership.identity import peer_of, sign
from dcnr.community.trust.evidence import Evidence, from_file, open_sealed, seal, to_file
from dcnr.community.trust.receipts import RECEIPT, STORED, StepReceipt, StoredStateClaim
from dcnr.compute.training.numeric_class import measure
from dcnr.compute.training.state import VNodeState
from dcnr.errors import CorruptObject, ProtocolError
from dcnr.ids import AUDIT, Incarnation, Instance, PeerId, SessionId, Sha256, VNodeId
from dcnr.model.analysis import analyse
from dcnr.model.builder import Graph
from dcnr.model.graph import canonical_json
from dcnr.model.model import Model
from dcnr.model.recipe.recipe import Recipe
from dcnr.model.templates import mlp
from dcnr.protocol.messages.frames import Direction
from dcnr.protocol.session.log import Extension
from dcnr.runtime.driver.keys import PrivateKey, verify
from tests.records import RECORD as SMALL

pytestmark = pytest.mark.trial


ACCUSED, FIRST, SECOND, ORCHESTRATOR = (PrivateKey(bytes([n]) * 32) for n in range(1, 5))
WRITTEN = analyse(mlp(6, [5], 3).definition())
RECIPE = Recipe(steps=9, batch_size=4, microbatches=2, checkpoint_every=1)
RECORD = replace(SMALL, network=WRITTEN.id, valid_targets_per_row=1, recipe=RECIPE)
Objects = dict[Sha256, bytes]


def kept(objects: Objects, data: bytes) -> Sha256:
    sha256 = Sha256(hashlib.sha256(data).hexdigest())
    objects[sha256] = data
    return sha256


def evidence(
    claim: StepReceipt, results: tuple[Mapping[VNodeId, Sha256], Mapping[object, tuple[Sha256, ...]]]
) -> Evidence:
    """Against whoever has signed ``account``, by two auditors with these results."""
    theirs = replace(claim, audit=SessionId(f"{AUDIT}1"), states=results[0], sent=results[1])
    signed = [sign(key, RECEIPT, replace(theirs, peer=peer_of(key.key)).to_bytes()) for key in (FIRST, SECOND)]
    here = {"linear_0", "relu_0"}
    return Evidence(
        receipt=sign(ACCUSED, RECEIPT, claim.to_bytes()),
        before=(),
        later=(),
        auditors=tuple(signed),
        record=RECORD.to_bytes(),
        extensions=(),
        definition=canonical_json(WRITTEN.definition),
        placement={v: PeerId("elsewhere") if v in here else claim.peer for v in WRITTEN.vnodes},
        threads=1,
        portable=False,
        draws=(),
    )


@cache
def honest() -> tuple[StepReceipt, Objects]:
    """What a PNode signs that has computed the second half of the network, and what had entered."""
    objects: Objects = {}
    random = np.random.default_rng(0)
    edge = next(e for e, found in enumerate(WRITTEN.definition.edges) if found.source == "relu_0")
    cost = WRITTEN.definition.costs[0]
    target = WRITTEN.cost_targets()[0]
    labels = [random.integers(0, 3, (2, *target.shape)).astype(target.dtype).tobytes() for _ in range(2)]
    given = {v: Sha256("") for v, info in WRITTEN.vnodes.items() if info.parameters and v != "linear_0"}
    inputs = StepReceipt(
        session=RECORD.id,
        peer=peer_of(ACCUSED.key),
        incarnation=Incarnation(boot=1, nonce="n"),
        instance=Instance(2),
        step=1,
        grad_scale=0.5,
        states=given,
        received={
            (edge, Direction.FORWARD): tuple(
                kept(objects, random.random((2, 5), dtype=np.float32).tobytes()) for _ in range(2)
            )
        },
        sent={},
        numeric_class=measure(1)[0],
        record=Sha256(hashlib.sha256(RECORD.to_bytes()).hexdigest()),
        given=given,
        rows={cost.target: tuple(kept(objects, data) for data in labels)},
        valid_targets={cost.node_id: 4},
    )
    computed = Rerun(evidence(inputs, ({}, {})), objects).run()
    return replace(
        inputs, states=computed.states, sent=computed.sent, squares=computed.squares, losses=computed.losses
    ), objects


def liar() -> StepReceipt:
    """It has sent other gradients than it should."""
    claim, _ = honest()
    return replace(claim, sent={directed_edge: hashes[::-1] for directed_edge, hashes in claim.sent.items()})


def file_of(found: Evidence, objects: Objects) -> bytes:
    found = replace(found, objects=found.inputs)
    return to_file(seal(found, ORCHESTRATOR), [objects[sha256] for sha256 in found.objects])


def against_the_liar() -> bytes:
    claim, objects = honest()
    return file_of(evidence(liar(), claim.result), objects)


def check(folder: Path, content: bytes, *options: str) -> tuple[int, str]:
    path = folder / "evidence"
    path.write_bytes(content)
    found = CliRunner().invoke(app, ["trust", "check", str(path), *options])
    return found.exit_code, found.output


def test_a_wrong_result_is_proven(tmp_path: Path) -> None:
    code, said = check(tmp_path, against_the_liar())
    assert (code, "PROVEN WRONG" in said) == (0, True), said
    assert "the gradients between VNodes relu_0 and" in said
    code, said = check(tmp_path, against_the_liar(), "--json")
    found = json.loads(said)
    assert (found["result"], found["pnode"], found["step"]) == ("wrong", peer_of(ACCUSED.key), 1)


def test_a_later_step_begins_with_the_states_that_the_receipt_before_it_names(tmp_path: Path) -> None:
    first, objects = honest()
    rerun = Rerun(evidence(first, first.result), objects)
    rerun.run()
    states = {v: rerun._table.get(state.handle).to_bytes() for v, state in rerun._host.states.items() if state.handle}
    objects = objects | {Sha256(hashlib.sha256(data).hexdigest()): data for data in states.values()}
    assert {v: hashlib.sha256(data).hexdigest() for v, data in states.items()} == first.states
    before = (sign(ACCUSED, RECEIPT, first.to_bytes()),)
    inputs = replace(first, step=2, previous=first.id, given={})
    computed = Rerun(replace(evidence(inputs, first.result), before=before), objects).run()
    second = replace(
        inputs, states=computed.states, sent=computed.sent, squares=computed.squares, losses=computed.losses
    )
    assert second.states != first.states
    frozen = replace(second, states=first.states)
    code, said = check(tmp_path, file_of(replace(evidence(frozen, second.result), before=before), objects))
    assert (code, "the weights of VNode output" in said) == (0, True), said
    code, said = check(tmp_path, file_of(replace(evidence(second, frozen.result), before=before), objects))
    assert (code, "NOT WRONG" in said) == (1, True), said


def test_evidence_against_an_honest_pnode_proves_nothing(tmp_path: Path) -> None:
    """Even if two auditors lie in the same way."""
    claim, objects = honest()
    code, said = check(tmp_path, file_of(evidence(claim, liar().result), objects))
    assert (code, "NOT WRONG" in said) == (1, True), said


def test_another_numeric_class_compares_nothing(tmp_path: Path) -> None:
    claim, objects = honest()
    other = replace(liar(), numeric_class="f" * 64)
    code, said = check(tmp_path, file_of(evidence(other, claim.result), objects))
    assert (code, "NOTHING WAS COMPARED: this machine has numeric class" in said) == (1, True), said


def test_without_the_data_nothing_is_compared(tmp_path: Path) -> None:
    claim, _ = honest()
    code, said = check(tmp_path, to_file(seal(evidence(liar(), claim.result), ORCHESTRATOR), ()))
    assert (code, "only what was signed" in said) == (1, True), said


@pytest.mark.parametrize("trained", [True, False])
def test_two_signed_hashes_of_one_state_prove_that_the_stored_one_is_wrong(tmp_path: Path, trained: bool) -> None:
    claim, _ = honest()
    vnode = next(iter(claim.states))
    if not trained:
        claim = replace(claim, states={}, constant=claim.states)

    def stored(sha256: Sha256) -> Evidence:
        state = StoredStateClaim(session=claim.session, instance=claim.instance, step=1, vnode=vnode, sha256=sha256)
        found = evidence(claim, liar().result)
        return replace(found, auditors=(), stored=(sign(ACCUSED, STORED, state.to_bytes()),))

    code, said = check(tmp_path, to_file(seal(stored(Sha256("b" * 64)), ORCHESTRATOR), ()))
    assert (
        code,
        f"PROVEN WRONG: it has stored other values than it had computed: the stored state of VNode {vnode}" in said,
    ) == (0, True)
    with pytest.raises(ProtocolError, match="has stored the state that it had computed"):
        open_sealed(seal(stored(claim.after[vnode]), ORCHESTRATOR), verify)


def test_the_state_of_a_frozen_vnode_is_signed_as_it_is_stored(tmp_path: Path) -> None:
    """Also if another session has trained it, whose object contains an optimizer, and at any step."""

    def network(*, trainable: bool) -> Model:
        graph = Graph("two")
        first = graph.linear(graph.input("x", [6], column="x"), out_dim=5, trainable=trainable, id="first")
        second = graph.linear(first, out_dim=3, id="second")
        graph.output("prediction", second)
        graph.cost("mse", second, target="y", id="loss")
        return analyse(graph.definition())

    objects, frozen, first = Objects(), network(trainable=False), VNodeId("first")
    trained = VNodeState.initial(network(trainable=True), RECIPE, first, training=True).to_bytes()
    rows = {"x": np.ones((2, 6), np.float32), "y": np.ones((2, 3), np.float32)}
    inputs = replace(
        honest()[0],
        step=2,
        given={first: kept(objects, trained), VNodeId("second"): Sha256("")},
        states={},
        received={},
        rows={column: (kept(objects, data.tobytes()),) * 2 for column, data in rows.items()},
        valid_targets={VNodeId("loss"): 12},
    )
    here = replace(
        evidence(inputs, ({}, {})),
        record=replace(RECORD, network=frozen.id).to_bytes(),
        definition=canonical_json(frozen.definition),
        placement=dict.fromkeys(frozen.vnodes, inputs.peer),
    )
    rerun = Rerun(here, objects)
    computed = rerun.run()
    handle = rerun._host.states[first].handle
    assert handle is not None
    stored = rerun._table.get(handle).to_bytes()
    assert stored != trained
    assert (computed.states.keys(), computed.constant) == ({"second"}, {first: hashlib.sha256(stored).hexdigest()})


def test_a_step_with_nan_has_one_right_result(tmp_path: Path) -> None:
    """Otherwise honest PNodes would be accused when a session diverges."""
    first, objects = honest()
    ((directed_edge, tensors),) = first.received.items()
    nan = kept(objects := dict(objects), np.full((2, 5), np.nan, np.float32).tobytes())
    inputs = replace(first, received={directed_edge: (nan, tensors[1])})
    computed = Rerun(evidence(inputs, first.result), objects).run()
    assert (computed.not_finite, computed.losses[VNodeId("loss")][0]) == ({"output"}, "nan")
    names = "states", "sent", "squares", "losses", "not_finite"
    claim = replace(inputs, **{name: getattr(computed, name) for name in names})
    assert StepReceipt.from_bytes(claim.to_bytes()) == claim
    code, said = check(tmp_path, file_of(evidence(claim, first.result), objects))
    assert (code, "NOT WRONG" in said) == (1, True), said
    finite = replace(claim, not_finite=frozenset())
    code, said = check(tmp_path, file_of(evidence(finite, first.result), objects))
    assert (code, "PROVEN WRONG" in said, "whether the gradients and weights of VNode output are" in said) == (
        0,
        True,
        True,
    )


def test_one_later_signature_is_enough() -> None:
    """Whoever signs only some of its steps correctly has signed those before them, too."""
    claim, _ = honest()
    found = evidence(liar(), claim.result)
    unsigned = replace(found.receipt, signature=bytes(64))
    after = replace(liar(), step=2, previous=liar().id)
    later = sign(ACCUSED, RECEIPT, after.to_bytes())
    open_sealed(seal(replace(found, receipt=unsigned, later=(later,)), ORCHESTRATOR), verify)
    with pytest.raises(ProtocolError, match="has not signed"):
        open_sealed(seal(replace(found, receipt=unsigned), ORCHESTRATOR), verify)


def test_another_placement_is_no_proof(tmp_path: Path) -> None:
    claim, objects = honest()
    found = evidence(claim, liar().result)
    moved = replace(found, placement={**found.placement, VNodeId("relu_0"): claim.peer})
    code, said = check(tmp_path, file_of(moved, objects))
    assert (code, "PROVEN" in said, "recomputing failed" in said) == (1, False, True), said


def test_every_changed_bit_is_noticed() -> None:
    content = against_the_liar()
    from_file(content, verify)
    for place in range(len(content)):
        changed = bytearray(content)
        changed[place] ^= 1 << place % 8
        with pytest.raises((ProtocolError, CorruptObject)):
            from_file(bytes(changed), verify)


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        (lambda e: replace(e, record=replace(RECORD, nonce="other").to_bytes()), "recipe is not that of session"),
        (lambda e: replace(e, extensions=(Extension(steps=20, learning_rate=9.0),)), "recipe is not that of session"),
        (lambda e: replace(e, definition=canonical_json(mlp(6, [4], 3).definition())), "not that of model"),
        (lambda e: replace(e, receipt=replace(e.receipt, key=FIRST.key)), "has not signed"),
        (lambda e: replace(e, before=(e.receipt,)), "does not follow the one before"),
        (lambda e: replace(e, auditors=(e.receipt,)), "does not contradict"),
        (lambda e: replace(e, receipt=e.auditors[0]), "that of an audit"),
        (lambda e: replace(e, objects=(Sha256("a" * 64),)), "objects are not those"),
    ],
)
def test_an_orchestrator_cannot_make_up_what_a_pnode_was_given(
    change: Callable[[Evidence], Evidence], reason: str
) -> None:
    claim, _ = honest()
    with pytest.raises(ProtocolError, match=reason):
        open_sealed(seal(change(evidence(liar(), claim.result)), ORCHESTRATOR), verify)
