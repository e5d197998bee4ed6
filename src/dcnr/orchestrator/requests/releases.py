"""The model registry: creates releases from uploaded weights or checkpoints, and promotes, rolls back and deletes them.

Every request is idempotent, because a client retries when the response was lost. All orchestrators of a store append to one log, so a
decision is made again after a lost race.
"""

from __future__ import annotations

import hashlib
import math
from collections.abc import Callable, Iterable, Mapping
from itertools import takewhile
from typing import Any, Protocol

from dcnr.errors import CorruptObject, InvalidData, ProtocolError, Refused, Unavailable, UnknownName, UsageError
from dcnr.flow import Asked
from dcnr.ids import Sha256, VNodeId
from dcnr.machine import Instant, StoreDelete
from dcnr.model.graph import json_bytes
from dcnr.model.network import Network
from dcnr.model.rewrite import of_weights, rewritten
from dcnr.orchestrator.community.ledger import StoredLedger
from dcnr.orchestrator.community.rules import check_charter, check_limit
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.naming import PREFIX_LEAST, find_id, imported_model_names
from dcnr.orchestrator.owner import Owner
from dcnr.orchestrator.ownership.sessions import Sessions
from dcnr.orchestrator.people.promotion import PromotionRule
from dcnr.orchestrator.people.training_record import training_record
from dcnr.orchestrator.shared_log import SharedLog
from dcnr.orchestrator.steps.evaluation_schedule import OnEvaluated
from dcnr.protocol import messages as m
from dcnr.session.dataset import TokenizerRef, tokenizer_key
from dcnr.session.events import Evaluated
from dcnr.session.log import Base, object_key
from dcnr.session.notices import with_model_name
from dcnr.session.record import Record
from dcnr.session.release import (
    CURRENT,
    TEMPLATE_CHARACTERS,
    UPLOAD,
    VALIDATION,
    WEIGHTS,
    Release,
    Releases,
    WeightsObject,
    check_release_name,
    description_key,
    entry_key,
    release_in,
    tokenizer_of,
    trained_origin,
    training_key,
    weights_key,
)

LOSS_UNIT = 0.001
"""Unit of the charter's limit on the validation loss. PNodes of different numeric classes differ by less."""


class EvaluateByOperator(Protocol):
    """Callback that evaluates a checkpoint on the PNodes of one operator."""

    def __call__(self, owner: Owner, base: Base, most_rows: int, then: OnEvaluated, *, operator: str) -> None: ...


