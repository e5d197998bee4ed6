"""The committed checkpoints of a session in the store: their manifests with all losses, verification, and garbage collection. A commit is
logged as dropped before its objects are deleted."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace

from dcnr.errors import ProtocolError
from dcnr.ids import Sha256, VNodeId
from dcnr.model.model import Model
from dcnr.orchestrator.session_log import SessionLog
from dcnr.protocol import messages as m
from dcnr.protocol.machine import StoreDelete, StoreFailed, StoreList, StoreListed
from dcnr.protocol.session import events
from dcnr.protocol.session.checkpoint import CheckpointManifest, StoredState
from dcnr.protocol.session.log import Base, Kind, manifest_key, object_key, objects_prefix
from dcnr.protocol.session.record import InitialCheckpoint


@dataclass(frozen=True, slots=True, kw_only=True)
class RestorePoint:
    """A state from which training can resume: a commit, a peer snapshot or the initial weights."""

    step: int
    states: Mapping[VNodeId, StoredState | None]
    """The stored state of every VNode with parameters; ``None`` = it follows from the seed."""
    keepers: dict[VNodeId, tuple[m.Neighbour, ...]] = field(default_factory=dict)
    """Per VNode, the PNodes that keep a state which is not in the store, without those that failed to return it."""


class Commits:
    """Reads, writes, verifies and deletes a session's committed checkpoints. ``init``: the checkpoint or release with the initial weights.
    ``active``: whether the session runs and this orchestrator commands it."""

    def __init__(
        self,
        *,
        log: SessionLog,
        model: Model,
        init: InitialCheckpoint | None,
        emit: Callable[[events.SessionEvent], None],
        active: Callable[[], bool],
    ) -> None:
        self.manifests: dict[Sha256, CheckpointManifest] = {}
        self.losses: dict[int, float] = {}
        """Loss of every step, for the manifests. Each manifest has the losses of its own steps."""
        self.scales: dict[int, float] = {}
        """Clipping factor of every step, for the manifests; 1.0 is left out."""
        self.initial: CheckpointManifest | None = None
        """Manifest of the session's initial weights, if they come from another session or a release."""
        self.stateful = tuple(v for v, info in model.vnodes.items() if info.parameters)
        self.owned = tuple(v for v in self.stateful if v not in model.frozen)
        """VNodes whose states the hosts upload for a checkpoint. For the frozen ones, it names the objects of the session's release."""
        self.in_use: Callable[[int], bool] = lambda step: False
        """Callback that tells whether audits or rollbacks still need a step's checkpoint, although newer ones are verified."""
        self.held: list[int] = []
        """Steps whose checkpoints must not be deleted, because replicas serve them or they are being copied into a release."""
        self.mirrored: dict[str, int] = {}
        """Step of the checkpoint that each standby, or the store's mirror (''), is copying. It must not be deleted meanwhile; 0 = none."""
        self._log, self._effects, self._id = log, log.effects, log.id
        self._model = model
        self._init = init
        self._emit = emit
        self._active = active
        self._verified: set[int] = set()
        self._garbage: set[str] = set()

    # --- manifests ------------------------------------------------------------------------------------------

    def version(self, vnode: VNodeId, step: int) -> int:
        """Version of a VNode's state after ``step``: the step itself, or 0 if the VNode is not trained."""
        return step if self._model.uses(vnode) else 0

    async def load(self) -> None:
        """Reads the manifests of all commits, newest first, and of the initial weights. A commit without a manifest is invalidated."""
        while unread := [c for c in self._log.state.commits if c.manifest and c.manifest not in self.manifests]:
            step, sha256 = unread[-1].step, unread[-1].manifest
            assert sha256 is not None
            data = await self._effects.read(manifest_key(self._id, sha256))
            try:
                if data is None:
                    raise ProtocolError("it is missing")
                manifest = CheckpointManifest.from_bytes(data, sha256)
                manifest.check(step, {v: self.version(v, step) for v in self.stateful})
                self.manifests[sha256] = manifest
            except ProtocolError as error:
                await self._invalidate(step, f"its manifest cannot be used: {error}")
        if self._init is not None and self.initial is None:
            try:
                self.initial = await self.read(self._init.manifest)
            except ProtocolError as error:
                self._emit(events.CheckpointDamaged(step=0, reason=f"the manifest of its initial weights: {error}"))

    async def load_base(self) -> None:
        """Reads all checkpoints' manifests, and that of the peer snapshot from which the placement starts, unless that one is invalid."""
        base = self._log.state.base
        if base.manifest is not None and base.manifest not in self.manifests and self._log.state.on_pnodes():
            try:
                manifest = await self.read(base.manifest)
                # Untrained VNodes have the states of an older placement's checkpoint, or none if they follow from the seed.
                trained = {v: state for v, state in manifest.states.items() if self._model.uses(v)}
                versions = {v: base.step for v in self.stateful if self._model.uses(v)}
                replace(manifest, states=trained).check(base.step, versions)
                self.manifests[base.manifest] = manifest
            except ProtocolError:
                pass  # Then only the newest commit can be used.
        await self.load()

    async def read(self, sha256: Sha256) -> CheckpointManifest:
        """Reads a manifest from the store. Raises :class:`ProtocolError` if it is missing or damaged."""
        return CheckpointManifest.from_bytes(await self._effects.read(manifest_key(self._id, sha256)) or b"", sha256)

    def states(self, manifest: Sha256 | None) -> dict[VNodeId, StoredState | None]:
        """The state of each VNode in a loaded manifest; ``manifest`` ``None`` = the initial states."""
        loaded = self.initial if manifest is None else self.manifests[manifest]
        return {v: loaded.states.get(v) if loaded else None for v in self.stateful}

    def frozen(self) -> dict[VNodeId, StoredState]:
        """The release's object of each frozen VNode. Every manifest names them; a session is only placed if one can be read."""
        manifests = (each for each in (*self.manifests.values(), self.initial) if each is not None)
        return {v: each.states[v] for each in manifests for v in each.states if v in self._model.frozen}

    def known(self) -> list[RestorePoint]:
        """The initial state and all commits, as far as their manifests are known."""
        commits = [commit for commit in self._log.state.commits if commit.manifest in self.manifests]
        return [RestorePoint(step=base.step, states=self.states(base.manifest)) for base in (Base(), *commits)]

    async def load_losses(self) -> None:
        """Reads the losses and clipping factors of all steps up to the newest saved state, by following the chain of manifests back."""
        chain: list[CheckpointManifest] = []
        sha256 = self._log.state.furthest().manifest
        while sha256 is not None:
            try:
                chain.append(self.manifests.get(sha256) or await self.read(sha256))
                sha256 = chain[-1].previous
            except ProtocolError:
                # Losses are not needed to continue, so a gap must not stop a session.
                newest = self._log.state.newest().manifest
                sha256 = newest if sha256 == self._log.state.base.manifest != newest else None
        for manifest in reversed(chain):
            self.losses.update(manifest.losses)
            self.scales.update(manifest.scales)

    def step_known(self, step: int, loss: float, scale: float) -> None:
        """Records a finished step's loss and clipping factor for the next checkpoint's manifest."""
        self.losses[step] = loss
        if scale != 1.0:
            self.scales[step] = scale
        else:
            self.scales.pop(step, None)  # The step may have been computed before, with a wrong result.

    def has_losses(self, step: int) -> bool:
        """Whether the losses since the newest commit are known up to ``step``."""
        return all(s in self.losses for s in range(self._log.state.newest().step + 1, step + 1))

    async def write(self, step: int, states: Mapping[VNodeId, StoredState]) -> Base:
        """Store a manifest that describes the state after ``step`` as the successor of the newest commit."""
        previous = self._log.state.newest()
        steps = range(previous.step + 1, step + 1)
        manifest = CheckpointManifest(
            step=step,
            states=states,
            losses=tuple((t, self.losses[t]) for t in steps),
            previous=previous.manifest,
            scales=tuple((t, self.scales[t]) for t in steps if t in self.scales),
        )
        sha256 = manifest.sha256
        self.manifests[sha256] = manifest
        # The name is the hash, so an existing object has the same bytes.
        await self._effects.write(manifest_key(self._id, sha256), manifest.to_bytes())
        return Base(step=step, manifest=sha256)

    # --- damaged and wrong commits --------------------------------------------------------------------------

    async def check(self, base: Base) -> None:
        """Verifies the hashes of a checkpoint's objects in the store, and invalidates the checkpoint if one is damaged."""
        damage = await self._damage(base)
        if damage and self._active() and any(c.step == base.step for c in self._log.state.commits):
            await self._invalidate(base.step, damage)

    async def frozen_damage(self, vnode: VNodeId) -> str:
        """Verifies the release's object of a frozen VNode. Returns its key with the reason if it is damaged, otherwise ''."""
        damaged = await self._effects.damaged((object_key(self._id, self.frozen()[vnode].sha256),))
        return ": ".join(min(damaged.items())) if damaged else ""

    async def verify(self, base: Base) -> None:
        """Verifies a new checkpoint's objects. Invalidates it if one is damaged, and otherwise deletes the checkpoints that it supersedes."""
        if damage := await self._damage(base):
            await self._invalidate(base.step, damage)
        else:
            self._verified.add(base.step)
            await self.drop_old()

    async def _damage(self, base: Base) -> str:
        """Key of a checkpoint's first damaged object in the store, with the reason; '' = there is none. Frozen weights are not read."""
        assert base.manifest is not None
        states = (state for v, state in self.manifests[base.manifest].states.items() if v not in self._model.frozen)
        damaged = await self._effects.damaged(tuple(dict.fromkeys(object_key(self._id, s.sha256) for s in states)))
        return ": ".join(min(damaged.items())) if damaged else ""

    async def withdraw(self, after: int, reason: str) -> None:
        """Invalidates everything computed after step ``after``, in a single log entry, because this orchestrator may die midway."""
        wrong = [commit.step for commit in self._log.state.commits if commit.step > after]
        for step in wrong:
            self._emit(events.CheckpointDamaged(step=step, reason=reason))
            self._verified.discard(step)
        # Orchestrators of earlier releases only read ``step``.
        body = {"step": max(wrong, default=after + 1), "after": after, "reason": reason}
        await self._log.written(Kind.INVALIDATE, lambda index: body)

    async def _invalidate(self, step: int, reason: str) -> None:
        """Marks a checkpoint as damaged, so that no placement starts from it again."""
        if self._log.state.owner != self._effects.author:
            # Only the session's owner may log this; others just do not use the commit.
            self._log.state = replace(
                self._log.state, commits=tuple(c for c in self._log.state.commits if c.step != step)
            )
            return
        self._emit(events.CheckpointDamaged(step=step, reason=reason))
        self._verified.discard(step)
        await self._log.written(Kind.INVALIDATE, lambda index: {"step": step, "reason": reason})

    # --- deleting -------------------------------------------------------------------------------------------

    async def drop_old(self) -> None:
        """Deletes the checkpoints before the newest ``commits_kept`` verified ones, up to the first that audits or rollbacks need."""
        while (oldest := self._unneeded()) is not None:
            await self._drop(oldest)

    def _unneeded(self) -> Base | None:
        """The oldest checkpoint that is not being served or copied, if it may be deleted; else ``None``."""
        commits, kept = self._log.state.commits, self._effects.limits.commits_kept
        verified = [c.step for c in commits if c.step in self._verified]
        oldest = next((commit for commit in commits if commit.step not in (*self.held, *self.mirrored.values())), None)
        if oldest is None or len(verified) <= kept or oldest.step >= verified[-kept] or self.in_use(oldest.step):
            return None
        return oldest

    async def _drop(self, commit: Base) -> None:
        """Logs a commit as dropped, and deletes the objects that nothing else uses. Manifests stay, because they contain the losses."""
        await self._log.written(Kind.DROP, lambda index: {"step": commit.step})
        self._emit(events.CheckpointDropped(step=commit.step))
        self._verified.discard(commit.step)
        kept = self._named()
        assert commit.manifest is not None
        gone = self.manifests.get(commit.manifest)
        if gone is not None:
            self._garbage |= {object_key(self._id, s.sha256) for s in gone.states.values()}
            if commit != self._log.state.base:
                del self.manifests[commit.manifest]
        delete = tuple(sorted(self._garbage - kept))
        self._garbage &= kept
        if delete:
            self._effects.out.append(StoreDelete(keys=delete))

    def _named(self) -> set[str]:
        """Store keys of the states in use: by a valid checkpoint, as the placement's starting state, or as the initial weights."""
        state = self._log.state
        named = [self.manifests.get(c.manifest) for c in (*state.commits, state.base) if c.manifest is not None]
        return {object_key(self._id, s.sha256) for each in (*named, self.initial) if each for s in each.states.values()}

    async def collect(self, *, delete: bool) -> tuple[str, ...] | str:
        """Find, and with ``delete`` remove, objects that abandoned snapshots have left: their keys, or the reason of a refusal."""
        await self.load()
        base = self._log.state.base
        unknown = {c.manifest for c in (*self._log.state.commits, base) if c.manifest} - self.manifests.keys()
        if self._init is not None and self.initial is None:
            return "the manifest of the session's initial weights cannot be read"
        if unknown and (
            self._active() or unknown != {base.manifest}
        ):  # After the end of a session its base is not needed.
            return "a manifest cannot be read, so it is unknown which objects it uses"
        prefix = objects_prefix(self._id)
        event: StoreListed | StoreFailed = await self._effects.asked(lambda id: StoreList(id=id, prefix=prefix))
        if isinstance(event, StoreFailed):
            return event.reason
        keys = tuple(sorted(set(event.keys) - self._named()))
        if not delete:
            return keys
        # Write to the log once more, so that a replaced owner deletes nothing that its successor needs. For a running session this must
        # not be ``Acquire``, because hosts obey the epoch of their tickets.
        if self._active():
            await self._log.written(Kind.DROP, lambda index: {"step": 0})
        else:
            await self._log.acquire()
        if keys:
            self._effects.out.append(StoreDelete(keys=keys))
            while not (set(await self._effects.listed(prefix)) - self._named()).isdisjoint(keys):
                if self._log.closed:
                    break  # A successor may store the same bytes again.
                await self._effects.pause(self._effects.limits.store_retry_s)
        return keys
