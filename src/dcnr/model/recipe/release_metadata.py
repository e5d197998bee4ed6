"""The metadata of a model's weights that imports, exports and chat formats share: generation defaults, chat template and origin."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Protocol

from dcnr.errors import UsageError
from dcnr.model.recipe.recipe import MIXED, Recipe

BASE_ID = "base_id"
"""Key in :attr:`ReleaseMetadata.origin` of the id of the release to which a LoRA adapter applies."""
ADAPTER, MERGED, UNMERGED = "adapter", "merged", "unmerged"
"""Key in :attr:`ReleaseMetadata.origin` of how a LoRA adapter is served, and its values. Without it, only GGUF weights stay unmerged."""
TRAINED = "trained"
"""Key in :attr:`ReleaseMetadata.origin` of an import whose files say that DCNR has trained and exported it."""
GGUF_TRAINED = "dcnr.trained"
"""Metadata key by which an exported GGUF file says that its weights were trained."""
TOKENIZER_CONFIG = "tokenizer_config"
"""Key in :attr:`ReleaseMetadata.generation` of the named tokens of ``tokenizer_config.json``."""
SAME_IDS = "same_ids"
"""Key in :data:`TOKENIZER_CONFIG` of the hashes of tokenizer files with the same token ids, whose datasets also fit the release."""
TEMPLATE_CHARACTERS = 100_000
"""Longest chat template. Lists of releases contain all of them."""


class ReleaseMetadata(Protocol):
    """The members of a :class:`dcnr.protocol.session.release.Release` that need no store. That class describes them."""

    @property
    def name(self) -> str: ...

    @property
    def id(self) -> str: ...

    @property
    def base_id(self) -> str: ...

    @property
    def chat_template(self) -> str: ...

    @property
    def generation(self) -> Mapping[str, Any]: ...

    @property
    def licence(self) -> str: ...

    @property
    def origin(self) -> Mapping[str, str | int]: ...


def derived_origin(parent: ReleaseMetadata, *, adapter: bool) -> dict[str, str | int]:
    """Returns the part of :attr:`ReleaseMetadata.origin` that follows from the release ``parent``, from which a new one derives: its name, the hub
    model from which it descends (``base_hub``, ``base_revision``), and id and ``base_name`` of an adapter's base, which is no adapter."""
    origin: dict[str, str | int] = {"base": parent.name}
    for key in ("hub", "revision"):
        if value := parent.origin.get(f"base_{key}" if "base" in parent.origin else key):
            origin[f"base_{key}"] = value
    if adapter:
        origin |= {BASE_ID: parent.base_id or parent.id, "base_name": parent.origin.get("base_name", parent.name)}
    return origin


def is_trained(origin: Mapping[str, str | int]) -> bool:
    """Whether the :attr:`ReleaseMetadata.origin` tells of training on data that need not be public: in DCNR, or of an adapter that is not
    from the Hub."""
    return bool(origin.keys() & {"session", "data", TRAINED}) or (BASE_ID in origin and "hub" not in origin)


def is_unmerged(origin: Mapping[str, str | int]) -> bool:
    """Whether the :attr:`ReleaseMetadata.origin` records that the adapter is served beside its base."""
    return origin.get(ADAPTER) == UNMERGED


def is_mixed(origin: Mapping[str, str | int]) -> bool:
    """Whether the :attr:`ReleaseMetadata.origin` names a session with ``--exact mixed``, whose weights cannot be recomputed bit for bit."""
    return f'"exact":"{MIXED}"' in str(origin.get("recipe", ""))


def base_precision_of(origin: Mapping[str, str | int]) -> str:
    """Returns the base precision of the LoRA session that a :attr:`ReleaseMetadata.origin` names; '' = it names none that this version can read."""
    try:
        return Recipe.from_bytes(str(origin.get("recipe", "")).encode()).base_precision
    except UsageError:
        return ""
