"""Audits across numeric classes: the auditor cannot reproduce the bits, so it measures how far the claimed tensors are from its own."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from dcnr.community.trust.receipts import DirectedEdge
from dcnr.errors import Unavailable
from dcnr.ids import PeerId, SessionId, VNodeId
from dcnr.pnode import tasks
from dcnr.pnode.hosting.assignment import Assignment
from dcnr.pnode.jobs import CONTROL
from dcnr.protocol import messages as m
from dcnr.protocol.machine import FetchRetained, Handle, Release, Retain, TensorRef
from dcnr.protocol.machine.flow import Asked

Tensors = tuple[TensorRef, ...]


class TensorComparer:
    """Compares an auditor's outputs with the audited PNode's, one request at a time. Its own wait on disk: a step's may exceed memory."""

    def __init__(self, host: Assignment) -> None:
        self._host = host
        self._sent: dict[tuple[DirectedEdge, int, int], TensorRef] = {}
        """The auditor's own outputs that wait on disk for a comparison, by ((edge, direction), step, microbatch). They have no handles."""
        self._reading: dict[int, Callable[[Tensors | Unavailable], None]] = {}
        self._begun = 0
        self._held: dict[int, Tensors] = {}
        """The audited PNode's and the auditor's tensors that each running comparison holds in memory, by the comparison's number."""

    def sent(self, directed_edge: DirectedEdge, step: int, microbatch: int, tensor: TensorRef) -> None:
        """Retains a tensor that the auditor has computed, for a later comparison."""
        if self._host.tickets.compared:
            self._host.out.append(Retain(session=self._host.session, step=step, tensor=tensor))
            self._sent[directed_edge, step, microbatch] = replace(tensor, handle=Handle(0))

    def compare(self, message: m.Compare) -> None:
        """Starts comparing an audited PNode's outputs with the auditor's. Ignored if the ticket did not ask to retain the latter."""
        keys = [((tensor.edge, tensor.direction), message.step, message.microbatch) for tensor in message.tensors]
        if all(key in self._sent for key in keys):
            self._host.flows.start(self._compare(message, tuple(self._sent[key] for key in keys)))

    async def _compare(self, asked: m.Compare, kept: Tensors) -> None:
        """Fetches the audited PNode's outputs and the auditor's own (``kept``), and reports their deviations to the owner."""
        host = self._host
        self._begun += 1
        number = self._begun
        claimed = tuple(host.expected(tensor.edge, tensor.sha256) for tensor in asked.tensors)
        try:
            self._held[number] = theirs = await self._read(asked, asked.keeper, host.tickets.trained, claimed)
            ours = await self._read(asked, PeerId(""), host.session, kept)
        except Unavailable as error:
            self._release(number)
            host.fail(VNodeId(""), asked.step, asked.microbatch, "comparison", str(error))
            return
        self._held[number] = (*theirs, *ours)
        result: tasks.CompareDone = await host.compute(
            CONTROL, asked.step, asked.microbatch, VNodeId(""), lambda: tasks.Compare(ours=ours, theirs=theirs)
        )
        self._release(number)
        answer = m.Compared(
            session=host.session,
            instance=host.instance,
            step=asked.step,
            microbatch=asked.microbatch,
            keeper=asked.keeper,
            deviations=result.deviations,
        )
        host.report(asked.step, answer)

    def _release(self, number: int) -> None:
        if tensors := self._held.pop(number, ()):
            self._host.out.append(Release(handles=tuple(tensor.handle for tensor in tensors)))

    async def _read(self, asked: m.Compare, peer: PeerId, session: SessionId, tensors: Tensors) -> Tensors:
        """Fetches tensors that were kept for audits from ``peer``, or with '' from this PNode's home. Raises :class:`Unavailable`."""

        def fetch(then: Callable[[Tensors | Unavailable], None]) -> None:
            id = self._host.ids.next()
            self._reading[id] = then
            address = ",".join(asked.addresses)
            self._host.out.append(
                FetchRetained(
                    id=id,
                    peer=peer,
                    session=session,
                    tensors=tensors,
                    token=asked.token,
                    address=address,
                    trimmed=self._host.model.trims_padding,
                )
            )

        answer = await Asked(fetch)
        if isinstance(answer, Unavailable):
            raise answer
        return answer

    def owns(self, id: int) -> bool:
        return id in self._reading

    def fetched(self, id: int, tensors: Tensors) -> None:
        self._reading.pop(id)(tensors)

    def transfer_failed(self, id: int, reason: str) -> None:
        self._reading.pop(id)(Unavailable(reason))

    def clear(self) -> list[Handle]:
        """Abandons all comparisons. Returns their handles, which the caller releases."""
        handles = [tensor.handle for tensors in self._held.values() for tensor in tensors]
        self._held, self._reading = {}, {}
        return handles