class StoredReleases:
    """The releases of the store, as read from their shared log, and the handlers of requests about them."""

    def __init__(
        self,
        effects: Effects,
        sessions: Sessions,
        evaluate: EvaluateByOperator,
        is_served: Callable[[str], bool],
        rule: PromotionRule,
        ledger: StoredLedger | None,
    ) -> None:
        """``is_served`` tells whether the release with an id is being served for inference."""
        self._evaluate = evaluate
        self._is_served = is_served
        self._rule = rule
        self._ledger = ledger
        self._effects = effects
        self._sessions = sessions
        self._state = Releases()
        self._shared_log = SharedLog(effects, entry_key, self._state.take)
        self._described: dict[str, Release] = {}
        self._unreadable: set[str] = set()
        """Ids of the releases that were already reported as unreadable."""
        self._busy_until = effects.awake
        """Time until which no weights are deleted, because a release that is being created may share some that are already stored."""

    # --- lookup ---------------------------------------------------------------------------------------------

    async def fresh(self) -> None:
        """Catches up with the release log, to which other orchestrators write too."""
        await self._shared_log.read()
        await self._describe(self._state.known)

    async def _describe(self, ids: Iterable[str]) -> None:
        """Reads and caches the descriptions of these releases from the store. An unreadable one is reported once."""
        for id in [id for id in ids if id not in self._described]:
            data = await self._effects.read(description_key(id))
            try:
                if data is None or hashlib.sha256(data).hexdigest() != id:
                    raise ProtocolError("it is missing" if data is None else "its hash is wrong")
                self._described[id] = Release.from_bytes(data)
            except ProtocolError as error:
                if id not in self._unreadable:
                    self._unreadable.add(id)
                    self._effects.emit("release_unreadable", None, {"release": id, "reason": str(error)})

    @property
    def _all(self) -> dict[str, Release]:
        """The readable releases by id, oldest first."""
        return {id: self._described[id] for id in self._state.known if id in self._described}

    def find(self, name: str) -> Release:
        """Finds a release by name, id or unique id prefix; ``current`` is the one promoted last. Raises :class:`UnknownName`."""
        known = self._all
        if name == CURRENT:
            if self._state.current not in known:
                raise UnknownName("no release is promoted: `dcnr model promote` does that")
            return known[self._state.current]
        named = [release for release in known.values() if release.name == name]
        return named[0] if named else known[find_id(name, known, "release", "dcnr model list")]

    def named(self, name: str) -> Release | None:
        """Finds a release like :meth:`find`, but returns ``None`` if there is none."""
        try:
            return self.find(name)
        except UnknownName:
            return None

    def was_current(self, id: str) -> bool:
        return id in self._state.once_current

    def entries(self) -> list[dict[str, Any]]:
        """The releases for the pages of their provenance, oldest first. ``promoted``: it is or was the current one."""
        return [
            {"id": id, "name": release.name, "added_unix_s": self._state.known[id]}
            | {"promoted": self.was_current(id), "current": id == self._state.current}
            for id, release in self._all.items()
        ]

    def weights(self) -> dict[Sha256, int]:
        """Sizes of the weight objects of all releases, by hash."""
        return {one.sha256: one.size_bytes for release in self._all.values() for one in release.weights.values()}

    def names_of(self, network: str) -> list[str]:
        """Names of a model's releases, oldest first."""
        return [release.name for release in self._all.values() if release.network == network]

    async def network(self, release: Release) -> Network:
        """Loads a release's model as written, before rewrites. Raises :class:`Unavailable` if it cannot be read."""
        network = await self._sessions.load_network(release.network)
        if network is None:
            raise Unavailable(f"the model of release {release.name!r}, {release.network[:12]}, cannot be read")
        return network

    def check_name(self, name: str) -> None:
        """Raises :class:`UsageError` if a release has the name, so that a model or a session cannot have it."""
        if any(release.name == name for release in self._all.values()):
            raise UsageError(f"name: {name!r} is the name of a release, choose another one", argument="name")

    def _users(self, id: str) -> tuple[str, ...]:
        """Ids of the sessions that were initialized from the release."""
        return tuple(owner.id for owner in self._sessions.oldest_first() if release_in(owner.record.init) == id)

    def _entry(self, id: str) -> m.ReleaseEntry:
        return m.ReleaseEntry(
            description=self._described[id].to_bytes(),
            added_unix_s=self._state.known[id],
            promoted=any(releases[-1] == id for releases in self._state.promoted.values()),
            current=self._state.current == id,
            used_by=self._users(id),
            model_name=self._model_of(id),
        )

    # --- names for people -----------------------------------------------------------------------------------

    def _model_of(self, id: str) -> str:
        """The name under which the model of a release was imported; '' = it was not imported."""
        release = self._described.get(id)
        return "" if release is None else imported_model_names(self._all).get(release.name, "")

    def model_of_session(self, record: Record) -> str:
        """The name under which the model of a session was imported; '' = it was not imported."""
        base = self.base(record)
        if base is None or base.network_name != record.network_name:
            return ""
        return imported_model_names(self._all).get(base.name, "")

    def init_name(self, record: Record) -> str:
        """The name of the release with which a session began; '' = none."""
        release = self._described.get(release_in(record.init))
        return "" if release is None else release.name

    def lacks_bases(self) -> bool:
        """Whether a session began with a release that has not been read yet."""
        ids = {release_in(owner.record.init) for owner in self._sessions.owners.values()}
        return bool(ids - {"", *self._described, *self._unreadable, *self._state.deleted})

    # --- requests -------------------------------------------------------------------------------------------

    async def answer(self, request: int, message: m.Message) -> m.Message:
        """Answers a client request about releases. Raises :class:`DCNRError` to refuse it."""
        await self.fresh()
        match message:
            case m.ListReleases(name="", newest_format=newest):
                readable = (id for id, release in self._all.items() if release.format <= max(newest, 1))
                return m.ReleaseList(releases=tuple(map(self._entry, readable)))
            case m.ListReleases(name=name):
                return m.ReleaseList(releases=(self._entry(self.find(name).id),))
            case m.PrepareRelease(name=name, network=""):
                self._check_free(name)
                return m.ReleasePrepared(token="")
            case m.PrepareRelease(name=name, network=network):
                await self._check_new(name, network)
                self._postpone_deletion()
                return m.ReleasePrepared(token=self._effects.token(UPLOAD))
            case m.CreateRelease(description=description):
                return await self._create(request, description)
            case m.PromoteSession(release=name):
                return await self._promote(self.find(name))
            case m.RollBackModel(model=model, release=id, force=force):
                return await self._roll_back(model, id, force=force)
            case m.DeleteRelease(release=id):
                return await self._delete(id)
            case _:
                raise AssertionError(f"not a request about releases: {type(message).__name__}")

    async def _check_new(self, name: str, network: str, data: str = "") -> Network:
        """Checks that a release with this name may be created, and returns its model. Raises :class:`DCNRError`. The same release may exist
        already, because clients retry."""
        model = await self._sessions.find_new(network, self._sessions.find_network)
        self._check_free(name, model.id)
        check_charter(self._effects, model.id, data)
        check_limit(self._effects, "parameters", model.parameter_count)
        return model

    def _check_free(self, name: str, network: str = "") -> None:
        """Raises :class:`DCNRError` if there cannot be one more release, or none with this name. A release of ``network`` may have it."""
        check_release_name(name)
        sessions = self._sessions
        existing = next((release for release in self._all.values() if release.name == name), None)
        taken = ""
        if existing is not None and existing.network != network:
            taken = "the name of another release"
        elif any(name == one.definition.name for one in sessions.networks.values()):
            taken = "the name of a model"
        elif any(name == owner.record.name for owner in sessions.owners.values()):
            taken = "the name of a session"
        elif len(name) >= PREFIX_LEAST and any(id.startswith(name) for id in (*sessions.owners, *sessions.networks)):
            taken = "the beginning of an id"
        if taken:
            raise UsageError(f"name: {name!r} is {taken}, choose another one", argument="name")
        if existing is None:
            check_limit(self._effects, "releases", 1 + len(self._state.known))

    async def _create(self, request: int, description: bytes) -> m.ReleaseProgress:
        if len(description) > self._effects.limits.control_bytes:
            raise InvalidData(f"a release may be described by at most {self._effects.limits.control_bytes:,} bytes")
        release = Release.from_bytes(description)
        if len(release.chat_template) > TEMPLATE_CHARACTERS:
            raise InvalidData(f"a chat template may have at most {TEMPLATE_CHARACTERS:,} characters")
        if release.origin.keys() & {"session", VALIDATION}:
            raise InvalidData("origin: releases of sessions are made by promoting them")
        network = await self._check_new(release.name, release.network, release.dataset)
        self._check_adapter(release)
        stateful = {v for v, info in rewritten(network, release.rewrites).vnodes.items() if info.parameters}
        if mismatched := sorted(stateful ^ release.weights.keys()):
            what = "has no weights" if mismatched[0] in stateful else "is not a VNode with weights"
            raise InvalidData(f"release {release.name!r}: {mismatched[0]!r} {what}")
        await self._check_objects(request, release)
        if await self._add(release):
            await self._check_objects(request, release)
        return self._final_progress(release)

    def _check_adapter(self, release: Release) -> None:
        """Raises :class:`InvalidData` unless an uploaded release is a complete model, or an adapter with exactly the weights of its base."""
        if release.rewrites != of_weights(release.rewrites):
            raise InvalidData(
                f"release {release.name!r}: found the rewrites {release.rewrites}, of which some are unknown or only for sessions"
            )
        if release.lora is None and not release.base_id:
            return
        base = self._all.get(release.base_id)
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
        base = self._all.get(release.base_id)
        own = (one for vnode, one in release.weights.items() if base is None or vnode not in base.weights)
        sizes = {weights_key(one.sha256): one.size_bytes for one in own}
        if release.tokenizer is not None:
            sizes[tokenizer_key(release.tokenizer.sha256)] = 0
        done = 0
        for key, size_bytes in sizes.items():
            if damaged := await self._effects.damaged((key,)):
                raise CorruptObject(f"{key} is not as it was sent ({damaged[key]}): add the release again")
            done += size_bytes
            self._report_progress(request, done, release.own_bytes)

    def _postpone_deletion(self) -> None:
        """Postpones the deletion of weights until the next object of a release can have arrived: each is uploaded with its own token."""
        self._busy_until = Instant(self._effects.awake + self._effects.limits.token_ttl_s)

    def _report_progress(self, request: int, done: int, size: int) -> None:
        self._postpone_deletion()
        self._effects.respond(request, m.ReleaseProgress(done_bytes=done, size_bytes=size), last=False)

    def _final_progress(self, release: Release) -> m.ReleaseProgress:
        size = release.own_bytes
        return m.ReleaseProgress(done_bytes=size, size_bytes=size, releases=(self._entry(release.id),))

    async def _add(self, release: Release) -> bool:
        """Stores a release and logs it. Raises :class:`UsageError` if its name was taken meanwhile. Returns whether it shares weights with
        a deleted release, which another orchestrator may have deleted without knowing of this one."""
        data, key = release.to_bytes(), description_key(release.id)
        if await self._effects.write(key, data) not in (None, data):
            raise CorruptObject(f"{key} is damaged in the store: delete it there, then create the release again")
        self._described[release.id] = release
        while release.id not in self._state.known:
            self.check_name(release.name)
            if release.base_id and release.base_id not in self._state.known:
                raise Unavailable(f"the base of release {release.name!r} was deleted at the same time")
            base = {"base": release.base_id} if release.base_id else {}
            await self._append("add", release=release.id, unix_s=self._effects.unix_s(), **base)
            await self.fresh()
        await self._describe(sorted(self._state.deleted))
        return not _keys(self._deleted).isdisjoint(_keys([release]))

    async def _append(self, do: str, **values: Any) -> bool:
        """Appends an entry to the release log; ``False`` = another orchestrator won the race, and its entry was applied instead."""
        return await self._shared_log.append(json_bytes({"do": do, **values}))

    # --- promoting ------------------------------------------------------------------------------------------

    async def release(self, request: int, step: int, name: str, owner: Owner, *, promote: bool) -> m.ReleaseProgress:
        """Make a release of a session's checkpoint and, with ``promote``, the current one of its model."""
        await self.fresh()
        existing = next((release for release in self._all.values() if release.name == name), None)
        if existing is None or (existing.origin.get("session"), existing.origin.get("step")) != (owner.id, step):
            if promote:  # Before the weights are copied.
                await self._rule.fresh()
                self._rule.check("", name, self._state)
            self.check_name(name)
            await self._check_new(name, owner.written.id, owner.record.dataset)
            existing = await self._copy_checkpoint(request, owner, step, name)
        return await self._promote(existing) if promote else self._final_progress(existing)

    def _check_promotable(self, release: Release) -> None:
        """Raises :class:`Refused` if the charter does not allow the release to become a current one."""
        self._rule.check(release.id, release.name, self._state)
        loss = release.origin.get(VALIDATION)
        if isinstance(loss, int):
            check_limit(self._effects, "validation", loss)
        elif self._limits_loss:
            raise Refused(
                "the charter limits the validation loss, so only checkpoints of sessions can be promoted, and this one was made before"
                if "session" in release.origin
                else "the charter limits the validation loss, so only checkpoints of sessions can be promoted"
            )

    async def _promote(self, release: Release) -> m.ReleaseProgress:
        await self._rule.fresh()
        self._check_promotable(release)
        model = release.network_name
        while self._state.current != release.id:
            self._check_promotable(release)  # After a lost race, another release may be the current one.
            if release.id not in self._state.known:
                raise Unavailable(f"release {release.name!r} was deleted at the same time")
            await self._append("promote", release=release.id, model=model)
        promoted = {"release": release.name, "model": model}
        self._effects.emit("release_promoted", None, with_model_name(promoted, self._model_of(release.id)))
        return self._final_progress(release)

    async def _copy_checkpoint(self, request: int, owner: Owner, step: int, name: str) -> Release:
        """A new release with the weights of a checkpoint. Raises :class:`UsageError` and :class:`Unavailable`."""
        commit = next((commit for commit in owner.state.commits if commit.step == step), None)
        if commit is None or commit.manifest is None:
            known = ", ".join(str(commit.step) for commit in owner.state.commits) or "none"
            raise UsageError(f"session {owner.id} has no checkpoint of step {step}; it has {known}")
        owner.commits.held.append(step)
        try:
            validated = {VALIDATION: await self._check_loss(owner, commit)} if self._limits_loss else {}
            weights = await self._weights(request, owner, commit)
            release = await self._of_session(owner, step, name, weights, validated)
            record = await training_record(self._effects, self._ledger, owner, step)
            await self._effects.write(training_key(release.id), json_bytes(record))
            if await self._add(release):
                await self._weights(request, owner, commit)
        finally:
            owner.commits.held.remove(step)
        return release

    @property
    def _limits_loss(self) -> bool:
        community = self._effects.community
        return community is not None and "validation" in community.charter.limits

    async def _check_loss(self, owner: Owner, commit: Base) -> int:
        """Let the PNodes of one operator after the other evaluate a checkpoint, until two agree. Returns the loss in the charter's unit.
        Raises :class:`Refused` if none agree, or if the charter does not allow the loss."""
        await owner.history.count_targets()
        operators = {node.operator: None for _, node in sorted(self._effects.nodes.items()) if node.operator}
        losses: list[float] = []
        reasons: list[str] = []
        for operator in operators:
            result = await self._evaluated(owner, commit, operator)
            if isinstance(result, str):
                reasons.append(f"{operator[:12]}: {result}")
            elif any(abs(result.loss - loss) < LOSS_UNIT for loss in losses):
                check_limit(self._effects, "validation", units := math.ceil(result.loss / LOSS_UNIT))
                return units
            else:
                losses.append(result.loss)
        details = "; ".join((*(f"found a loss of {loss:.4f}" for loss in losses), *reasons)) or "there are none"
        raise Refused(
            "the charter limits the validation loss, which counts when PNodes of two trusted operators have computed the same one: "
            f"{details}"
        )

    def _evaluated(self, owner: Owner, commit: Base, operator: str) -> Asked[Evaluated | str]:
        rows = owner.record.rows_validation
        return Asked(lambda then: self._evaluate(owner, commit, rows, then, operator=operator))

    async def _weights(self, request: int, owner: Owner, commit: Base) -> Mapping[VNodeId, WeightsObject]:
        """Copy the weights of a checkpoint inside the store, without the optimizer's state. The frozen weights of a LoRA session are not
        copied: they are the objects of its base."""
        await owner.commits.load()
        assert commit.manifest is not None
        manifest = owner.commits.manifests.get(commit.manifest)
        if manifest is None:
            raise Unavailable(f"the checkpoint of step {commit.step} of session {owner.id} cannot be read")
        weights: dict[VNodeId, WeightsObject] = {}
        if owner.record.recipe.lora is not None:
            parent = self.base(owner.record)
            if parent is None or (base := self._all.get(parent.base_id or parent.id)) is None:
                raise Unavailable(
                    f"the base release of session {owner.id} is missing: `dcnr store check` shows what is lost"
                )
            weights.update(base.weights)
        trained = {vnode: state for vnode, state in manifest.states.items() if vnode not in weights}
        size, done = sum(state.size_bytes for state in trained.values()), 0
        self._report_progress(request, done, size)
        for vnode, state in trained.items():
            result = await self._effects.weights_of(object_key(owner.id, state.sha256))
            if result.damaged:
                raise Unavailable(f"the checkpoint of step {commit.step} of session {owner.id}: {result.damaged}")
            weights[vnode] = WeightsObject(sha256=result.sha256, size_bytes=result.size_bytes)
            done += state.size_bytes
            self._report_progress(request, done, size)
        return weights

    async def _of_session(
        self, owner: Owner, step: int, name: str, weights: Mapping[VNodeId, WeightsObject], validated: Mapping[str, int]
    ) -> Release:
        record, base = owner.record, self.base(owner.record)
        data = await self._effects.dataset(record.dataset)
        return Release(
            name=name,
            network=owner.written.id,
            network_name=owner.written.definition.name,
            weights=weights,
            rewrites=of_weights(record.rewrites),
            tokenizer=await self.tokenizer(owner),
            dataset=record.dataset,
            columns=record.recipe.columns,
            chat_template="" if base is None else base.chat_template,
            generation={} if base is None else base.generation,
            licence="" if base is None else base.licence,
            origin={**trained_origin(owner.id, record, step, base, "" if data is None else data.name), **validated},
        )

    def base(self, record: Record) -> Release | None:
        """The release from which a session was initialized, directly or through earlier sessions."""
        while record.init is not None:
            if id := release_in(record.init):
                return self._described.get(id)
            try:
                record = self._sessions.find(record.init.session).record  # In a continued store it has another id.
            except UnknownName:
                return None
        return None

    async def tokenizer(self, owner: Owner) -> TokenizerRef | None:
        """The tokenizer of the dataset with which a session is trained."""
        record = owner.record
        if not record.tokenizer:
            return None
        manifest = await self._effects.dataset(record.dataset)
        return tokenizer_of(owner.written.definition, record.tokenizer) if manifest is None else manifest.tokenizer

    # --- rolling back ---------------------------------------------------------------------------------------

    async def _roll_back(self, model: str, id: str, *, force: bool) -> m.ReleaseList:
        """Rolls ``model`` back from release ``id``, if that is still its current one. Raises :class:`Refused` if nothing would replace it."""
        await self._rule.fresh()
        promoted = self._state.promoted
        while promoted.get(model, [""])[-1] == id:
            if promoted[model] == [id] and not await self._promote_base(model, id, force=force):
                continue
            if await self._append("rollback", model=model, release=id):
                name = self._described[id].name if id in self._described else ""
                withdrawn = {"release": id, "release_name": name, "model": model}
                self._effects.emit("release_rolled_back", None, with_model_name(withdrawn, self._model_of(id)))
        base = self._trained_from(id)
        now = promoted.get(model) or ([base.id] if base is not None and self._entry(base.id).promoted else [])
        return m.ReleaseList(releases=tuple(self._entry(one) for one in now[-1:] if one in self._all))

    async def _promote_base(self, model: str, id: str, *, force: bool) -> bool:
        """Before the only promoted release of a model is rolled back, promote the release from which it was trained. Returns whether
        the rollback can be appended now; ``False`` = the log has changed, so the decision is taken again.

        Ordinary ``promote`` entries are used, so that older orchestrators agree, and a release is current after each of them.
        """
        try:
            base = self._replacement(id)
        except Refused as error:
            if force:
                return True
            model = self._model_of(id) or model
            raise Refused(
                f"model {model!r} has no release to return to: none was promoted before this one, and {error}. Promote another one "
                f"(`dcnr model promote RELEASE`), or leave the model without a current release (`dcnr model rollback {model} --force`)"
            ) from error
        appended = await self._append("promote", release=base.id, model=base.network_name)
        if base.network_name != model:
            return appended
        # Put the base below the release that is withdrawn. Otherwise a second rollback would return to that release.
        while appended and self._state.promoted.get(model) == [id, base.id]:
            await self._append("promote", release=id, model=model)
        return False

    def _replacement(self, id: str) -> Release:
        """The release from which release ``id`` was trained. Raises :class:`Refused` if a rollback cannot make it a current one."""
        base = self._trained_from(id)
        if base is None:
            raise Refused("it was not trained from a release that still exists")
        if self._state.promoted.get(base.network_name, [id])[-1] not in (id, base.id):
            raise Refused(
                f"{base.name!r}, from which it was trained, would replace the current release of another model"
            )
        self._check_promotable(base)
        return base

    def _trained_from(self, id: str) -> Release | None:
        """The release with which the session of release ``id`` began, or else an adapter's base. One that has got the same name later does
        not count."""
        known = self._all
        if id not in known:
            return None
        name, base = known[id].origin.get("base"), known.get(known[id].base_id)
        return next((known[older] for older in takewhile(id.__ne__, known) if known[older].name == name), base)

    # --- deleting -------------------------------------------------------------------------------------------

    async def _delete(self, id: str) -> m.ReleaseDeleted:
        await self._sessions.all_fresh()
        while id in self._state.known:
            name = self._described[id].name if id in self._described else id
            if adapters := self._state.adapters_of(id):
                names = ", ".join(
                    repr(self._described[one].name) if one in self._described else one[:12] for one in adapters
                )
                raise Refused(
                    f"release {name!r} is the base of the adapter{'s' * (len(adapters) > 1)} {names}, which must be deleted first"
                )
            if users := self._users(id):
                several = "s" * (len(users) > 1)
                raise Refused(f"release {name!r} is in use: session{several} {', '.join(users)} began with it")
            if self._is_served(id):
                raise Refused(f"release {name!r} is in use: it serves inference requests")
            for model, releases in self._state.promoted.items():
                if releases[-1] == id:
                    shown = self._model_of(id) or model
                    raise Refused(
                        f"release {name!r} is the current one of model {shown!r}: roll back (`dcnr model rollback {shown}`) or "
                        "promote another one first"
                    )
            await self._append("delete", release=id)
        if id in self._state.deleted:
            self._effects.flows.start(self._remove())
        return m.ReleaseDeleted(release=id)

    async def _remove(self) -> None:
        """Deletes the weights that only deleted releases refer to, including any that an exited orchestrator has left behind."""
        # Somebody may be about to create a session that begins with them.
        await self._effects.pause(self._effects.limits.request_timeout_s)
        while unneeded := await self._unneeded():
            if self._effects.reached(self._busy_until):
                self._effects.out.append(StoreDelete(keys=unneeded))
            await self._effects.pause(max(self._busy_until - self._effects.awake, self._effects.limits.store_retry_s))

    async def _unneeded(self) -> tuple[str, ...]:
        stored = await self._effects.listed(WEIGHTS)
        await self._describe(sorted(self._state.deleted))
        await self.fresh()
        if self._state.known.keys() - self._described.keys():
            return ()  # An unreadable release may need any of the weights.
        # A session may have been created while its release was deleted.
        used = [release for release in self._deleted if self._users(release.id)]
        return tuple(sorted(_keys(self._deleted) & {*stored} - _keys([*self._all.values(), *used])))

    @property
    def _deleted(self) -> list[Release]:
        """The deleted releases whose descriptions have been read."""
        return [release for id, release in self._described.items() if id in self._state.deleted]


def _keys(releases: Iterable[Release]) -> set[str]:
    """Store keys of all weights of these releases."""
    return {weights_key(one.sha256) for release in releases for one in release.weights.values()}
