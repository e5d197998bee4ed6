"""A contributor's download of the base model of a LoRA session: the release's objects of the frozen VNodes."""

from __future__ import annotations

from collections.abc import Callable

from dcnr.ids import Sha256
from dcnr.model.packed_base import PackedBase
from dcnr.pnode.jobs import Ids
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Effect, Obtain, StopUpload, TransferEvent, TransferFailed


class BaseDownload:
    """Brings the frozen weights that a contributor's ticket names into the weight cache, where the worker process reads them."""

    def __init__(self, ids: Ids, out: list[Effect]) -> None:
        self._ids, self._out = ids, out
        self._epoch = 0
        self._running: dict[int, Sha256] = {}
        self._arrived: set[Sha256] = set()

    @property
    def running(self) -> bool:
        return bool(self._running)

    def follow(self, ticket: m.Contribute, packed: Callable[[], PackedBase | None]) -> None:
        """Starts the missing downloads, from the ticket's owner. An updater has got the weights with its states.
        ``packed`` returns the file through which the contributor reads them."""
        if ticket.epoch != self._epoch or ticket.updates:
            self._epoch = ticket.epoch
            self.stop()
        for ref in () if ticket.updates else ticket.frozen:
            if ref.sha256 not in self._arrived and ref.sha256 not in self._running.values():
                id = self._ids.next()
                self._running[id] = ref.sha256
                self._out.append(
                    Obtain(
                        id=id,
                        peer=ticket.owner,
                        session=ticket.session,
                        sha256=ref.sha256,
                        size_bytes=ref.size_bytes,
                        token=ref.token,
                        cached=True,
                        packed=packed(),
                    )
                )

    def stop(self) -> None:
        self._out.extend(StopUpload(id=id) for id in self._running)
        self._running = {}

    def owns(self, id: int) -> bool:
        return id in self._running

    def transferred(self, event: TransferEvent) -> str:
        """Records the end of a download. Returns why it has failed; '' = it has not."""
        sha256 = self._running.pop(event.id)
        if isinstance(event, TransferFailed):
            return event.reason or "it has failed"
        self._arrived.add(sha256)
        return ""
