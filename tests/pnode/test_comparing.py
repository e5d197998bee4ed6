"""An auditor of another numeric class: it keeps what it computes, and compares it when its owner names the claimed tensors."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

from dcnr.ids import AUDIT, Epoch, Instance, SessionId, Sha256
from dcnr.pnode import tasks
from dcnr.protocol import messages as m
from dcnr.protocol.machine import (
    Compute,
    Computed,
    Fetched,
    FetchRetained,
    Handle,
    Release,
    Retain,
    Settle,
    TensorRef,
    TransferFailed,
)
from tests.pnode.lab import EDGE, OTHER, SESSION, Lab, tickets

THIS = SessionId(f"{AUDIT}1")
CLAIMED = m.Compare(
    session=THIS,
    epoch=Epoch(0),
    instance=Instance(2),
    step=1,
    microbatch=0,
    tensors=(m.KeptTensor(edge=EDGE, direction=m.Direction.BACKWARD, sha256=Sha256("claimed")),),
    keeper=OTHER,
    addresses=("other:1",),
    token="token",
)
FOUND = m.Deviation(error=0.5, sketch=(0.5,))


def computed() -> Lab:
    """It has computed its only microbatch, and the gradient that it would send is in its home."""
    lab = Lab().link()
    lab.accept(
        replace(tickets(epoch=0), session=THIS, trained=SESSION, neighbours=(), time_to_live_s=60.0, compared=True)
    )
    lab.open(epoch=0, session=THIS)
    received = m.KeptTensor(edge=EDGE, direction=m.Direction.FORWARD, sha256=Sha256("received"))
    feed = m.Feed(
        session=THIS,
        epoch=Epoch(0),
        instance=Instance(2),
        step=1,
        microbatch=0,
        tensors=(received,),
        keeper=OTHER,
        addresses=(),
        token="",
    )
    lab.deliver(feed)
    (fetch,) = lab.take(FetchRetained)
    lab.do(Fetched(id=fetch.id, tensors=(lab.tensor(),)))
    lab.work()
    (kept,) = lab.take(Retain)
    assert (kept.session, kept.step, kept.tensor.digest) == (THIS, 1, "digest")
    lab.take(Release)
    return lab


def released(lab: Lab) -> Counter[Handle]:
    return Counter(handle for release in lab.take(Release) for handle in release.handles)


def test_the_claimed_tensors_are_read_from_their_receiver_and_then_compared() -> None:
    lab = computed()
    lab.deliver(CLAIMED)
    (fetch,) = lab.take(FetchRetained)
    assert (fetch.peer, fetch.session, fetch.token, fetch.address) == (OTHER, SESSION, "token", "other:1")
    assert [(tensor.digest, tensor.shape) for tensor in fetch.tensors] == [("claimed", (2, 4))]
    theirs, ours = lab.tensor(), lab.tensor()
    lab.do(Fetched(id=fetch.id, tensors=(theirs,)))
    (fetch,) = lab.take(FetchRetained)
    assert (fetch.peer, fetch.session, fetch.tensors[0].digest) == ("", THIS, "digest"), "its own come from its home"
    lab.do(Fetched(id=fetch.id, tensors=(ours,)))
    (compute,) = lab.take(Compute)
    assert compute.what == tasks.Compare(ours=(ours,), theirs=(theirs,))
    lab.do(Computed(task=compute.task, result=tasks.CompareDone(deviations=(FOUND,))))
    (answer,) = lab.sent(m.Compared)
    assert (answer.session, answer.microbatch, answer.keeper, answer.deviations) == (THIS, 0, OTHER, (FOUND,))
    assert released(lab) == {ours.handle: 1, theirs.handle: 1}


def half_read() -> tuple[Lab, TensorRef, FetchRetained]:
    """It has read the claimed tensor, and reads its own."""
    lab = computed()
    lab.deliver(CLAIMED)
    (fetch,) = lab.take(FetchRetained)
    theirs = lab.tensor()
    lab.do(Fetched(id=fetch.id, tensors=(theirs,)))
    (fetch,) = lab.take(FetchRetained)
    return lab, theirs, fetch


def test_unreadable_results_are_reported() -> None:
    lab, theirs, fetch = half_read()
    lab.do(TransferFailed(id=fetch.id, reason="the disk is full"))
    (failed,) = lab.sent(m.TaskFailed)
    assert (failed.cause, failed.reason) == ("comparison", "the disk is full")
    assert released(lab) == {theirs.handle: 1}


def test_the_end_of_the_audit_ends_a_comparison_and_deletes_what_was_kept() -> None:
    lab, theirs, fetch = half_read()
    lab.deliver(m.Withdraw(session=THIS, epoch=Epoch(0), before=Instance(3)))
    assert [settle.session for settle in lab.take(Settle)] == [THIS]
    ours = lab.tensor()
    lab.do(Fetched(id=fetch.id, tensors=(ours,)))
    found = released(lab)
    assert (found[ours.handle], found[theirs.handle]) == (1, 1)


def test_only_what_it_would_have_sent_is_compared() -> None:
    lab = computed()
    lab.deliver(replace(CLAIMED, step=2))
    lab.deliver(replace(CLAIMED, tensors=(replace(CLAIMED.tensors[0], direction=m.Direction.FORWARD),)))
    assert not lab.take(FetchRetained)
