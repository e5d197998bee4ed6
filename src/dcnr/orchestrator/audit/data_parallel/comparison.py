"""Compares an auditor's gradient sum with the audited one: bit for bit within a numeric class, and otherwise within the tolerance."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial

from dcnr.community.trust.sums import SumReceipt
from dcnr.community.trust.tolerance import FAR, SUM_TOLERANCE
from dcnr.community.trust.verdict import PASSED, decided
from dcnr.ids import PeerId
from dcnr.orchestrator.data_parallel.transfers import OnEnded, TransferOrders
from dcnr.protocol import messages as m
from dcnr.protocol.machine.flow import Asked, Flows


@dataclass(frozen=True, slots=True, kw_only=True)
class SignedSum:
    """A gradient sum: its receipt, parsed and as signed, and its shards."""

    receipt: SumReceipt
    signed: m.Signed
    shards: tuple[m.Slice, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Finding:
    """An auditor's result for a gradient sum."""

    receipt: SumReceipt
    signed: m.Signed
    differs: bool
    distance: float = 0.0
    """In a mixed session, the distance from the audited sum as a multiple of the tolerance."""
    has_claimed: bool = False
    """Whether the auditor has the shards of the audited sum, so that it can upload them as evidence."""


def finding(claimed: SumReceipt, own: SignedSum, measured: float | None, microbatches: int) -> Finding | None:
    """Returns what an auditor's sum says about the ``claimed`` one; ``None`` = nothing. ``measured``: the distance of their shards, if the
    auditor has compared them. ``microbatches``: their number per step."""
    distance = max(own.receipt.reported_distance(claimed, microbatches), measured or 0.0)
    if own.receipt.shares_bits(claimed) or own.receipt.result == claimed.result:
        differs = own.receipt.result != claimed.result
    elif measured is None and distance <= 1:
        return None
    else:
        differs = distance > 1
    return Finding(
        receipt=own.receipt, signed=own.signed, differs=differs, distance=distance, has_claimed=measured is not None
    )


def agree(one: Finding, other: Finding) -> bool:
    """Whether two auditors have the same sum. Across numeric classes, that is judged by their distances from the audited one."""
    if one.receipt.shares_bits(other.receipt) or one.receipt.result == other.receipt.result:
        return one.receipt.result == other.receipt.result
    return abs(one.distance - other.distance) <= 1 + SUM_TOLERANCE * one.distance


def verdict(audited: PeerId, found: Sequence[Finding], is_untrusted: Callable[[PeerId], bool]) -> str:
    """Returns the result of an audit so far; '' = undecided. It passes if an auditor finds no difference and one of the two is trusted."""

    def is_trusted(each: Finding) -> bool:
        return not is_untrusted(each.receipt.peer)

    if any(not each.differs and (is_trusted(each) or not is_untrusted(audited)) for each in found):
        return PASSED
    result = decided(found, lambda each: each.differs, agree, is_trusted)
    # Untrusted PNodes, however many, do not outvote a trusted one.
    return "" if result == PASSED and any(map(is_trusted, found)) else result


def _outcome(order: Callable[[OnEnded], object]) -> Asked[m.Outcome]:
    def ask(ended: OnEnded) -> None:
        order(ended)

    return Asked(ask)


async def fetch(
    orders: TransferOrders, flows: Flows, auditor: PeerId, claimed: SignedSum, holders: Sequence[PeerId]
) -> bool:
    """Lets an auditor fetch each shard of the audited sum from its holder. Returns whether it has all."""
    failures: list[str] = []

    async def fetch_shard(shard: m.Slice, holder: PeerId) -> None:
        failures.append((await _outcome(partial(orders.get, auditor, claimed.receipt.step, shard, holder))).failure)

    await flows.together(fetch_shard(*each) for each in zip(claimed.shards, holders, strict=True) if each[1] != auditor)
    return not any(failures)


async def measure(orders: TransferOrders, claimed: SignedSum, own: SignedSum, microbatches: int) -> float | None:
    """Lets the auditor who has computed ``own``, and fetched the audited sum, measure their distance. ``None`` = it could not."""
    auditor, receipt = own.receipt.peer, claimed.receipt
    summands = tuple(
        m.Summand(slice=index, sha256=shard.sha256, microbatches=receipt.microbatches, digest=digest)
        for index, (shard, digest) in enumerate(zip(claimed.shards, receipt.digests, strict=True))
    )
    comparison = m.Comparison(
        number=0, step=receipt.step, claimed=summands, own=own.shards, loss=own.receipt.mean_loss(microbatches)
    )
    outcome = await _outcome(partial(orders.compare, auditor, comparison))
    return None if outcome.failure else outcome.distance if 0 <= outcome.distance < FAR else FAR
