"""Resolves the target of an inference request, which names a session, a release or a model, to the source of its weights."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from dcnr.errors import DCNRError, NotFound, NotInThisVersion, Unavailable, UnknownName
from dcnr.ids import NetworkId
from dcnr.model.kv_cache_support import why_no_kv_cache
from dcnr.model.model import Model
from dcnr.model.recipe.release_metadata import is_unmerged
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.inference.merging import must_merge
from dcnr.orchestrator.inference.model_version import ModelVersion
from dcnr.orchestrator.inference.source import ModelSource
from dcnr.orchestrator.ownership.sessions import Sessions
from dcnr.orchestrator.releases import StoredReleases
from dcnr.protocol.session.release import Release

_SUGGESTED_RELEASES = 3
"""Number of a model's newest releases that an error message suggests."""


class InferenceTargets:
    def __init__(self, effects: Effects, sessions: Sessions, releases: StoredReleases) -> None:
        self._effects, self._sessions, self._releases = effects, sessions, releases
        self._fixed: dict[tuple[NetworkId, str], ModelSource] = {}
        """The sources without a session that were used so far, by (model, release id); '' = the model's initial weights."""
        releases.on_deleted.append(self._forget_deleted)

    def _forget_deleted(self) -> None:
        self._fixed = {key: one for key, one in self._fixed.items() if key[1] not in self._releases.state.deleted}

    async def for_generation(self, target: str) -> ModelSource:
        return await self._resolve(target, self._trained)

    async def for_forward(self, target: str) -> ModelSource:
        return await self._resolve(target, self._trained_or_initial)

    async def for_replicas(self, target: str, precision: str) -> ModelVersion:
        """Resolves a release, session or model name to the newest weights that inference replicas can load; or ``SESSION@STEP``."""
        releases = self._releases
        await releases.fresh()
        release = releases.named(target)
        target, pinned, wanted = target.partition("@")
        if release is not None:
            source = self._fixed_source(await releases.network(release), release)
        else:
            await self._sessions.all_fresh()
            source = await self._sessions.find_new(target, partial(self._trained, missing=NotFound))
            if not source.checkpoints:  # Not `Unavailable`, on which clients would wait and retry.
                raise NotFound(f"session {source.id[:12]} has no checkpoint yet")
        if reason := why_no_kv_cache(source.served):
            raise NotInThisVersion(f"model {source.record.network_name!r} cannot serve inference requests: {reason}")
        await source.load_privacy()
        await source.load_manifests()
        manifests = ((base.step, source.manifest(base)) for base in source.checkpoints if base.manifest)
        readable = [(step, manifest) for step, manifest in manifests if manifest]
        if not readable:
            raise Unavailable(f"session {source.id} has no readable checkpoint")
        kept = {str(step): (step, manifest) for step, manifest in readable}
        if pinned and wanted not in kept:
            raise NotFound(f"session {source.id[:12]} has no checkpoint of step {wanted!r}, only of {', '.join(kept)}")
        step, manifest = kept[wanted] if pinned else readable[-1]
        tokenizer = await releases.tokenizer(source.record, source.written) if release is None else release.tokenizer
        from_dataset = release is None and tokenizer is not None
        if release is None:
            unmerged = source.record.recipe.int8_base and not must_merge(source.written, self._effects)
        else:
            unmerged = is_unmerged(release.origin)
        return ModelVersion(
            effects=self._effects,
            source=source,
            step=step,
            manifest=manifest,
            precision=precision,
            tokenizer=tokenizer,
            dataset_deleted=from_dataset and await self._effects.dataset(source.record.dataset) is None,
            release=release or releases.base(source.record),
            released=release is not None,
            unmerged=unmerged and not source.written.gguf,
        )

    async def _resolve(self, target: str, find: Callable[[str], ModelSource]) -> ModelSource:
        """The source that ``find`` returns for ``target``, or else the release of that name."""
        await self._sessions.all_fresh()
        try:
            source = await self._sessions.find_new(target, find)
        except UnknownName:
            await self._releases.fresh()
            if (release := self._releases.named(target)) is None:
                raise
            return self._fixed_source(await self._releases.network(release), release)
        await source.load_privacy()
        return source

    def _trained(self, target: str, missing: type[DCNRError] = Unavailable) -> ModelSource:
        """Finds a session by id or name, or a model's newest session with a checkpoint. Raises ``missing`` if the model has none."""
        try:
            return ModelSource.of_session(self._sessions.find(target))
        except UnknownName:
            model = self._sessions.find_model(target)
        source = self._newest(model)
        if source is None or not source.checkpoints:
            names = ", ".join(map(repr, self._releases.names_of(model.id)[-_SUGGESTED_RELEASES:]))
            instead = f", or name a release of it: {names}" if names else ""
            raise missing(f"model {target!r} has no session with a checkpoint: train it first{instead}")
        return source

    def _trained_or_initial(self, target: str) -> ModelSource:
        """Finds a source by id, a session by name, or a model's newest session, else its initial weights."""
        if fixed := [source for source in self._fixed.values() if source.id == target]:
            return fixed[0]
        try:
            return ModelSource.of_session(self._sessions.find(target))
        except UnknownName:
            model = self._sessions.find_model(target)
        return self._newest(model) or self._fixed_source(model)

    def _newest(self, model: Model) -> ModelSource | None:
        """A model's newest session with a checkpoint, or else its newest one."""
        owners = [owner for owner in self._sessions.owners.values() if owner.model.id == model.id]
        newest = max(owners, key=lambda o: (bool(o.state.commits), o.record.created_unix_s, o.id), default=None)
        return None if newest is None else ModelSource.of_session(newest)

    def _fixed_source(self, model: Model, release: Release | None = None) -> ModelSource:
        key = (model.id, "" if release is None else release.id)
        if key not in self._fixed:
            self._fixed[key] = ModelSource.fixed(model, release, partial(self._releases.privacy, key[1]))
        return self._fixed[key]
