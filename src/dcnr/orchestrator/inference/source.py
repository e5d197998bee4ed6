"""The source of a model's weights for inference: a session's checkpoints, a release, or the model's seed."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from dcnr.community.trust.readers import PUBLIC_DATA, TRUSTED_DATA, Privacy
from dcnr.ids import DatasetId, SessionId
from dcnr.model.compatibility import recorded
from dcnr.model.model import Model
from dcnr.model.recipe.recipe import Recipe
from dcnr.model.rewrite import for_serving, rewritten
from dcnr.orchestrator.owner import Owner
from dcnr.protocol.session.checkpoint import CheckpointManifest
from dcnr.protocol.session.log import Base
from dcnr.protocol.session.record import Record
from dcnr.protocol.session.release import Release


def _private() -> Privacy:
    return TRUSTED_DATA


@dataclass(frozen=True, slots=True, kw_only=True)
class ModelSource:
    """A model and where its weights come from."""

    id: SessionId
    """The id by which messages and access tokens name the weights."""
    session: Owner | None = None
    """The session that trains the weights; ``None`` = they never change."""
    record: Record = field(compare=False)
    written: Model = field(compare=False)
    """The model as in its file. ``model`` is rewritten for training, and ``served`` for inference."""
    model: Model = field(compare=False)
    served: Model = field(compare=False)
    released: CheckpointManifest | None = field(default=None, compare=False)
    """The weights of a release, as a checkpoint of step 0."""
    fixed_privacy: Callable[[], Privacy] = field(default=_private, compare=False)
    """Returns the privacy of weights that no session trains, which a new charter may change."""

    @staticmethod
    def of_session(owner: Owner) -> ModelSource:
        return ModelSource(
            id=owner.id,
            session=owner,
            record=owner.record,
            written=owner.written,
            model=owner.model,
            served=owner.served,
        )

    @staticmethod
    def fixed(written: Model, release: Release | None = None, privacy: Callable[[], Privacy] = _private) -> ModelSource:
        """The weights of a release with this ``privacy``, or else the model's initial ones. The protocol describes every model by a
        record, so they get one."""
        run = written if release is None else rewritten(written, release.rewrites)
        catalogue, node_types = recorded((written, run))
        record = Record(
            network=written.id,
            network_name=written.definition.name,
            dataset=DatasetId("") if release is None else release.dataset,
            tokenizer="",
            context=0,
            rows_train=0,
            rows_validation=0,
            valid_targets_per_row=0,
            recipe=Recipe.from_json({"steps": 1}),  # It trains nothing, and is part of the id.
            groups=tuple(tuple(str(v) for v in g.vnodes) for g in run.groups),
            catalogue=catalogue,
            node_types=node_types,
            created_unix_s=0.0,
            nonce="initial weights",
            rewrites=run.rewrites,
            init=None if release is None else release.source,
        )
        return ModelSource(
            id=record.id,
            record=record,
            written=written,
            model=record.computed(written),
            served=record.computed(written, for_serving(record.rewrites)),
            released=None if release is None else release.manifest,
            fixed_privacy=(lambda: PUBLIC_DATA) if release is None else privacy,
        )

    @property
    def privacy(self) -> Privacy:
        """The privacy of the weights."""
        return self.fixed_privacy() if self.session is None else self.session.privacy

    @property
    def checkpoints(self) -> tuple[Base, ...]:
        """The committed checkpoints, oldest first."""
        if self.session is not None:
            return self.session.state.commits
        return () if self.released is None else (Base(step=0, manifest=self.released.sha256),)

    def manifest(self, base: Base) -> CheckpointManifest | None:
        """The manifest of a checkpoint or of the initial weights; ``None`` = there is none, or it has not been read."""
        if self.session is None:
            return self.released
        commits = self.session.commits
        return commits.initial if base.manifest is None else commits.manifests.get(base.manifest)

    async def load_manifests(self) -> None:
        if self.session is not None:
            await self.session.commits.load()

    async def load_privacy(self) -> None:
        if self.session is not None:
            await self.session.access.refresh()
