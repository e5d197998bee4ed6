"""Evidence of a wrong result: an auditor stores all inputs of one step, so that anybody can recompute that step."""

from __future__ import annotations

import math
from collections import deque

from dcnr.ids import Sha256, VNodeId
from dcnr.model.node_type import DTYPE_BYTES
from dcnr.pnode.hosting.assignment import Assignment
from dcnr.pnode.hosting.snapshots import SnapshotWriter
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Discard, Retain, Send, Settle, StopUpload, TensorRef, Upload


class EvidenceUploader:
    """Stores the states and input tensors of a disputed step. Tensors are written to the home at once, and uploaded one at a time."""

    def __init__(self, host: Assignment, snapshots: SnapshotWriter) -> None:
        self._host = host
        self._snapshots = snapshots
        self._step = 0
        self._token = ""
        self._seen: set[Sha256] = set()
        self._waiting: deque[tuple[Sha256, int]] = deque()
        """Hash and size in bytes of each tensor whose upload has not begun."""
        self._uploads: dict[int, tuple[Sha256, int]] = {}

    def plan(self, message: m.SnapshotAt) -> str:
        """Plans to store an audit's evidence: the states after a step, and the next step's inputs. Returns why it refuses, or ''."""
        self._step, self._token = message.step + 1, message.token
        # The states before the first step follow from the seed, or the session has stored them.
        return self._snapshots.plan(message, base=True) if message.step else ""

    def entered(self, step: int, tensor: TensorRef) -> None:
        """Stores a received tensor or a column of examples as evidence, if it is an input of the step that an audit disputes."""
        sha256 = Sha256(tensor.digest or "")
        if step != self._step or sha256 in self._seen:
            return
        self._seen.add(sha256)
        self._host.out.append(Retain(session=self._host.session, step=step, tensor=tensor))
        size_bytes = DTYPE_BYTES.get(tensor.dtype, 0) * math.prod(tensor.shape)
        self._waiting.append((sha256, size_bytes))
        if not self._uploads:
            self._upload()

    def _upload(self) -> None:
        host = self._host
        if self._waiting:
            upload = host.ids.next()
            sha256, size_bytes = self._uploads[upload] = self._waiting.popleft()
            host.out.append(
                Upload(
                    id=upload,
                    peer=host.owner,
                    session=host.session,
                    sha256=sha256,
                    size_bytes=size_bytes,
                    token=self._token,
                )
            )

    def owns(self, id: int) -> bool:
        return id in self._uploads

    def uploaded(self, id: int) -> None:
        host, (sha256, size_bytes) = self._host, self._uploads.pop(id)
        stored = m.Stored(
            session=host.session,
            instance=host.instance,
            step=self._step,
            vnode=VNodeId(""),
            sha256=sha256,
            size_bytes=size_bytes,
        )
        host.out.append(Send(peer=host.owner, message=stored))
        self._upload()

    def end(self) -> None:
        """Cancels the uploads and deletes the local evidence at the end of the audit."""
        if self._step:
            host = self._host
            host.out.extend(StopUpload(id=id) for id in self._uploads)
            self._snapshots.abandoned(self._step - 1)
            host.out += [Discard(session=host.session, keep=()), Settle(session=host.session)]

    def transfer_failed(self, id: int, reason: str) -> None:
        host = self._host
        del self._uploads[id]
        self._waiting.clear()  # Incomplete evidence proves nothing.
        failed = m.SnapshotFailed(
            session=host.session, instance=host.instance, step=self._step, reason=f"a tensor: {reason}"
        )
        host.out.append(Send(peer=host.owner, message=failed))
