"""Builds the evidence of a wrong gradient sum. An updater uploads the weights, and a trusted auditor the examples and, if it has it, the sum."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import partial

from dcnr.community.trust.sums import SumReceipt, WrongSum
from dcnr.ids import PeerId, shared
from dcnr.model.graph import canonical_json
from dcnr.orchestrator.data_parallel.transfers import TransferOrders
from dcnr.orchestrator.placement.numeric_classes import is_portable
from dcnr.orchestrator.session.views import SessionView
from dcnr.protocol import messages as m
from dcnr.protocol.machine.flow import Asked, Flows
from dcnr.protocol.session.tokens import writing


def evidence_of(session: SessionView, claimed: m.Signed, auditors: Sequence[m.Signed]) -> WrongSum:
    """The evidence of a wrong gradient sum from the signed receipts alone, without weights and examples."""
    offered = (node.capabilities for node in session.effects.nodes.values())
    numeric_class = SumReceipt.from_bytes(claimed.body).numeric_class
    return WrongSum(
        receipt=claimed,
        auditors=tuple(auditors),
        record=session.record.to_bytes(),
        definition=canonical_json(session.written.definition),
        portable=any(is_portable(numeric_class, each) for each in offered),
        frozen=tuple((vnode, state.sha256) for vnode, state in session.commits.frozen().items()),
    )


async def with_objects(
    session: SessionView,
    orders: TransferOrders,
    flows: Flows,
    evidence: WrongSum,
    trusted: SumReceipt,
    published: tuple[PeerId, m.Weights],
    claimed: Sequence[m.Slice],
) -> tuple[WrongSum, int]:
    """Have the weights and examples of a wrong sum uploaded to the store. Returns the evidence with them and their size, or without them if
    that fails. ``trusted`` is the receipt of the auditor that has the examples, and the ``claimed`` shards."""
    effects, (updater, weights), id = session.effects, published, shared(session.id)
    shards = tuple(each.sha256 for each in weights.slices)
    evidence = replace(
        evidence, weights=shards, behind=trusted.step - 1 - weights.step, claimed=tuple(each.sha256 for each in claimed)
    )
    size_bytes = sum(each.size_bytes for each in (*weights.slices, *claimed))
    failed = size_bytes > effects.limits.evidence_bytes or bool(evidence.given_otherwise())

    async def upload(peer: PeerId, objects: Sequence[m.Slice]) -> None:
        nonlocal failed
        for each in objects:
            if not failed:
                store = partial(orders.store, peer, trusted.step, each, effects.token(writing(id, peer)))
                outcome: m.Outcome = await Asked(store)
                if outcome.failure:
                    failed = True
                    data = {"missing": [each.sha256], "peer": peer, "reason": outcome.failure}
                    effects.emit("evidence_incomplete", session.id, data)

    rows = dict.fromkeys(m.Slice(sha256=sha256, size_bytes=0) for columns in trusted.rows for sha256 in columns)
    await flows.together((upload(updater, weights.slices), upload(trusted.peer, [*rows, *claimed])))
    return (evidence, 0) if failed else (replace(evidence, objects=evidence.inputs), size_bytes)
