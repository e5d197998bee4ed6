"""Makes a release of a session's checkpoint, after validating its loss if the charter demands that."""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Protocol

from dcnr.community.trust.standing import WITHDRAWN_TEXT
from dcnr.community.trust.weights import recorded_privacy
from dcnr.errors import Refused, Unavailable, UsageError
from dcnr.ids import VNodeId
from dcnr.model.graph import json_bytes
from dcnr.model.rewrite import of_weights
from dcnr.orchestrator.community.ledger import StoredLedger
from dcnr.orchestrator.community.rules import check_limit
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.owner import Owner
from dcnr.orchestrator.people.training_record import training_record
from dcnr.orchestrator.releases import StoredReleases
from dcnr.orchestrator.requests.releases.creation import ReleaseCreation
from dcnr.orchestrator.steps.evaluation_schedule import OnEvaluated
from dcnr.orchestrator.unchecked_weights import copy_of
from dcnr.protocol.machine.flow import Asked
from dcnr.protocol.session.events import Evaluated
from dcnr.protocol.session.log import Base, object_key
from dcnr.protocol.session.release import (
    VALIDATION,
    Release,
    WeightsObject,
    trained_origin,
    training_key,
)

LOSS_UNIT = 0.001
"""Unit of the charter's limit on the validation loss. PNodes of different numeric classes differ by less."""


class EvaluateByOperator(Protocol):
    """Callback that evaluates a checkpoint on the PNodes of one operator."""

    def __call__(self, owner: Owner, base: Base, most_rows: int, then: OnEvaluated, *, operator: str) -> None: ...


def limits_loss(effects: Effects) -> bool:
    """Whether the charter limits the validation loss of promoted releases."""
    return effects.community is not None and "validation" in effects.community.charter.limits


@dataclass(eq=False, repr=False)
class CheckpointReleases:
    effects: Effects
    releases: StoredReleases
    creation: ReleaseCreation
    evaluate: EvaluateByOperator
    ledger: StoredLedger | None

    async def create(self, request: int, owner: Owner, step: int, name: str) -> Release:
        """A new release with the weights of a checkpoint. Raises :class:`UsageError` and :class:`Unavailable`."""
        commit = next((commit for commit in owner.state.commits if commit.step == step), None)
        if commit is None or commit.manifest is None:
            known = ", ".join(str(commit.step) for commit in owner.state.commits) or "none"
            raise UsageError(f"session {owner.id} has no checkpoint of step {step}; it has {known}")
        owner.commits.held.append(step)
        try:
            while owner.audits.is_settling(step):
                await self.effects.pause(self.effects.limits.store_retry_s)
            if commit not in owner.state.commits:
                raise Refused(f"the session has discarded its checkpoint of step {step}: use a newer one")
            copy, unchecked = copy_of(owner, commit)
            self.releases.unchecked.check(name, [*unchecked, *self.releases.unchecked.of_release(copy.parent)])
            validated = {VALIDATION: await self._check_loss(owner, commit)} if limits_loss(self.effects) else {}
            # The session may be deleted, and its machines forgotten, as soon as its weights are copied.
            record = json_bytes(await training_record(self.effects, self.ledger, owner, step))
            weights = await self._weights(request, owner, commit)
            release = await self._of_session(owner, step, name, weights, validated)
            release = self.creation.servable(release, owner.written)
            await self.effects.write(training_key(release.id), record)
            await self.releases.unchecked.record(release.id, copy, unchecked)
            again = release.id in self.releases.state.deleted
            if await self.creation.add(release) or again:
                await self.effects.write(training_key(release.id), record)
                await self._weights(request, owner, commit)
        finally:
            owner.commits.held.remove(step)
        return release

    async def _check_loss(self, owner: Owner, commit: Base) -> int:
        """Let the PNodes of one operator after the other evaluate a checkpoint, until two agree. Returns the loss in the charter's unit.
        Raises :class:`Refused` if none agree, or if the charter does not allow the loss."""
        if (await owner.access.refresh()).withdrawn:
            raise Refused(f"the charter limits the validation loss, but the session's dataset {WITHDRAWN_TEXT}")
        await owner.history.count_targets()
        operators = {node.operator: None for _, node in sorted(self.effects.nodes.items()) if node.operator}
        losses: list[float] = []
        reasons: list[str] = []
        for operator in operators:
            result = await self._evaluated(owner, commit, operator)
            if isinstance(result, str):
                reasons.append(f"{operator[:12]}: {result}")
            elif any(abs(result.loss - loss) < LOSS_UNIT for loss in losses):
                units = math.ceil(result.loss / LOSS_UNIT)
                check_limit(self.effects, "validation", units)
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
        return Asked(lambda then: self.evaluate(owner, commit, rows, then, operator=operator))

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
            parent = self.releases.base(owner.record)
            base = None if parent is None else self.releases.readable.get(parent.base_id or parent.id)
            if base is None:
                raise Unavailable(
                    f"the base release of session {owner.id} is missing: `dcnr store check` shows what is lost"
                )
            weights.update(base.weights)
        trained = {vnode: state for vnode, state in manifest.states.items() if vnode not in weights}
        size, done = sum(state.size_bytes for state in trained.values()), 0
        self.creation.report_progress(request, done, size)
        for vnode, state in trained.items():
            result = await self.effects.weights_of(object_key(owner.id, state.sha256))
            if result.damaged:
                raise Unavailable(f"the checkpoint of step {commit.step} of session {owner.id}: {result.damaged}")
            weights[vnode] = WeightsObject(sha256=result.sha256, size_bytes=result.size_bytes)
            done += state.size_bytes
            self.creation.report_progress(request, done, size)
        return weights

    async def _of_session(
        self, owner: Owner, step: int, name: str, weights: Mapping[VNodeId, WeightsObject], validated: Mapping[str, int]
    ) -> Release:
        record, base = owner.record, self.releases.base(owner.record)
        data = await self.effects.dataset(record.dataset)
        origin = trained_origin(owner.id, record, step, base, "" if data is None else data.name)
        if self.effects.community is not None:
            origin |= recorded_privacy((await owner.access.refresh()).privacy)
        return Release(
            name=name,
            network=owner.written.id,
            network_name=owner.written.definition.name,
            weights=weights,
            rewrites=of_weights(record.rewrites),
            tokenizer=await self.releases.tokenizer(record, owner.written),
            dataset=record.dataset,
            columns=record.recipe.columns,
            chat_template="" if base is None else base.chat_template,
            generation={} if base is None else base.generation,
            licence="" if base is None else base.licence,
            origin={**origin, **validated},
        )
