"""The client's methods for releases, and for downloading the weights of a release or a session."""

from __future__ import annotations

import asyncio
import hashlib
import logging
from collections.abc import Callable, Mapping
from contextlib import aclosing, suppress
from dataclasses import replace
from functools import partial
from typing import Any

from dcnr.base.platform.durable import Content
from dcnr.client.ports import LazyWeights, Pretrained, PretrainedAdapter, Progress
from dcnr.client.requests import Requests, info_of, unknown_weights
from dcnr.client.run import AsyncRun
from dcnr.client.weights import AsyncWeights
from dcnr.community.people.provenance import describe_unchecked
from dcnr.errors import NotFound, ProtocolError, Refused, UnknownName, UsageError
from dcnr.ids import Sha256, VNodeId, sha256_of
from dcnr.model.analysis import analyse
from dcnr.model.graph import canonical_json
from dcnr.model.model import Model
from dcnr.model.recipe.dataset import Manifest, TokenizerRef, tokenizer_key
from dcnr.model.recipe.release_metadata import BASE_ID, TOKENIZER_CONFIG
from dcnr.model.rewrite import TRAINING, rewritten
from dcnr.protocol import messages as m
from dcnr.protocol.session.checkpoint import checkpoint_named
from dcnr.protocol.session.log import definition_key
from dcnr.protocol.session.record import Record
from dcnr.protocol.session.release import (
    CURRENT,
    Release,
    ReleaseInfo,
    WeightsObject,
    check_release_name,
    trained_origin,
    weights_key,
)


def _sha256(data: Content, chunk_bytes: int) -> Sha256:
    digest = hashlib.sha256()
    for start in range(0, len(data), chunk_bytes):
        digest.update(data[start : start + chunk_bytes])
    return Sha256(digest.hexdigest())


