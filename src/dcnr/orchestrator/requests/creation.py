"""Creates a session for a client, after checking that everything it needs exists and that the PNodes could hold it."""

from __future__ import annotations

import math
from dataclasses import replace

from dcnr.community.trust.standing import WITHDRAWN_TEXT
from dcnr.community.trust.tolerance import why_not_mixed
from dcnr.errors import (
    CorruptObject,
    InvalidNetwork,
    NoCapacity,
    NotInThisVersion,
    ProtocolError,
    Refused,
    StoreUnavailable,
    Unavailable,
    UnknownName,
    UsageError,
)
from dcnr.ids import DatasetId
from dcnr.model.compatibility import recorded, required
from dcnr.model.lora import LoRA, check_base, check_continued, is_lora
from dcnr.model.memory_budget import memory_option, needed_bytes
from dcnr.model.model import Model
from dcnr.model.recipe import dataset
from dcnr.model.recipe.columns import reading
from dcnr.model.recipe.fit import context_of, same_weights
from dcnr.model.recipe.recipe import LORA_INT8, PORTABLE, Recipe
from dcnr.model.rewrite import TRAINING, rewritten
from dcnr.model.tensor_types import check_frozen
from dcnr.orchestrator.community.rules import check_charter, check_limit
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.naming import PREFIX_LEAST
from dcnr.orchestrator.ownership.sessions import Sessions
from dcnr.orchestrator.placement.planner import plan
from dcnr.orchestrator.placement.problem import own_optimizers
from dcnr.orchestrator.releases import StoredReleases
from dcnr.orchestrator.steps.targets import load_targets, valid_targets_per_row
from dcnr.orchestrator.unchecked_weights import copy_of
from dcnr.protocol import messages as m
from dcnr.protocol.session.checkpoint import CheckpointManifest, checkpoint_named
from dcnr.protocol.session.demands import least_training_demand
from dcnr.protocol.session.log import SessionState, manifest_key, object_key, record_key
from dcnr.protocol.session.notices import with_model_name
from dcnr.protocol.session.numbering import Learned, check_numbers
from dcnr.protocol.session.record import InitialCheckpoint, Record, check_name
from dcnr.protocol.session.release import release_in


