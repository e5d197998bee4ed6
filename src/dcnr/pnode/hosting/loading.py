"""Loads the weights and optimizer states of a host's VNodes: from the store, from a peer snapshot, or from the seed."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import replace
from functools import cached_property

from dcnr.ids import VNodeId
from dcnr.model.int8_blocks import has_large_adapter
from dcnr.model.packed_base import PackedBase
from dcnr.pnode import tasks
from dcnr.pnode.audit.receipts import Receipts
from dcnr.pnode.hosting.assignment import Assignment
from dcnr.pnode.jobs import CONTROL
from dcnr.pnode.packed_files import trained_base
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Download, Handle, Kept, ObjectTransfer, Obtain, Release

Files = tuple[tuple[VNodeId, str], ...]
_ADAPTER_STATES_MOST = 8
"""States of a large adapter that an evaluation loads at a time. With their optimizer states, they are three times what it keeps."""


class StateLoader:
    """Downloads and loads the states of one host. ``loaded`` is called with each VNode whose state is ready."""

    _download_effect: type[ObjectTransfer] = Download

    def __init__(self, host: Assignment, receipts: Receipts, loaded: Callable[[VNodeId], None]) -> None:
        self._host = host
        self._receipts = receipts
        self._loaded = loaded
        self._begun = False
        self._downloads: dict[int, VNodeId] = {}
        self._queued: deque[VNodeId] = deque()
        """The VNodes whose downloads wait until another state is loaded."""
        self._unread: set[VNodeId] = set()
        self._sources: dict[VNodeId, Handle] = {}
        self._mapped = [vnode for vnode in host.states if host.model.int8_base and vnode in host.model.frozen]
        """The frozen VNodes of an int8 base. Their objects are never read whole: they are packed together, from the weight cache."""
        self._files: dict[VNodeId, str] = {}
        self._local = 0
        """Number of VNode states that were found on this machine's disk instead of downloaded, for the report to the owner."""

    @cached_property
    def whole_base(self) -> PackedBase | None:
        """The packed file of the whole int8 base, if this PNode holds all of it."""
        return trained_base(self._host.model, (state.ref for state in self._host.states.values()))

    def begin(self) -> None:
        """Starts loading all states. Idempotent."""
        if self._begun:
            return
        self._begun = True
        host = self._host
        in_turn = host.serving and host.model.int8_base and has_large_adapter(host.model)
        for vnode, state in host.states.items():
            if not state.ref.sha256:
                host.flows.start(self._create(vnode, None))
            elif in_turn and vnode not in self._mapped:
                self._queued.append(vnode)
            else:
                self._download(vnode)
        for _ in range(min(_ADAPTER_STATES_MOST, len(self._queued))):
            self._download(self._queued.popleft())

    def _download(self, vnode: VNodeId) -> None:
        host, ref = self._host, self._host.states[vnode].ref
        download = host.ids.next()
        self._downloads[download] = vnode
        mapped = vnode in self._mapped
        of_release = host.from_release and not ref.holder and (not host.tickets.base_step or not host.model.uses(vnode))
        effect = (Obtain if mapped else self._download_effect)(
            id=download,
            peer=ref.holder[0].peer if ref.holder else host.owner,
            session=host.stored_in,
            sha256=ref.sha256,
            size_bytes=ref.size_bytes,
            token=ref.token,
            address=",".join(ref.holder[0].addresses) if ref.holder else "",
            cached=mapped or of_release,
            packed=self.whole_base if mapped else None,
        )
        host.out.append(effect)

    def owns(self, id: int) -> bool:
        return id in self._downloads

    def downloaded(self, id: int, handle: Handle, local: bool) -> None:
        vnode = self._downloads.pop(id)
        self._local += local
        self._sources[vnode] = handle
        self._host.flows.start(self._create(vnode, handle))

    def kept(self, event: Kept) -> None:
        self._files[self._downloads.pop(event.id)] = event.path
        if len(self._files) == len(self._mapped):
            files = tuple((vnode, self._files[vnode]) for vnode in self._mapped)
            for vnode in self._mapped:
                self._host.flows.start(self._create(vnode, None, files))

    def transfer_failed(self, id: int, reason: str) -> None:
        """Retries the download from the next replica holder, or reports the failure."""
        vnode = self._downloads.pop(id)
        state = self._host.states[vnode]
        if len(state.ref.holder) > 1:
            state.ref = replace(state.ref, holder=state.ref.holder[1:])
            self._download(vnode)
        else:
            self._unread.add(vnode)
            self._host.fail(vnode, self._host.begins_after, 0, "state", reason)

    def adopted(self, token: str) -> None:
        """Restarts the outstanding downloads with the token of the session's new owner."""
        for state in self._host.states.values():
            if not state.ref.holder:
                state.ref = replace(state.ref, token=token)
        missing = {*self._downloads.values(), *self._unread}
        self._downloads, self._unread = {}, set()
        for vnode in sorted(missing):
            self._download(vnode)

    async def _create(self, vnode: VNodeId, source: Handle | None, files: Files = ()) -> None:
        host, state = self._host, self._host.states[vnode]
        base_step, constant, frozen = host.tickets.base_step, not host.model.uses(vnode), vnode in host.model.frozen
        result: tasks.Loaded = await host.compute(
            CONTROL,
            base_step,
            0,
            vnode,
            lambda: tasks.Load(
                model=host.model,
                recipe=host.recipe,
                vnode=vnode,
                source=source,
                training=not host.serving,
                # A state that is never updated may be that of another session, whatever the step.
                begin=source is not None and (base_step == 0 or constant),
                hashes=constant and not frozen and self._receipts.wanted,
                files=files,
            ),
        )
        if source is not None:
            host.out.append(Release(handles=(self._sources.pop(vnode),)))
            if self._queued:
                self._download(self._queued.popleft())
        state.handle = result.state
        if result.sha256 or frozen:
            self._receipts.loaded(vnode, result.sha256 or state.ref.sha256)
        if all(s.handle is not None for s in host.states.values()):
            host.report(
                host.begins_after,
                m.Loaded(session=host.session, instance=host.instance, vnodes=tuple(host.states), local=self._local),
            )
        self._loaded(vnode)

    def clear(self) -> list[Handle]:
        """Abandons the loads in progress. Returns their handles, which the caller releases."""
        handles = list(self._sources.values())
        self._sources = {}
        return handles
