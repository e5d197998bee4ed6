"""Checks a dataset against a model and a recipe: in clients before the upload, and in the owner before it writes the record."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

from dcnr.errors import InvalidData, InvalidNetwork, UsageError
from dcnr.ids import VNodeId
from dcnr.model.graph import Definition
from dcnr.model.metrics import classes, top_k_problem
from dcnr.model.model import Model
from dcnr.model.positions import declared_length, with_context
from dcnr.model.recipe.columns import (
    AvailableColumns,
    Choice,
    Pairs,
    applied,
    choose,
    converts,
    described,
    misfit,
    missing,
)
from dcnr.model.recipe.dataset import Column, Manifest, input_column, token_columns
from dcnr.model.recipe.recipe import Recipe
from dcnr.model.rewrite import as_written


def fitted(recipe: Recipe, manifest: Manifest) -> Recipe:
    """Returns the recipe as a dataset needs it: for chats with their row length and trimmed padding, otherwise unchanged.

    Raises :class:`UsageError` if the recipe's context is shorter than the rows of a chat dataset.
    """
    if manifest.chat is None:
        return recipe
    if 0 < recipe.context < manifest.chat_length:
        raise UsageError(
            f"context {recipe.context} is shorter than the longest example of dataset {manifest.name!r}, which has "
            f"{manifest.chat_length:,} tokens: leave it out, or train from the files, so that longer examples are left out",
            argument="context",
        )
    return replace(recipe, context=manifest.chat_length, trim_padding=True)


def sized(model: Model, context: int) -> Model:
    """Returns the model with input rows of ``context`` tokens; 0 = as declared. Raises :class:`InvalidNetwork` if it cannot have them."""
    return with_context(model, context) if context else model


def row_length(definition: Definition, manifest: Manifest) -> int:
    """Returns the model's sequence length for a text dataset, and 0 for a dataset of columns."""
    return declared_length(definition) if manifest.kind == "text" else 0


def columns_for(
    definition: Definition,
    manifest: Manifest,
    wanted: Mapping[str, str],
    *,
    convertible: bool = False,
    left_out: Sequence[str] | None = None,
) -> Choice:
    """Choose the columns of a dataset for an analyzed model; see :func:`dcnr.model.recipe.columns.choose`."""
    # The length of a language model's rows is up to the session, so it plays no part in the choice.
    return choose(
        definition,
        token_columns(declared_length(definition))
        if manifest.chat
        else _offered(manifest, row_length(definition, manifest)),
        source=f"dataset {manifest.name!r}",
        text=manifest.tokenizer is not None,
        wanted=wanted,
        convertible=convertible,
        left_out=left_out,
    )


def _offered(manifest: Manifest, context: int) -> list[Column]:
    """Returns the columns of a dataset that models can read."""
    kept = manifest.kept
    return [column for column in manifest.columns_for(context) if column.name not in kept]


def conversions(model: Model, data: Sequence[Column], columns: Pairs) -> dict[str, Column]:
    """Returns the columns in ``data`` that the model reads in another dtype or shape, with the dtype and shape that it needs."""
    definition = applied(model.definition, columns)
    stored = {column.name: column for column in data}
    needs: dict[str, set[Column]] = {}
    read = [(entry.column, entry.dtype, entry.shape) for entry in definition.inputs]
    targets = zip(definition.costs, model.cost_targets(), strict=True)
    for name, dtype, shape in [*read, *((cost.target, target.dtype, target.shape) for cost, target in targets)]:
        if name in stored:
            needed = Column(name=name, dtype=dtype, shape=shape)
            needs.setdefault(name, set()).add(needed if converts(stored[name], dtype, shape) else stored[name])
    return {name: dtypes.pop() for name, dtypes in needs.items() if len(dtypes) == 1 and stored[name] not in dtypes}