class Creation:
    """Handles ``CreateSession``: validates the request, writes the session's record, and acquires the session."""

    def __init__(self, effects: Effects, sessions: Sessions, releases: StoredReleases) -> None:
        self._effects = effects
        self._sessions = sessions
        self._releases = releases
        self._created_unix_s = 0.0
        """Time stamp of the newest record. The stamps order sessions, so they ascend even if the clock is set back."""

    async def create(self, request: int, message: m.CreateSession) -> m.SessionCreated:
        """Create the session if all PNodes together could hold it when idle; if they are busy, it waits. Raises :class:`DCNRError`."""
        effects, sessions = self._effects, self._sessions
        message = replace(message, nonce=sessions.succession.lineage.nonce(message.nonce))
        if message.network not in sessions.models:
            await sessions.look_for(message.network)  # Another orchestrator may have just created it.
        model = sessions.models.get(message.network)
        if model is None:
            raise UnknownName(f"unknown model {message.network!r}: create it first")
        if message.name or message.init_from:
            await self._releases.fresh()
        recipe = self._recipe(model, message)
        for existing in sessions.owners.values():
            if existing.record.nonce == message.nonce:  # The client repeats a request whose answer was lost.
                return m.SessionCreated(session=existing.id)
        if recipe.redundancy > 1 and effects.community is None:
            raise UsageError(
                "redundancy: PNodes of different people compute each pipeline stage, so it needs a community: start the network with `dcnr up "
                "--listen` and an address that others reach, and send them an invite (`dcnr invite`)",
                argument="redundancy",
            )
        check_limit(effects, "parameters", model.parameter_count)
        check_limit(effects, "sessions", 1 + sessions.unfinished)

        run = rewritten(model, (*TRAINING, *recipe.rewrites))
        begins = await self._source(message.init_from, model, recipe.lora) if message.init_from else None
        data = await effects.read(dataset.manifest_key(message.dataset))
        if data is None:
            raise UnknownName(f"unknown dataset {message.dataset}: add it first with `dcnr data add`")
        described = dataset.Manifest.from_bytes(data)
        if described.id != message.dataset:
            raise CorruptObject(f"{dataset.manifest_key(message.dataset)} is damaged: add the data again")
        record = self._record(model, run, described, recipe, message)
        if begins is not None:
            learned, source = begins
            check_numbers(learned, model.definition, recipe.columns, described)
            record = replace(record, init=source)
        if effects.community is not None and (await effects.session_standing(record)).withdrawn:
            raise Refused(f"dataset {described.name!r} {WITHDRAWN_TEXT}")
        targets = await load_targets(effects, reading(model, recipe.columns), record)
        await self._check_room(model, run, record)
        await self._copy_source(record)

        def late(reason: str) -> None:
            text = f"session {record.id} starts as soon as the store accepts its record: {reason}"
            effects.refuse(request, StoreUnavailable(text))

        earlier = await effects.write(record_key(record.id), record.to_bytes(), late)
        if record.id not in sessions.owners:
            if earlier is None or earlier == record.to_bytes():
                owner = sessions.add(record.id, record, model, SessionState(), targets)
                created = {"network": record.network_name, "steps": record.recipe.steps}
                effects.emit("session_created", record.id, with_model_name(created, effects.model_name(record)))
                owner.acquire()
                await owner.access.refresh()  # The client asks at once who is left out.
            else:
                await sessions.read(record.id)  # Another orchestrator has already received the same request.
        return m.SessionCreated(session=record.id)

    def _recipe(self, model: Model, message: m.CreateSession) -> Recipe:
        """The requested recipe. Raises :class:`DCNRError` if there cannot be such a session."""
        check_charter(self._effects, message.network, message.dataset)
        recipe = Recipe.from_bytes(message.recipe)
        if recipe.mode != "exact":
            raise NotInThisVersion(f"mode {recipe.mode!r} is not supported in this version")
        recipe.check_delay()
        check_base(recipe.lora, message.init_from, model.definition.name)
        check_frozen(model.definition, recipe.lora)
        check_name(message.name)
        if any(message.name == other.definition.name for other in self._sessions.models.values()):
            raise UsageError(f"name: {message.name!r} is the name of a model, choose another one", argument="name")
        if message.name:
            self._releases.check_name(message.name)
        if len(message.name) >= PREFIX_LEAST and any(id.startswith(message.name) for id in self._sessions.owners):
            raise UsageError(
                f"name: {message.name!r} is the beginning of a session's id, choose another one", argument="name"
            )
        if not model.definition.costs:
            raise InvalidNetwork([f"model {model.definition.name!r} has no cost, which training needs"])
        return recipe

    async def _source(self, name: str, model: Model, lora: LoRA | None) -> tuple[Learned, InitialCheckpoint]:
        """Resolves ``--init-from``: a checkpoint as ``SESSION[@STEP]``, or a release. Raises :class:`UsageError`, or
        :class:`InvalidNetwork` with every parameter that differs."""
        session, step = checkpoint_named(name)
        model = rewritten(model, TRAINING)
        try:
            owner = self._sessions.find(session)
        except UnknownName:
            if step is not None or (release := self._releases.named(name)) is None:
                raise
            written = await self._releases.network(release)
            check_continued(lora, release.rewrites, release.name)
            same_weights(model, rewritten(written, [one for one in release.rewrites if not is_lora(one)]), "release")
            learned = Learned(
                name=release.name,
                kind="release",
                tokenizer=release.reads,
                generation=release.generation,
                columns=release.columns,
                definition=written.definition,
                manifest=await self._effects.dataset(release.dataset),
            )
            return learned, release.source
        if lora is not None or owner.record.recipe.lora is not None:
            raise UsageError(
                f"init_from: the frozen weights of LoRA belong to a release, not to a session: run `dcnr model promote {name} --name NAME`, "
                "and train NAME",
                argument="init_from",
            )
        commits = {commit.step: commit for commit in owner.state.commits}
        if not commits:
            raise UsageError(f"session {owner.id} has no checkpoint yet, so there are no weights to start with")
        commit = owner.state.newest() if step is None else commits.get(step)
        if commit is None:
            known = ", ".join(map(str, commits))
            raise UsageError(f"session {owner.id} has no checkpoint of step {step}, but of {known}")
        same_weights(model, owner.model)
        assert commit.manifest is not None
        await self._releases.unchecked.record(commit.manifest, *copy_of(owner, commit))
        learned = Learned(
            name=session,
            tokenizer=owner.record.tokenizer,
            columns=owner.record.recipe.columns,
            definition=owner.written.definition,
            manifest=await self._effects.dataset(owner.record.dataset),
        )
        return learned, InitialCheckpoint(session=owner.id, step=commit.step, manifest=commit.manifest)

    async def _copy_source(self, record: Record) -> None:
        """Copies the initial weights to the new session, so that it does not depend on the source. A release's weights are not copied,
        because the release exists as long as the session. Raises :class:`Unavailable`."""
        source = record.init
        if source is None:
            return
        if id := release_in(source):
            await self._effects.write(
                manifest_key(record.id, source.manifest), self._releases.find(id).manifest.to_bytes()
            )
            return
        unreadable = "the checkpoint of --init-from cannot be read, it may have been deleted meanwhile"
        key = manifest_key(source.session, source.manifest)
        try:
            manifest = CheckpointManifest.from_bytes(await self._effects.read(key) or b"", source.manifest)
        except ProtocolError as error:
            raise Unavailable(f"{unreadable}: {key}: {error}") from error
        shas = dict.fromkeys(state.sha256 for state in manifest.states.values())
        damaged = await self._effects.copied(
            tuple((object_key(source.session, sha256), object_key(record.id, sha256)) for sha256 in shas)
        )
        if damaged:
            first, reason = min(damaged.items())
            raise Unavailable(f"{unreadable}: {first}: {reason}")
        await self._effects.write(manifest_key(record.id, source.manifest), manifest.to_bytes())

    def _record(
        self, model: Model, run: Model, manifest: dataset.Manifest, recipe: Recipe, message: m.CreateSession
    ) -> Record:
        """Checks the dataset against the rewritten model, and builds the record of everything that can change a bit."""
        context = context_of(run, manifest, recipe)
        if recipe.mixed and (reason := why_not_mixed(run)):
            raise UsageError(f"exact mixed: {reason}", argument="exact")
        run = reading(run, recipe.columns)
        catalogue, node_types = recorded((model, run))
        self._created_unix_s = max(self._effects.unix_s(), math.nextafter(self._created_unix_s, math.inf))
        return Record(
            network=run.id,
            network_name=run.definition.name,
            dataset=DatasetId(manifest.id),
            tokenizer=manifest.tokenizer.sha256 if manifest.tokenizer else "",
            context=context,
            rows_train=manifest.rows("train", context),
            rows_validation=manifest.rows("validation", context),
            valid_targets_per_row=valid_targets_per_row(run, manifest, context),
            recipe=recipe.recorded(own_optimizers(run)),
            groups=tuple(tuple(str(v) for v in g.vnodes) for g in run.groups),
            catalogue=catalogue,
            node_types=node_types,
            created_unix_s=self._created_unix_s,
            nonce=message.nonce,
            rewrites=run.rewrites,
            name=message.name,
        )

    async def _check_room(self, model: Model, run: Model, record: Record) -> None:
        """Raises :class:`NoCapacity` unless all PNodes together could hold the session when idle. ``run`` is ``model`` after rewrites. A
        lack of PNodes with torch, portable kernels or an int8 base, or of memory that only ``weight_gradients="step"`` needs, is no refusal: the
        session waits."""
        effects = self._effects
        node_types = required((model, run), record.catalogue, record.node_types)
        problem = self._sessions.planner.problem(
            run, record, node_types, lambda peer, node: node.capabilities.memory_bytes
        )
        problem = replace(
            problem,
            features=tuple(name for name in problem.features if name not in (PORTABLE, LORA_INT8)),
            candidates=tuple(replace(one, has_torch=True) for one in problem.candidates),
        )
        least = problem if problem.gradient_bits else replace(problem, weight_gradients="microbatch")
        answer = await plan(effects, least)
        if isinstance(answer, str):  # A refusal names the memory that the session would need as it was requested.
            answer = await plan(effects, problem)
        if isinstance(answer, str):
            demand = least_training_demand(run, record.recipe, None, effects.limits)
            if 0 < max((pnode.memory_bytes for pnode in problem.candidates), default=0) < demand.least_bytes:
                answer += f". Add PNodes, or run `dcnr limits {memory_option(needed_bytes([demand]))}` on one"
            raise NoCapacity(answer)
