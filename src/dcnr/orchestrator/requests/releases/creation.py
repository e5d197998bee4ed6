"""Creates releases: checks their names and uploaded weights, and adds them to the log."""

from __future__ import annotations

from dataclasses import replace

from dcnr.errors import CorruptObject, InvalidData, Unavailable, UsageError
from dcnr.model.int8_base import why_no_int8_base
from dcnr.model.model import Model
from dcnr.model.recipe.dataset import tokenizer_key
from dcnr.model.recipe.release_metadata import ADAPTER, MERGED, TEMPLATE_CHARACTERS, is_unmerged
from dcnr.model.rewrite import of_weights, rewritten
from dcnr.orchestrator.community.rules import check_charter, check_limit
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.inference.merging import must_merge
from dcnr.orchestrator.naming import PREFIX_LEAST
from dcnr.orchestrator.ownership.sessions import Sessions
from dcnr.orchestrator.releases import StoredReleases
from dcnr.orchestrator.requests.releases.deletion import ReleaseDeletion
from dcnr.protocol import messages as m
from dcnr.protocol.session.release import VALIDATION, Release, check_release_name, description_key, weights_key


class ReleaseCreation:
    def __init__(
        self, effects: Effects, sessions: Sessions, releases: StoredReleases, deletion: ReleaseDeletion
    ) -> None:
        self._effects, self._sessions, self._releases = effects, sessions, releases
        self._state = releases.state
        self._deletion = deletion

    async def check_new(self, name: str, network: str, data: str = "") -> Model:
        """Checks that a release with this name may be created, and returns its model. Raises :class:`DCNRError`. The same release may exist
        already, because clients retry."""
        model = await self._sessions.find_new(network, self._sessions.find_model)
        self.check_free(name, model.id)
        check_charter(self._effects, model.id, data)
        check_limit(self._effects, "parameters", model.parameter_count)
        return model

    def check_free(self, name: str, network: str = "") -> None:
        """Raises :class:`DCNRError` if there cannot be one more release, or none with this name. A release of ``network`` may have it."""
        check_release_name(name)
        sessions = self._sessions
        existing = self._releases.with_name(name)
        taken = ""
        if existing is not None and existing.network != network:
            taken = "the name of another release"
        elif any(name == one.definition.name for one in sessions.models.values()):
            taken = "the name of a model"
        elif any(name == owner.record.name for owner in sessions.owners.values()):
            taken = "the name of a session"
        elif len(name) >= PREFIX_LEAST and any(id.startswith(name) for id in (*sessions.owners, *sessions.models)):
            taken = "the beginning of an id"
        if taken:
            raise UsageError(
                f"name: {name!r} is {taken}, choose another one", argument="name", reason_code="name_refused"
            )
        if existing is None:
            check_limit(self._effects, "releases", 1 + len(self._state.known))

    async def create(self, request: int, description: bytes) -> m.ReleaseProgress:
        if len(description) > self._effects.limits.control_bytes:
            raise InvalidData(f"a release may be described by at most {self._effects.limits.control_bytes:,} bytes")
        release = Release.from_bytes(description)
        if len(release.chat_template) > TEMPLATE_CHARACTERS:
            raise InvalidData(f"a chat template may have at most {TEMPLATE_CHARACTERS:,} characters")
        if release.origin.keys() & {"session", VALIDATION}:
            raise InvalidData("origin: releases of sessions are made by promoting them")
        model = await self.check_new(release.name, release.network, release.dataset)
        self._check_adapter(release)
        release = self.servable(release, model)
        stateful = {v for v, info in rewritten(model, release.rewrites).vnodes.items() if info.parameters}
        if mismatched := sorted(stateful ^ release.weights.keys()):
            what = "has no weights" if mismatched[0] in stateful else "is not a VNode with weights"
            raise InvalidData(f"release {release.name!r}: {mismatched[0]!r} {what}")
        await self._check_objects(request, release)
        if await self.add(release):
            await self._check_objects(request, release)
        return self._releases.final_progress(release)

    def servable(self, release: Release, written: Model) -> Release:
        """Returns a new release as it is, or as a merged one if it could not be served unmerged. A retry gets the same result."""
        if not is_unmerged(release.origin) or release.id in self._state.known:
            return release
        merged = replace(release, origin={**release.origin, ADAPTER: MERGED})
        if merged.id in self._state.known or why_no_int8_base(written) or must_merge(written, self._effects):
            return merged
        return release

    def _check_adapter(self, release: Release) -> None:
        """Raises :class:`InvalidData` unless an uploaded release is a complete model, or an adapter with exactly the weights of its base."""
        if release.rewrites != of_weights(release.rewrites):
            raise InvalidData(
                f"release {release.name!r}: found the rewrites {release.rewrites}, of which some are unknown or only for sessions"
            )
        if release.lora is None and not release.base_id:
            return
        base = self._releases.readable.get(release.base_id)
        if base is None or base.base_id or release.lora is None:
            raise InvalidData(
                f"release {release.name!r}: an adapter needs LoRA settings, and a complete release as its base"
            )
        if base.network != release.network or any(release.weights.get(v) != one for v, one in base.weights.items()):
            raise InvalidData(
                f"release {release.name!r}: found another model or other weights than those of its base {base.name!r}"
            )

    async def _check_objects(self, request: int, release: Release) -> None:
        """Verifies the hashes of a release's uploaded objects. Raises :class:`CorruptObject`."""
        base = self._releases.readable.get(release.base_id)
        own = (one for vnode, one in release.weights.items() if base is None or vnode not in base.weights)
        sizes = {weights_key(one.sha256): one.size_bytes for one in own}
        if release.tokenizer is not None:
            sizes[tokenizer_key(release.tokenizer.sha256)] = 0
        done = 0
        for key, size_bytes in sizes.items():
            if damaged := await self._effects.damaged((key,)):
                raise CorruptObject(f"{key} is not as it was sent ({damaged[key]}): add the release again")
            done += size_bytes
            self.report_progress(request, done, release.own_bytes)

    def report_progress(self, request: int, done: int, size: int) -> None:
        self._deletion.postpone()
        self._effects.respond(request, m.ReleaseProgress(done_bytes=done, size_bytes=size), last=False)

    async def add(self, release: Release) -> bool:
        """Stores a release and logs it. Raises :class:`UsageError` if its name was taken meanwhile. Returns whether it shares weights with
        a deleted release, which another orchestrator may have deleted without knowing of this one."""
        data, key = release.to_bytes(), description_key(release.id)
        if await self._effects.write(key, data) not in (None, data):
            raise CorruptObject(f"{key} is damaged in the store: delete it there, then create the release again")
        self._releases.described[release.id] = release
        while release.id not in self._state.known:
            self._releases.check_name(release.name)
            if release.base_id and release.base_id not in self._state.known:
                raise Unavailable(f"the base of release {release.name!r} was deleted at the same time")
            base = {"base": release.base_id} if release.base_id else {}
            await self._releases.append("add", release=release.id, unix_s=self._effects.unix_s(), **base)
            await self._releases.fresh()
        return await self._deletion.shares_weights(release)
