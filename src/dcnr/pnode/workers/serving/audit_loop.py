"""The main loop of a streaming auditor's process: batches the waiting audits within its memory."""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import suppress
from queue import Empty
from typing import Any

from dcnr.base.limits import LIMITS
from dcnr.base.platform.allocator import return_freed_memory
from dcnr.community.trust.responses import ResponseReceipt
from dcnr.compute.inference.constraints.matcher import Vocabulary
from dcnr.compute.inference.streamed_model import StreamedModel
from dcnr.errors import DCNRError, UsageError
from dcnr.pnode.workers.serving.auditor import Audit, Auditor
from dcnr.runtime.driver import frames


class AuditLoop:
    """The loop of a process whose lease audits ``model``. ``load_vocabulary``: as in :class:`~dcnr.pnode.workers.serving.loop.Codec`."""

    def __init__(
        self,
        model: StreamedModel,
        pipes: frames.Pipes,
        settings: dict[str, Any],
        load_vocabulary: Callable[[bytes, int], Vocabulary],
    ) -> None:
        self._model, self._pipes, self._load_vocabulary = model, pipes, load_vocabulary
        self._auditor = Auditor(model, settings["parser_bytes"], self._between_steps)
        self._batch_bytes: int = settings["cache_bytes"]
        self._open: dict[int, Audit] = {}
        """The running and waiting audits by request. Requests for the same response share one."""
        self._batch: list[Audit] = []
        self._tokenizer = b""
        """The tokenizer's file until it is loaded, for which there is memory between batches."""
        self._resize: dict[str, int] | None = None
        """The sizes that the PNode has ordered, until the audits that it had given before fit into them."""

    def run(self) -> None:
        model, pipes = self._model, self._pipes
        model.pack(lambda share: pipes.report({"prepared": share}))
        ready = {"serving_class": model.serving_class, "vocabulary": model.prompt_vocabulary}
        while True:
            self._batch = []
            return_freed_memory()
            self._confirm_resize()
            if not self._open:
                pipes.report(ready | {"slots": LIMITS.max_num_seqs, "open": 0, "waiting": 0})
            while not self._open or not pipes.inbox.empty():
                self._handle(*pipes.inbox.get())
            if self._tokenizer:
                with suppress(DCNRError):  # Only the audits with grammars fail.
                    self._auditor.vocabulary = self._load_vocabulary(self._tokenizer, model.vocabulary)
                self._tokenizer = b""
            self._run_batch()

    def _handle(self, kind: int, id: int, data: bytes) -> None:
        if kind == frames.ALIVE:
            self._pipes.send(frames.ALIVE, flush=True)
        elif kind == frames.RESIZE:
            self._resize = sizes = json.loads(data)
            self._batch_bytes = sizes["cache_bytes"]
            self._confirm_resize()
        elif kind == frames.TOKENIZER:
            self._tokenizer = data
        elif kind == frames.END:
            self._open.pop(id, None)
            self._confirm_resize()
        else:
            try:
                self._open[id] = self._accept(ResponseReceipt.from_bytes(data))
            except DCNRError as error:
                self._pipes.send(frames.END, id, str(error).encode(), flush=True)

    def _confirm_resize(self) -> None:
        """Tells the PNode once neither the running batch nor an open audit needs more than the memory that it has ordered."""
        batches = self._batch, *([audit] for audit in self._open.values())
        if self._resize is not None and max(map(self._auditor.batch_bytes, batches)) <= self._batch_bytes:
            self._auditor.parser_bytes = self._resize["parser_bytes"]
            self._pipes.send(frames.RESIZE, sum(self._resize.values()), flush=True)
            self._resize = None

    def _accept(self, response: ResponseReceipt) -> Audit:
        equal = (audit for audit in self._open.values() if audit.response == response)
        known = (audit for audit in equal if audit.response.id == response.id)  # A seed of 1.0 equals one of 1.
        audit = next(known, None) or self._auditor.accept(response)
        if self._auditor.batch_bytes([audit]) > self._batch_bytes:
            raise UsageError(f"the auditor has too little memory for {len(audit.ask.prompt)} tokens")
        return audit

    def _run_batch(self) -> None:
        batch = self._batch = []
        for audit in dict.fromkeys(self._open.values()):
            has_room = len(batch) < LIMITS.max_num_seqs
            # An audit that was accepted before a resize may not fit, and then runs alone.
            if has_room and (not batch or self._auditor.batch_bytes([*batch, audit]) <= self._batch_bytes):
                batch.append(audit)
        self._pipes.report({"open": len(batch), "waiting": len(self._open) - len(batch)})
        self._auditor.run(batch)
        for id in [id for id, audit in self._open.items() if audit in batch]:
            audit = self._open.pop(id)
            self._pipes.send(frames.AGAIN, id, json.dumps([*audit.tokens, *audit.cuts]).encode())
            self._pipes.send(frames.END, id, audit.failure.encode(), flush=True)

    def _between_steps(self) -> None:
        """Handles the frames that have arrived, among them the watchdog's."""
        with suppress(Empty):
            while True:
                self._handle(*self._pipes.inbox.get(timeout=0.0))
