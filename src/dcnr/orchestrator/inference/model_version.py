"""A model with particular weights, and what its replicas need."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from functools import cached_property

from dcnr.community.trust.responses import WITHOUT_DATASET, served_id
from dcnr.ids import Sha256, VNodeId
from dcnr.model.audit_memory import least_auditor_bytes
from dcnr.model.compatibility import required
from dcnr.model.graph import canonical_json
from dcnr.model.inference_memory import memory
from dcnr.model.kv_cache_support import kernel_families
from dcnr.model.lora import as_unmerged
from dcnr.model.model import Model
from dcnr.model.recipe.dataset import TokenizerRef
from dcnr.model.rewrite import SERVING, rewritten
from dcnr.model.shared_base import adapter_bytes, base_id, packed_digest
from dcnr.model.weight_formats import WEIGHT_FORMATS
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.inference.replica_placement import ReplicaNeeds
from dcnr.orchestrator.inference.source import ModelSource
from dcnr.orchestrator.inference.splitting import ModelLayout, layout_of
from dcnr.protocol.session.checkpoint import CheckpointManifest
from dcnr.protocol.session.release import Release


@dataclass(frozen=True, kw_only=True, eq=False)
class ModelVersion:
    """A model with particular weights, precision and tokenizer, as replicas serve it."""

    effects: Effects
    source: ModelSource
    step: int
    manifest: CheckpointManifest
    precision: str
    tokenizer: TokenizerRef | None
    release: Release | None
    """The release with these weights, or from which the session started."""
    released: bool
    """Whether the weights are those of the release, which never change."""
    dataset_deleted: bool = False
    """Whether the session's dataset is gone, so that its vocabulary is taken to be that of the model."""
    unmerged: bool = False
    """Whether PNodes are told to serve the adapter beside its base. With GGUF weights they need not be."""
    _precisions: dict[str, ModelVersion] = field(default_factory=dict, init=False)

    def in_precision(self, precision: str) -> ModelVersion:
        """Returns this model version in another precision. The result is cached, and so are the needs of its replicas."""
        if precision != self.precision and precision not in self._precisions:
            self._precisions[precision] = replace(self, precision=precision)
        return self._precisions.get(precision, self)

    @cached_property
    def id(self) -> str:
        """Hash of everything that determines the responses. Releases with equal weights can differ in tokenizer and chat template."""
        return served_id(self.source.written.id, self.rewrites, self.states, self.precision, self.origin)

    @property
    def rewrites(self) -> tuple[str, ...]:
        """The graph rewrites as replicas and evidence name them."""
        return as_unmerged(self.source.record.rewrites) if self.unmerged else self.source.record.rewrites

    @cached_property
    def trained(self) -> Model:
        """The model after :attr:`rewrites`, to whose VNodes the states belong."""
        return replace(self.source.model, unmerged=self.unmerged)

    @property
    def origin(self) -> str:
        """The part of :attr:`id` that determines the tokenizer and the vocabulary."""
        return self.source.id + WITHOUT_DATASET if self.dataset_deleted else self.source.id

    @property
    def vocabulary(self) -> int:
        """Number of token ids that replicas may sample; 0 = all."""
        return 0 if self.tokenizer is None else self.tokenizer.vocab

    @cached_property
    def states(self) -> dict[VNodeId, Sha256]:
        return {vnode: state.sha256 for vnode, state in self.manifest.states.items()}

    @cached_property
    def definition(self) -> bytes:
        return canonical_json(self.source.written.definition)

    @cached_property
    def model(self) -> Model:
        """The model as replicas compute it, whatever row length and adapters its session has."""
        return rewritten(self.source.written, SERVING)

    @cached_property
    def need(self) -> ReplicaNeeds:
        model, limits = self.model, self.effects.limits
        size = memory(model, self.precision, limits)
        adapters = self.trained.adapter_vnodes
        return ReplicaNeeds(
            serving=self.id,
            model=f"{model.id} {self.precision}",
            size_bytes=size.fixed + size.least + adapter_bytes(self.trained),
            unmerged=self.unmerged,
            torch=not all(kernel_families(model.vnodes[v]) for v in model.upstream([model.results[0].node_id])),
            format=WEIGHT_FORMATS[self.precision],
            flops=2 * model.active_parameter_count,
            node_types=required((model,), self.source.record.catalogue, self.source.record.node_types),
            memory=size,
            network=model.id,
            base=base_id(self.trained, self.states, self.precision),
            packed=packed_digest([sha256 for vnode, sha256 in self.states.items() if vnode not in adapters]),
            privacy=lambda: self.source.privacy,
        )

    @cached_property
    def auditor_bytes(self) -> int:
        """The least memory of a streaming auditor."""
        largest = max((state.size_bytes for state in self.manifest.states.values()), default=0)
        least = least_auditor_bytes(self.model, self.precision, self.effects.limits, object_bytes=largest)
        return least + adapter_bytes(self.trained)

    @cached_property
    def layout(self) -> ModelLayout:
        return layout_of(self.model, self.precision, self.trained)

    @property
    def name(self) -> str:
        if self.released and self.release:
            return self.release.name
        return self.effects.model_name(self.source.record) or self.source.record.network_name
