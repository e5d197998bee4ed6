"""RPC between the leader of a group and the model partitions (``partition.py``) on the group's other machines.

A call or a reply is a :data:`~dcnr.runtime.driver.ports.Parcel`: JSON, and the bytes of the tensors, arrays and objects that it names. Increase
:data:`dcnr.base.limits.GROUP_VERSION` with every change to a public method of a partition.
"""

from __future__ import annotations

import secrets
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from dcnr.base.platform import allocator
from dcnr.compute.training.engine import Engines, no_engines
from dcnr.compute.training.whole_model import WholeModel
from dcnr.errors import ComputeError, Unreachable
from dcnr.model.analysis import analyse
from dcnr.model.graph import from_canonical_json
from dcnr.pnode.data_parallel import tasks as t
from dcnr.pnode.workers.data_parallel.parcels import packed, unpacked
from dcnr.pnode.workers.data_parallel.partition import ModelPartition
from dcnr.protocol.session.record import Record
from dcnr.runtime.driver.ports import MemberCalls, Parcel

_METHODS = frozenset(name for name in vars(ModelPartition) if not name.startswith("_"))


def whole_model(task: t.Open, engines: Engines = no_engines) -> WholeModel:
    """Builds the model of an ``Open`` task, with the addresses of the group's machines as the hosts of its VNodes."""
    record = Record.from_bytes(task.record.encode())
    model = record.computed(analyse(from_canonical_json(task.definition.encode())))
    hosts = {vnode: each.address for each in task.shares for vnode in each.vnodes}
    return WholeModel(model, record.recipe, hosts, engines)


class RemotePartition:
    """The leader's proxy for a remote :class:`ModelPartition`, usable after :meth:`open`. A lost machine raises :class:`ComputeError`."""

    def __init__(self, calls: MemberCalls) -> None:
        self._calls = calls
        self._id = secrets.token_hex(8)
        """Random id that the group's leader sends with each call, so that the remote machine refuses late calls of an earlier proxy."""

    def open(self, task: t.Open, address: str) -> None:
        """Creates the partition on the group machine, which drops the one that it had."""
        self._call("open", t.pack(task, _no_tensor), address)

    def close(self) -> None:
        with suppress(ComputeError):
            self._call("close")
        self._calls.close()

    def __getattr__(self, name: str) -> Callable[..., Any]:
        if name not in _METHODS:
            raise AttributeError(name)
        return partial(self._call, name)

    def _call(self, method: str, *arguments: Any) -> Any:
        try:
            return unpacked(self._calls.call(packed((self._id, method, arguments))))
        except Unreachable as error:
            raise ComputeError(f"{t.MEMBER_LOST}: {error}", reason_code="member_lost") from error


class PartitionServer:
    """Serves the calls of a :class:`RemotePartition` on a group machine, from any thread (a :class:`dcnr.runtime.driver.ports.Executor`)."""

    def __init__(self, tell: Callable[[str], None] = lambda sentence: None, engines: Engines = no_engines) -> None:
        """``tell`` receives a sentence for the volunteer whenever this machine takes or drops a partition."""
        self._tell, self._engines = tell, engines
        self._lock = threading.Lock()
        self._held: tuple[str, ModelPartition] | None = None

    def execute(self, task: Parcel) -> Parcel:
        id, method, arguments = unpacked(task)
        if method == "open":
            self._open(id, t.unpack(bytes(arguments[0])), arguments[1])
            return packed(None)
        held = self._held
        if held is None or held[0] != id:
            raise ComputeError(f"{t.MEMBER_LOST}: it has given up its VNodes", reason_code="member_lost")
        if method == "close":
            del held
            self.close()
            return packed(None)
        if method not in _METHODS:
            raise ComputeError(f"a pipeline stage has no method {method!r}")
        return packed(getattr(held[1], method)(*arguments))

    def _open(self, id: str, task: t.Open, address: str) -> None:
        self.close()
        whole, share = whole_model(task, self._engines), next(each for each in task.shares if each.address == address)
        with self._lock:
            self._held = id, ModelPartition(whole, address, updates=task.updates, threads=share.threads)
        self._tell(f"computing {len(share.vnodes)} of the {len(whole.hosts)} VNodes of session {task.session[:8]}")

    def close(self) -> None:
        """Drops the partition, and frees its memory."""
        with self._lock:
            held, self._held = self._held, None
        if held is not None:
            held[1].stop(None)
            del held
            allocator.return_freed_memory()
            self._tell("this machine has given up its VNodes")


def _no_tensor(ref: object) -> memoryview:
    raise AssertionError("the task has no tensors")
