"""The immutable record of a session. Together with the log, it determines every bit of every weight."""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable, Sequence
from dataclasses import astuple, dataclass, replace
from typing import Any

from dcnr.base.json_documents import field_values
from dcnr.errors import ProtocolError, UsageError
from dcnr.ids import DatasetId, NetworkId, SessionId, Sha256, sha256_of
from dcnr.model.graph import json_bytes
from dcnr.model.model import Model
from dcnr.model.recipe.columns import reading
from dcnr.model.recipe.recipe import Recipe
from dcnr.model.recipe.rows import RowOrder, microbatch_rows
from dcnr.model.rewrite import rewritten
from dcnr.protocol.messages.references import RowsRef


@dataclass(frozen=True, slots=True, kw_only=True)
class InitialCheckpoint:
    """Source of a session's initial weights: a release, or a checkpoint, which was copied so that its session may be deleted."""

    session: SessionId
    step: int
    manifest: Sha256


@dataclass(frozen=True, slots=True, kw_only=True)
class Record:
    """Everything that a session was created with: model, dataset, recipe and initial weights. ``groups`` are the kernel groups (lists of
    VNode ids); ``catalogue`` and ``node_types`` identify the node types that it needs (:mod:`dcnr.model.compatibility`)."""

    network: NetworkId
    network_name: str
    dataset: DatasetId
    tokenizer: str
    """sha256 of the dataset's tokenizer, empty for column datasets."""
    context: int
    """Sequence length in tokens for a text dataset, 0 for a dataset of columns."""
    rows_train: int
    rows_validation: int
    valid_targets_per_row: int
    """Targets per example that count in the loss. Text: ``context``. Columns: 0 = all elements. Both: -1 = counted for each example."""
    recipe: Recipe
    groups: tuple[tuple[str, ...], ...]
    catalogue: str
    created_unix_s: float
    nonce: str
    rewrites: tuple[str, ...] = ()
    """Names of the rewrites (:mod:`dcnr.model.rewrite`) that are applied before training; ``network`` is the model as written."""
    init: InitialCheckpoint | None = None
    """Source of the initial weights; ``None`` = they follow from the recipe's seed."""
    format: int = 1
    node_types: tuple[str, ...] = ()
    """Compatibility tags of the node types that the session needs. Omitted from the stored record if empty."""
    name: str = ""
    """The user's name for the session, accepted in place of the id. Omitted if empty."""

    def to_bytes(self) -> bytes:
        init = None if self.init is None else astuple(self.init)
        values = field_values(self, optional=("node_types", "name"))
        return json_bytes(values | {"recipe": self.recipe.to_json(), "init": init})

    def unnamed(self) -> Record:
        """Returns the record without its name, for peers that need none and whose version may not know the field."""
        return replace(self, name="") if self.name else self

    @property
    def id(self) -> SessionId:
        """The session id: 32 hex digits of a sha256 of all fields but the time, so that creation is idempotent across orchestrators."""
        return SessionId(sha256_of(replace(self, created_unix_s=0.0).to_bytes())[:32])

    def computed(self, model: Model, rewrites: Collection[str] | None = None) -> Model:
        """Returns the model as this session computes it: with its columns, and after its rewrites, or only after ``rewrites``."""
        return reading(rewritten(model, self.rewrites if rewrites is None else rewrites), self.recipe.columns)

    @property
    def order(self) -> RowOrder:
        """The shuffled order of the training examples. Raises :class:`ProtocolError` if there are none."""
        if not isinstance(self.rows_train, int) or self.rows_train < 1:
            raise ProtocolError(f"the record has {self.rows_train!r} rows for training, expected at least 1")
        recipe = self.recipe
        return RowOrder(
            total=self.rows_train,
            seed=recipe.seed,
            batch_size=recipe.batch_size,
            rows=recipe.rows,
            steps=recipe.steps,
        )

    def examples(self, step: int, microbatch: int, rows: int) -> tuple[int, ...]:
        """Returns the dataset indexes of the examples in a training microbatch of ``rows`` examples."""
        size, seed = self.recipe.batch_size, self.recipe.seed
        return microbatch_rows(
            step=step, microbatch=microbatch, batch_size=size, rows=rows, total=self.rows_train, seed=seed
        )

    def reference(self, split: str, rows: tuple[int, ...], columns: Iterable[str], token: str) -> RowsRef:
        """Returns the reference with which a PNode fetches these examples of the session's dataset."""
        return RowsRef(
            dataset=self.dataset, split=split, context=self.context, rows=rows, columns=tuple(columns), token=token
        )

    @property
    def age(self) -> tuple[float, str]:
        """Sort key for placement: the older of two sessions comes first."""
        return self.created_unix_s, self.nonce

    @staticmethod
    def from_bytes(data: bytes) -> Record:
        """Parse a record. Raises :class:`ProtocolError` if it is malformed."""
        try:
            values: dict[str, Any] = json.loads(data)
            values["recipe"] = Recipe.from_json(values["recipe"])
            values["groups"] = tuple(tuple(g) for g in values["groups"])
            values["rewrites"] = tuple(values.get("rewrites", ()))
            values["node_types"] = tuple(values.get("node_types", ()))
            if (init := values.pop("init", None)) is not None:
                session, step, manifest = init
                values["init"] = InitialCheckpoint(
                    session=SessionId(session), step=int(step), manifest=Sha256(manifest)
                )
            return Record(**values)
        except (ValueError, TypeError, KeyError, AttributeError, OverflowError, RecursionError, UsageError) as error:
            # UsageError: another version wrote a recipe that this one refuses.
            raise ProtocolError(f"malformed session record: {error}") from error


NAME_CHARACTERS = 100


def check_name(name: str) -> None:
    """Raises :class:`UsageError` if a session cannot have this name. '' = none."""
    if name and (
        len(name) > NAME_CHARACTERS or not name.isprintable() or name != name.strip() or "@" in name or name[0] == "-"
    ):
        raise UsageError(
            f"name: found {name[:NAME_CHARACTERS]!r}, expected at most {NAME_CHARACTERS} printable characters without '@', "
            "not beginning with '-'",
            argument="name",
            reason_code="name_refused",
        )


def ambiguous(name: str, sessions: Sequence[str]) -> str:
    """Returns the error message for a name that several sessions have."""
    ids = ", ".join(session[:12] for session in sessions)
    return f"{len(sessions)} sessions have the name {name!r}: use one of their ids, {ids}"
