"""The weight caches of simulated PNodes, and the downloads of pieces between them."""

from __future__ import annotations

from collections import Counter
from typing import Any

from dcnr.devtools.sim.process import Process
from dcnr.devtools.sim.store import DataService
from dcnr.devtools.sim.timeline import Timeline
from dcnr.ids import Sha256, sha256_of
from dcnr.protocol import machine as e
from dcnr.protocol.session.pieces import Piece

_DISK_US = 1_000


class WeightCaches:
    """Performs the effects of :mod:`dcnr.pnode.weight_cache`, and measures the distribution of weights."""

    def __init__(self, world: Timeline) -> None:
        self._world = world
        self._sizes: dict[Sha256, int] = {}
        """The size that each object stands for, which may be more than its simulated bytes."""
        self.sent_bytes: Counter[str] = Counter()
        """Bytes of pieces that each process has uploaded completely, by its name. An orchestrator's are the founder's upload."""

    def reserve(self, process: Process, effect: e.ReserveWeights) -> None:
        self._sizes |= effect.wanted
        cache, keep = process.weights, dict.fromkeys((*effect.keep, *effect.wanted))
        cache |= {sha256: cache.pop(sha256) for sha256 in keep if sha256 in cache}
        process.pieces = {sha256: pieces for sha256, pieces in process.pieces.items() if sha256 in keep}
        total = sum(self._sizes.get(sha256, 0) for sha256 in {*cache, *effect.wanted})
        for sha256 in [sha256 for sha256 in cache if sha256 not in keep]:
            if total > self._world.limits.weight_cache_bytes:
                total -= self._sizes.get(sha256, 0)
                del cache[sha256]
        full = process.full and not cache.keys() >= effect.wanted.keys()
        problem = "the disk of its home folder is too full for the model" if full else ""
        self._world.post(_DISK_US, process, e.WeightsReserved(id=effect.id, objects=tuple(cache), problem=problem))

    def get(self, process: Process, effect: e.GetPiece, data: DataService) -> None:
        piece = Piece(sha256=effect.sha256, offset=effect.offset, size_bytes=effect.size_bytes)

        def sent(source: Process) -> None:
            self.sent_bytes[source.name] += piece.size_bytes

        def end(outcome: Any) -> e.Event:
            process.pieces.setdefault(piece.sha256, {})[piece] = outcome
            return e.Kept(id=effect.id, sha256=piece.sha256, size_bytes=piece.size_bytes)

        data.get_piece(process, effect, piece, sent, end)

    def install(self, process: Process, effect: e.InstallWeights) -> None:
        """Completes an object. Each simulated piece carries the bytes of its whole object."""
        sha256, pieces = effect.sha256, process.pieces.pop(effect.sha256, {})
        size_bytes = sum(piece.size_bytes for piece in pieces)
        hashes = {sha256_of(data) for data in dict.fromkeys(pieces.values())}
        if size_bytes != self._sizes[sha256] or hashes != {sha256}:
            self._world.post(
                _DISK_US, process, e.TransferFailed(id=effect.id, reason="its pieces were damaged or deleted")
            )
            return
        process.weights[sha256] = next(iter(pieces.values()))
        self._world.post(_DISK_US, process, e.Kept(id=effect.id, sha256=sha256, size_bytes=size_bytes))