def context_of(model: Model, manifest: Manifest, recipe: Recipe) -> int:
    """Checks that a dataset fits the model and the :func:`fitted` recipe. Returns the sequence length for text, 0 for columns.

    Raises :class:`InvalidData` if a column is missing or has another dtype or shape, the model lacks tokens of the tokenizer, or there are
    fewer examples than a batch. Raises :class:`UsageError` for evaluations without validation examples or with an impossible top-k.
    """
    if recipe != fitted(recipe, manifest):
        raise UsageError(
            f"dataset {manifest.name!r} has chat examples, so the recipe needs context={manifest.chat_length} and trim_padding=True"
        )
    model = sized(model, recipe.context)
    definition = applied(model.definition, recipe.columns)
    context = row_length(definition, manifest)
    columns = _offered(manifest, context)
    named = {c.name: c for c in columns}
    mapped = dict(recipe.columns)
    if unknown := mapped.keys() - {i.name for i in definition.inputs} - {c.target for c in model.definition.costs}:
        raise UsageError(f"columns: model {definition.name!r} has no input and no target {min(unknown)!r}")
    needs: list[tuple[str, str, str, Column | None, str, tuple[int, ...]]] = []
    for entry in definition.inputs:
        # In a recipe that chooses no column for it, an input whose column is missing reads the first one.
        first = entry.column == entry.name and entry.name not in mapped
        stored = input_column(columns, entry.column) if first else named.get(entry.column)
        needs.append((f"input {entry.name!r}", entry.name, entry.column, stored, entry.dtype, entry.shape))
    targets = model.cost_targets()
    for written, cost, target in zip(model.definition.costs, definition.costs, targets, strict=True):
        stored = named.get(cost.target)
        needs.append((f"cost {cost.name!r}", written.target, cost.target, stored, target.dtype, target.shape))
    offered = described(f"dataset {manifest.name!r}", columns)
    for what, name, read, column, dtype, shape in needs:
        if column is None:
            raise InvalidData(missing(what, name, read, dtype, shape, offered, AvailableColumns(columns=columns)))
        if (column.dtype, column.shape) != (dtype, shape):
            raise InvalidData(misfit(what, column, dtype, shape, offered))
    if manifest.tokenizer is not None:
        _check_vocabulary(model, manifest.tokenizer.vocab)
    _check_classes(model, definition, manifest)
    rows = manifest.rows("train", context)
    if rows < recipe.batch_size:
        of = f" of {context} tokens" if context else ""
        raise InvalidData(
            f"dataset {manifest.name!r} has {rows} rows{of} for training, fewer than a batch of {recipe.batch_size}"
        )
    if recipe.eval_every and not manifest.rows("validation", context):
        raise UsageError(
            f"eval_every {recipe.eval_every} needs held-out rows, but dataset {manifest.name!r} has none: hold some out when you add "
            "the data (`dcnr data add --split 0.1`, or in Python net.add_data(data, split=0.1)), or train without evaluation",
            argument="eval_every",
        )
    if problem := top_k_problem(model, recipe.eval_top_k):
        raise UsageError(f"eval_top_k: {problem}", argument="eval_top_k")
    return context


def _check_classes(model: Model, definition: Definition, manifest: Manifest) -> None:
    """Check that costs have as many classes as the columns with labels that they read."""
    labels = {entry.column: len(entry.labels) for entry in manifest.classes}
    for cost in definition.costs:
        known, count = classes(model, cost), labels.get(cost.target, 0)
        if known < count:
            raise InvalidData(
                f"cost {cost.name!r} has {known} classes, but column {cost.target!r} of dataset {manifest.name!r} has {count}: "
                f"the model needs at least {count}"
            )


def _check_vocabulary(model: Model, tokens: int) -> None:
    """Check that every embedder has all ``tokens``, and every classification cost has as many classes."""
    for info in model.vnodes.values():
        # Integers come from the text, also after views.
        known = info.settings.get("vocab_size")
        if isinstance(known, int) and known < tokens and any(spec.dtype == "int64" for spec in info.inputs):
            raise InvalidData(
                f"VNode {info.node.id!r} has {known} tokens, but the dataset's tokenizer has {tokens}: set its vocab_size to at "
                f"least {tokens}, or add the text with a smaller tokenizer"
            )
    for cost, target in zip(model.definition.costs, model.cost_targets(), strict=True):
        known = classes(model, cost)
        if target.dtype == "int64" and known < tokens:
            raise InvalidData(
                f"cost {cost.name!r} has {known} classes, but the dataset's tokenizer has {tokens} tokens: the model must "
                "have as many, or the tokenizer fewer"
            )


def same_weights(model: Model, source: Model, whose: str = "session") -> None:
    """Raises :class:`InvalidNetwork` with every difference, unless both models have the same VNodes with parameters of the same names,
    shapes and dtypes, so that the weights of ``source`` fit ``model``. ``whose`` names the source in messages.

    They are compared as written in their files, which users know. They must also be rewritten alike, because states belong to that form.
    """
    mine, theirs = _weights(model), _weights(source)
    problems = []
    for name in dict.fromkeys((*mine, *theirs)):
        here, there = mine.get(name), theirs.get(name)
        if here is None:
            problems.append(f"{name}: the {whose} has {_shown(there)}, the model has no such parameter")
        elif there is None:
            problems.append(f"{name}: the model has {_shown(here)}, the {whose} has no such parameter")
        elif here != there:
            problems.append(f"{name}: the model has {_shown(here)}, the {whose} {_shown(there)}")
    if not problems:
        stacks = dict.fromkeys((*model.heads, *source.heads))
        problems = [
            f"VNode {stack!r}: the model computes {_computed(model, stack)}, the {whose} {_computed(source, stack)}; "
            "expected the same form. For example, a metric or an output of a single head prevents that heads are merged"
            for stack in stacks
            if model.heads.get(stack) != source.heads.get(stack)
        ]
    if problems:
        raise InvalidNetwork(problems)


_Parameter = tuple[str, tuple[int, ...]]
"""The dtype or GGUF tensor type, and the shape of a parameter tensor."""


def _weights(model: Model) -> dict[str, _Parameter]:
    run = {
        f"{vnode}.{spec.name}": (spec.tensor_type or spec.dtype, spec.shape)
        for vnode, info in model.vnodes.items()
        for spec in info.parameters
    }
    return as_written(model, run, lambda whole, first, last: (whole[0], (last - first, *whole[1][1:])))


def _shown(parameter: _Parameter | None) -> str:
    return "nothing" if parameter is None else f"{parameter[0]} {list(parameter[1])}"


def _computed(model: Model, stack: VNodeId) -> str:
    heads = model.heads.get(stack)
    return f"heads {', '.join(map(repr, heads))} as one" if heads else "each head separately"