class ReleaseRequests(Requests):
    """The client's methods that add, promote, roll back and delete releases, and download weights."""

    async def check_release(self, name: str) -> None:
        """Ask whether a new release can have this name, before anything is downloaded or read. Raises :class:`UsageError` if not."""
        check_release_name(name)
        await self.expect(m.PrepareRelease(name=name, network=""), m.ReleasePrepared)

    async def add_release(
        self,
        pretrained: Pretrained | PretrainedAdapter,
        name: str = "",
        on_progress: Progress | None = None,
        *,
        base: str = "",
    ) -> ReleaseInfo:
        """Upload a model or an adapter. Objects that the network already has are not sent again, so a retry resumes the upload.

        ``name``: by default, that of its GGUF file, that which the model has in the hub, or that of its definition. ``on_progress`` is called with what is being
        done, the bytes that are done, and all bytes. ``base``: the release to which an adapter applies; by default the one that it names.
        Raises :class:`UsageError` if the name is taken, and :class:`UnknownName` if an adapter's base is no release.
        """
        if isinstance(pretrained, PretrainedAdapter):
            return await self._add_adapter(pretrained, name, on_progress, base)
        if base:
            raise UsageError("base: found a complete model, but only an adapter has a base", argument="base")
        definition = pretrained.definition
        name = name or str(pretrained.origin.get("gguf") or pretrained.origin.get("hub") or definition.name)
        if definition.name == name:  # A name must not mean both a release and a model.
            definition = replace(definition, name=f"{name}-model")
        model = analyse(definition)
        return await self._upload(pretrained, name, model, rewritten(model, TRAINING).rewrites, {}, on_progress)

    async def _add_adapter(
        self, adapter: PretrainedAdapter, name: str, on_progress: Progress | None, base: str
    ) -> ReleaseInfo:
        if base:
            release = (await self.release(base)).release
        else:
            release = adapter.base_among([info.release for info in await self.releases()])
        if release.base_id:
            raise UsageError(
                f"base: found the adapter {release.name!r}, expected a complete model, such as its base {release.origin.get('base_name')!r}",
                argument="base",
            )
        definition, tokenizer = (await self.network(release.network))[1], await self._tokenizer_file(release.reads)
        lora, fitted = await asyncio.to_thread(adapter.fitted, release, definition, tokenizer)
        name = name or str(fitted.origin.get("hub") or fitted.origin["folder"])
        model = analyse(definition)
        run = rewritten(model, (*release.rewrites, lora))
        return await self._upload(fitted, name, model, run.rewrites, release.weights, on_progress)

    async def _upload(
        self,
        pretrained: Pretrained,
        name: str,
        model: Model,
        rewrites: tuple[str, ...],
        stored: Mapping[VNodeId, WeightsObject],
        on_progress: Progress | None,
    ) -> ReleaseInfo:
        """Creates a release from the weights of ``pretrained`` and those that are ``stored`` already."""
        check_release_name(name)
        await self.expect(m.CreateNetwork(definition=canonical_json(model.definition)), m.NetworkCreated)
        prepare = m.PrepareRelease(name=name, network=model.id)
        await self.expect(prepare, m.ReleasePrepared)  # Before anything is read.
        known = await self.named_release(name)
        there = known.release if known is not None and known.release.name == name else None
        tokenizer = None
        if pretrained.tokenizer:
            tokenizer = TokenizerRef(
                kind="file",
                sha256=sha256_of(pretrained.tokenizer),
                # A model may have more tokens than its tokenizer, which must not be drawn.
                vocab=(await asyncio.to_thread(self._toolkit.load_tokenizer, pretrained.tokenizer)).vocab,
            )
            await self.data.put_dataset_object(tokenizer_key(tokenizer.sha256), pretrained.tokenizer)
        weights = dict(stored)
        objects = iter(pretrained.lazy_weights() if isinstance(pretrained, LazyWeights) else pretrained.weights())
        done = 0
        if on_progress is not None:
            on_progress("uploading", 0, pretrained.size_bytes)
        while (item := await asyncio.to_thread(next, objects, None)) is not None:
            vnode, data = item
            sha256 = await asyncio.to_thread(_sha256, data, self.limits.object_chunk_bytes)
            weights[vnode] = WeightsObject(sha256=sha256, size_bytes=len(data))
            if there is not None and there.weights.get(vnode) != weights[vnode]:
                raise UsageError(
                    f"name: {name!r} is the name of a release, choose another one",
                    argument="name",
                    reason_code="name_refused",
                )
            # A new token for each, because one is only valid for some minutes, and only at one orchestrator.
            token = (await self.expect(prepare, m.ReleasePrepared)).token
            await self.data.put_dataset_object(weights_key(sha256), data, token)
            done += len(data)
            del item, data  # The experts of a block can take gigabytes, which the next object needs.
            if on_progress is not None:
                on_progress("uploading", done, max(done, pretrained.size_bytes))
        if known is not None and there is not None and TOKENIZER_CONFIG in pretrained.generation:
            defaults = {key: value for key, value in pretrained.generation.items() if key != TOKENIZER_CONFIG}
            if (there.chat_template, there.generation) == (pretrained.chat_template, defaults):
                return known  # The same model, stored without the named tokens.
        release = Release(
            name=name,
            network=model.id,
            network_name=model.definition.name,
            weights=weights,
            rewrites=rewrites,
            tokenizer=tokenizer,
            chat_template=pretrained.chat_template,
            generation=pretrained.generation,
            licence=pretrained.licence,
            origin=pretrained.origin,
        )
        return await self._await_release(m.CreateRelease(description=release.to_bytes()), "checking", on_progress)

    async def upload_release_files(self, release: Release, read: Callable[[str], bytes]) -> None:
        """Uploads the model, tokenizer and weights of a release of a replaced store, without those of its base. ``read`` returns an
        object of that store by its key."""
        await self.expect(m.CreateNetwork(definition=read(definition_key(release.network))), m.NetworkCreated)
        if release.tokenizer is not None:
            key = tokenizer_key(release.tokenizer.sha256)
            await self.data.put_dataset_object(key, read(key))
        for vnode in release.adapters if release.base_id else release.weights:
            key = weights_key(release.weights[vnode].sha256)
            prepared = await self.expect(
                m.PrepareRelease(name=release.name, network=release.network), m.ReleasePrepared
            )
            await self.data.put_dataset_object(key, await asyncio.to_thread(read, key), prepared.token)

    async def promote(self, source: str, name: str = "", on_progress: Progress | None = None) -> ReleaseInfo:
        """Make a release of a session's checkpoint, and the current one of its model.

        ``source``: ``SESSION[@STEP]``, also of a session that runs; its weights are copied, so the session may be deleted. Without a
        ``name``, it is a release, to which the model changes. Raises :class:`UsageError` if the name is taken. Logs a warning if
        the release has ``unchecked`` steps.
        """
        if name:
            check_release_name(name)
            session, step = await self._checkpoint(source)
            request = m.PromoteSession(session=session, step=step, release=name)
        else:
            request = m.PromoteSession(session="", step=0, release=await self._promotable(source))
        promoted = await self._await_release(request, "copying" if name else "promoting", on_progress)
        self._warn_if_unchecked(promoted)
        return promoted

    @staticmethod
    def _warn_if_unchecked(info: ReleaseInfo) -> None:
        if info.unchecked:
            logging.getLogger(__name__).warning(
                "warning: in %r, %s", info.release.name, describe_unchecked(info.unchecked)
            )

    async def _promotable(self, source: str) -> str:
        """Resolves ``source`` to the name of an existing release. Raises :class:`UsageError` for a session, whose release needs a new name."""
        try:
            return (await self.release(source)).release.name
        except UnknownName as error:
            try:
                await self._find_session(checkpoint_named(source)[0])
            except UnknownName:
                raise unknown_weights(source) from error
        raise UsageError(f"name is missing: {source!r} is a session, so choose a name for its release", argument="name")

    async def _find_session(self, name: str) -> m.SessionInfo:
        """Finds a session by name, or else the newest session with a checkpoint of the model of that name."""
        try:
            return await self.find(name)
        except UnknownName:
            return await self.newest_commit(name)

    async def _checkpoint(self, source: str) -> tuple[str, int]:
        """Resolves ``SESSION[@STEP]`` to a session id and a step, by default that of the newest checkpoint."""
        session, step = checkpoint_named(source)
        info = await self._find_session(session)
        if step is None and info.committed_step == 0:
            raise NotFound(f"session {info.session} has no checkpoint yet")
        return info.session, info.committed_step if step is None else step

    async def _await_release(self, request: m.Message, what: str, on_progress: Progress | None) -> ReleaseInfo:
        async with aclosing(self.stream(request)) as replies:
            async for reply in replies:
                assert isinstance(reply, m.ReleaseProgress)
                if on_progress is not None:
                    on_progress(what, reply.done_bytes, reply.size_bytes)
                if reply.releases:
                    return info_of(reply.releases[0])
        raise ProtocolError(f"{type(request).__name__} ended without a release")

    async def roll_back(self, model: str, *, force: bool = False) -> ReleaseInfo | None:
        """Make the previous release of ``model``, or else the one from which the current one was trained, the current one, and return it.
        A release that has had a vote returns to its opponent, and ``current`` from a new base to the old one.

        Raises :class:`Refused` if there is none; with ``force``, the model is left without a current release instead, and the result is
        ``None``. Raises :class:`UnknownName` if no release of the model is promoted.
        """
        for info in await self.releases():
            names = (info.release.network_name, info.shown_model, info.release.network, info.release.name)
            if (info.promoted and model in names) or (info.current and model == CURRENT):
                request = m.RollBackModel(model=names[0], release=info.id, force=force, across_models=model == CURRENT)
                infos = (await self.expect(request, m.ReleaseList)).releases
                if not infos:
                    return None
                returned_to = info_of(infos[0])
                self._warn_if_unchecked(returned_to)
                return returned_to
        raise UnknownName(f"no release of a model {model!r} is promoted: `dcnr model list` shows the current ones")

    async def delete_release(self, name: str) -> str:
        """Delete a release, with the weights that no other one has. Returns its id.

        Raises :class:`Refused` if it is the current one of its model, is being served, is the base of an adapter, or a session that exists
        began with it.
        """
        id = (await self.release(name)).id
        return (await self.expect(m.DeleteRelease(release=id), m.ReleaseDeleted)).release

    async def weights(self, name: str) -> AsyncWeights:
        """The weights of a release, a session (``SESSION[@STEP]``, even while it runs), or a model's newest session with a checkpoint."""
        session, step = checkpoint_named(name)
        source = await (self.trained(session) if step is None else self.find(session))
        if isinstance(source, ReleaseInfo):
            return await self._release_weights(source)
        return await self._session_weights(source, source.committed_step if step is None else step)

    async def _release_weights(self, info: ReleaseInfo) -> AsyncWeights:
        release = info.release

        async def load(vnode: VNodeId) -> bytes:
            return await self.data.get_dataset_object(weights_key(release.weights[vnode].sha256))

        return AsyncWeights(
            load_provenance=partial(self._provenance, info.id),
            name=release.name,
            step=0,
            definition=(await self.network(release.network))[1],
            load=load,
            rewrites=release.rewrites,
            tokenizer=await self._tokenizer_file(release.reads),
            chat_template=release.chat_template,
            generation=release.generation,
            licence=release.licence,
            origin=release.origin,
            base=await self._base(release.origin),
        )

    async def _provenance(self, release: str) -> dict[str, Any]:
        try:
            return await self.document(m.GetProvenance(release=release))
        except Refused:  # A guest's machine may read a public release, but not who has made it.
            return {}

    async def _session_weights(self, info: m.SessionInfo, step: int) -> AsyncWeights:
        run = AsyncRun(self, info.session)
        record = Record.from_bytes(info.record)
        weights = await run.weights(step)
        base = await self.base_release(info)
        weights.tokenizer = await self._tokenizer_file(record.tokenizer)
        if base is not None:
            weights.chat_template = base.chat_template
            weights.generation, weights.licence = base.generation, base.licence
        data = ""
        with suppress(UnknownName):  # The dataset was deleted.
            data = Manifest.from_bytes((await self.dataset(record.dataset))[1]).name
        weights.origin = trained_origin(info.session, record, weights.step, base, data)
        weights.base = await self._base(weights.origin)
        return weights

    async def _base(self, origin: Mapping[str, str | int]) -> Release | None:
        """The base of the adapter with this origin; ``None`` = it is no adapter, or its base is lost."""
        info = await self.named_release(str(origin[BASE_ID])) if BASE_ID in origin else None
        return None if info is None else info.release

    async def _tokenizer_file(self, sha256: str) -> bytes:
        return await self.data.get_dataset_object(tokenizer_key(sha256)) if sha256 else b""
