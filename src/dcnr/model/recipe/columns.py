"""Maps each input and each loss target of a model to a column of a dataset.

The client chooses before it creates a session (:func:`choose`), and the recipe keeps every choice that differs from the names in the model
file. Everything that computes the session applies the choices with :func:`reading`.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Container, Mapping, Sequence
from dataclasses import dataclass, replace
from shlex import quote
from unicodedata import category, normalize

from dcnr.base.name_lists import nearest
from dcnr.errors import InvalidData, UsageError
from dcnr.model.analysis import analyse
from dcnr.model.graph import CostSpec, Definition, InputSpec, Position
from dcnr.model.model import Model
from dcnr.model.recipe.dataset import Column, listed

Pairs = tuple[tuple[str, str], ...]
"""Sorted pairs of an input name or cost target and the dataset column that it reads."""
RANGE = ".."
"""Separator in a range of columns, as in ``a..d``."""
Wanted = Mapping[str, str | Sequence[str]]
"""A user's choices, by input or target: the name of a column, or several that become one, as ``"a..d"`` and ``["a", "b"]``."""
_NO_FEATURES = ("id", "index", "label", "class", "target", "y")
"""Frequent names of columns that hold ids or targets, and so are unlikely to be a model's input."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Choice:
    columns: Pairs
    """The chosen columns that differ from the model file, as ``Recipe.columns`` keeps them."""
    remarks: tuple[str, ...]
    """A warning for each column that was chosen although neither the model file nor the user names it."""


def spelled(name: str, names: Collection[str]) -> str:
    """Returns the one of ``names`` that a user means by a column or field name, or ``name`` itself if none or several match. An exact match
    wins. Otherwise, Unicode normalization, letter case, the kind of spaces and invisible characters may differ."""
    if name in names:
        return name
    for form in (lambda text: normalize("NFC", text), _folded):
        key = form(name)
        if matches := [other for other in names if form(other) == key]:
            return matches[0] if len(matches) == 1 else name
    return name


def _folded(name: str) -> str:
    visible = "".join(character for character in name if category(character) != "Cf")
    return " ".join(normalize("NFC", visible.casefold()).split())


def reading(model: Model, columns: Pairs) -> Model:
    """Returns the model with its inputs and loss targets bound to the given dataset columns. The model's id stays."""
    return replace(model, definition=applied(model.definition, columns)) if columns else model


def applied(definition: Definition, columns: Pairs) -> Definition:
    """Returns the definition with its inputs and costs reading the given columns."""
    if not columns:
        return definition
    mapping = dict(columns)
    return replace(
        definition,
        inputs=tuple(replace(entry, column=mapping.get(entry.name, entry.column)) for entry in definition.inputs),
        costs=tuple(replace(cost, target=mapping.get(cost.target, cost.target)) for cost in definition.costs),
    )


def described(source: str, columns: Sequence[Column]) -> str:
    """Lists the columns with dtypes and shapes for an error message; ``source`` names the data."""
    return f"{source} has {listed(f'{c.name} {c.dtype} {list(c.shape)}' for c in columns)}"


def made_of_several(columns: Wanted) -> Wanted:
    """Returns those of the user's choices that combine several columns into one."""
    return {name: given for name, given in columns.items() if not isinstance(given, str) or RANGE in given}


def missing(
    what: str, name: str, column: str, dtype: str, shape: Sequence[int], has: str, data: AvailableColumns
) -> str:
    """Returns the error message for a missing column. ``name``: the input or target, as in ``--column``. ``has``: from :func:`described`."""
    remedy = data.remedy(name, column, dtype, shape)
    return f"{what}: column {column!r} is missing, expected {dtype} {list(shape)}; {has}. {remedy}"


@dataclass(frozen=True, slots=True, kw_only=True)
class AvailableColumns:
    """The columns that the user's data offer, from which a remedy for a missing column is suggested."""

    columns: Sequence[Column]
    text: Sequence[str] = ()
    """Columns that are left out because they contain text."""
    read: Container[str] = ()
    """Columns that another input or cost already reads."""
    stored: bool = True
    """Whether the data are a stored dataset, whose columns can no longer be combined."""
    convertible: bool = False
    """Whether columns can still get other dtypes."""

    def remedy(self, name: str, column: str, dtype: str, shape: Sequence[int], fitting: Sequence[str] = ()) -> str:
        """Suggests a flag for the input or target ``name``, which should read ``column``. ``fitting``: the candidate columns."""
        if fitting:
            return f"Name it with --column {quote(f'{name}=COLUMN')}"
        if column in self.text:
            return f"Column {column!r} contains text: --classes {quote(column)} numbers its values"
        count = math.prod(shape)
        if count > 1 and all(c.shape != tuple(shape) for c in self.columns) and (span := self._neighbours(count)):
            option = f"--column {quote(f'{name}={span}')}"
            add = f"add the files with `dcnr data add FILE {option}`" if self.stored else f"add {option}"
            return f"To read {count} columns as one, {add}"
        if self.text and dtype == "int64" and not shape:
            text = self.text[-1]
            return f"If {text!r} is meant, which contains text, add --classes {quote(text)} --column {quote(f'{name}={text}')}"
        return f"If one of them is meant, name it with --column {quote(f'{name}=COLUMN')}"

    def _neighbours(self, count: int) -> str:
        """Returns a plausible range of ``count`` adjacent scalar columns, or '' if there is none."""
        runs = [self.columns[first : first + count] for first in range(len(self.columns) - count + 1)]
        runs = [run for run in runs if not any(c.shape or c.name in self.read for c in run)]
        # Columns that are alike probably belong together.
        traits: tuple[Callable[[Column], object], ...] = (
            lambda c: "".join(letter for letter in c.name if not letter.isdigit()),
            lambda c: c.dtype,
            lambda c: c.name.lower() in _NO_FEATURES,
        )
        for trait in traits:
            alike = [run for run in runs if len(set(map(trait, run))) == 1]
            if len(alike) == 1:
                runs = alike
                break
        # The last column is often the target.
        run = runs[-2:][0] if runs else ()
        return f"{run[0].name}{RANGE}{run[-1].name}" if run else ""


def misfit(what: str, column: Column, dtype: str, shape: Sequence[int], has: str) -> str:
    """Error message for a column of the wrong dtype or shape. ``what``: the input or loss that reads it. ``has``: the columns' list."""
    # If only the dtype differs, as for the integers of a csv, which are int64, it can be converted.
    hint = ""
    if column.shape == tuple(shape):
        hint = f"; add it with --dtype {quote(f'{column.name}={dtype}')}"
    elif converts(column, dtype, shape):
        hint = "; `dcnr train` gives it this shape if --data names the files and not the dataset"
    return f"{what}: found column {column.name!r} of {column.dtype} {list(column.shape)}, expected {dtype} {list(shape)}; {has}{hint}"


def converts(column: Column, dtype: str, shape: Sequence[int]) -> bool:
    """Whether a column needs a conversion: to another dtype (if its values allow), or from a flat shape with as many elements."""
    if column.shape == tuple(shape):
        return column.dtype != dtype
    return len(column.shape) < 2 and math.prod(column.shape) == math.prod(shape)


def choose(
    definition: Definition,
    columns: Sequence[Column],
    *,
    source: str,
    text: bool,
    wanted: Mapping[str, str],
    convertible: bool = False,
    left_out: Sequence[str] | None = None,
) -> Choice:
    """Choose columns for ``definition``, which must be analyzed. ``wanted``: the user's choices, by input or target. ``convertible``:
    columns can still be converted to other dtypes. ``left_out``: the columns of new data that were dropped because they contain text.

    An input reads exactly the column that its file names. One that names none reads the column of its own name, or else the only one with
    its dtype and shape that nothing else reads. It is not known whether the file of a stored model names a column, so such an input reads
    another one only in text, which has only one that can be meant.

    A cost reads its target. One without a target reads ``targets``, or else the only column of its dtype and shape that no input reads.

    Raises :class:`InvalidData` if a column is missing or ambiguous, and :class:`UsageError` for an unknown name in ``wanted``.
    """
    names, has = [column.name for column in columns], described(source, columns)
    composed = {normalize("NFC", name): name for name in names}

    def known(column: str) -> str:
        """The dataset's name for a column, because the same letters can be spelled in two ways."""
        return composed.get(normalize("NFC", column), column)

    wanted = {name: spelled(column, names) for name, column in wanted.items()}
    _check_wanted(definition, names, has, wanted)
    inputs: dict[str, InputSpec] = {}
    for entry in definition.inputs:
        # Entries of one name are one tensor. If one of them names its column, it counts for all.
        if entry.column_given or entry.name not in inputs:
            inputs[entry.name] = entry
    reads = {name: wanted.get(name) or known(entry.column) for name, entry in inputs.items()}
    targets = {cost.name: wanted.get(cost.target) or known(cost.target) for cost in definition.costs}
    remarks: list[str] = []

    taken = {*reads.values(), *targets.values()}
    data = AvailableColumns(
        columns=columns, text=left_out or (), read=taken, stored=left_out is None, convertible=convertible
    )
    unnamed = [name for name, column in reads.items() if column not in names]
    for name in unnamed:
        entry = inputs[name]
        if entry.column_given or (entry.column_given is None and not (text and entry.column == name)):
            where = f"{_place(entry.at)}input {name!r}"
            raise InvalidData(missing(where, name, entry.column, entry.dtype, entry.shape, has, data))
    # If everything is read already, as by an autoencoder, an input shares its column.
    free = [column for column in columns if column.name not in taken] or columns
    for name in unnamed:
        entry = inputs[name]
        column = names[0] if text else _only(entry, [inputs[other] for other in unnamed], free, has, data)
        reads[name] = column
        remarks.append(
            f"input {name!r} reads column {column!r}, because it names none and there is no column {entry.column!r}. "
            f"--column {quote(f'{name}=COLUMN')} chooses another"
        )

    open_costs = [cost for cost in definition.costs if targets[cost.name] not in names and cost.target_given is False]
    if open_costs:
        column = _target(
            definition,
            open_costs,
            [column for column in columns if column.name not in reads.values()],
            has,
            data,
        )
        for cost in open_costs:
            targets[cost.name] = column
            remarks.append(
                f"cost {cost.name!r} compares with column {column!r}, the only one that no input reads and that fits, because "
                f"it names no target. --column {quote(f'{cost.target}=COLUMN')} chooses another"
            )
    # For a stored dataset, a named column that is missing is refused later, with those of a wrong dtype or shape.
    absent = next((cost for cost in definition.costs if not data.stored and targets[cost.name] not in names), None)
    if absent is not None:
        dtype, shape = _needs(definition)[absent.name]
        what = f"cost {absent.name!r}"
        raise InvalidData(missing(what, absent.target, targets[absent.name], dtype, shape, has, data))
    return Choice(columns=_pairs(definition, reads, targets), remarks=tuple(remarks))


def _only(
    entry: InputSpec, unnamed: Sequence[InputSpec], free: Sequence[Column], has: str, data: AvailableColumns
) -> str:
    """Infers the dataset column of a model input that names none: the only fitting one in ``free``. ``unnamed``: all such inputs."""
    what = f"{_place(entry.at)}input {entry.name!r}"
    fitting = _fitting(what, free, entry.dtype, entry.shape, has, data.convertible)
    rivals = [other.name for other in unnamed if (other.dtype, other.shape) == (entry.dtype, entry.shape)]
    if len(fitting) == len(rivals) == 1:
        return fitting[0]
    kind = f"{entry.dtype} {list(entry.shape)}"
    if len(rivals) > 1:
        problem = f"inputs {', '.join(map(repr, rivals))} name no columns and all need {kind}"
    else:
        problem = f"{what} names no column: expected {entry.column!r} or exactly one of {kind} that nothing else reads"
    remedy = data.remedy(entry.name, entry.column, entry.dtype, entry.shape, fitting)
    raise InvalidData(f"{problem}, found {_found(fitting)}; {has}. {remedy}")


def _target(
    definition: Definition, costs: Sequence[CostSpec], free: Sequence[Column], has: str, data: AvailableColumns
) -> str:
    """Infers the common target column of the losses that name none: the only fitting one in ``free``."""
    every = _needs(definition)
    needs = {cost.name: every[cost.name] for cost in costs}
    first = costs[0]
    if len(set(needs.values())) > 1:
        listing = ", ".join(f"{name!r} needs {dtype} {list(shape)}" for name, (dtype, shape) in needs.items())
        raise InvalidData(
            f"{_place(first.at)}costs name no targets and need different columns: {listing}; {has}. Name them in the model "
            "file with the key target"
        )
    dtype, shape = needs[first.name]
    what = f"{_place(first.at)}cost {first.name!r}"
    fitting = _fitting(what, free, dtype, shape, has, data.convertible)
    if len(fitting) == 1:
        return fitting[0]
    raise InvalidData(
        f"{what} names no target: expected a column {first.target!r} or exactly one of {dtype} {list(shape)} that no input "
        f"reads, found {_found(fitting)}; {has}. {data.remedy(first.target, first.target, dtype, shape, fitting)}"
    )


def _needs(definition: Definition) -> dict[str, tuple[str, tuple[int, ...]]]:
    """The dtype and shape of the targets of each cost."""
    targets = analyse(definition).cost_targets()
    return {cost.name: (spec.dtype, spec.shape) for cost, spec in zip(definition.costs, targets, strict=True)}


def _fitting(
    what: str, free: Sequence[Column], dtype: str, shape: Sequence[int], has: str, convertible: bool
) -> list[str]:
    """Returns the candidate columns for a dtype and shape. Integers also count as floats: one column of prices has 300, another 299.99.
    Raises :class:`InvalidData` if the only one needs a conversion and is not ``convertible``."""
    near = [column for column in free if column.shape == tuple(shape)]
    fitting = [column for column in near if column.dtype in (dtype, "int64")]
    if not fitting or (convertible and dtype != "int64" and all(column.dtype != dtype for column in near)):
        fitting = near
    if len(fitting) == 1 and fitting[0].dtype != dtype and not (convertible and converts(fitting[0], dtype, shape)):
        raise InvalidData(misfit(what, fitting[0], dtype, shape, has))
    return [column.name for column in fitting]


def _found(names: Sequence[str]) -> str:
    return listed(map(repr, names)) or "none"


def _check_wanted(definition: Definition, names: Sequence[str], has: str, wanted: Mapping[str, str]) -> None:
    known = dict.fromkeys([*(i.name for i in definition.inputs), *(cost.target for cost in definition.costs)])
    for name, column in wanted.items():
        if name not in known:
            raise UsageError(
                f"column {name}={column}: model {definition.name!r} has no input and no target {name!r}, "
                f"expected {nearest(name, tuple(known))}"
            )
        if column not in names:
            several = RANGE in column or "," in column
            option = f"--column {quote(f'{name}={column}')}"
            hint = f". `dcnr data add FILE {option}` makes one column of several" if several else ""
            raise InvalidData(f"column {name}={column}: there is no column {column!r}; {has}{hint}")


def _pairs(definition: Definition, reads: Mapping[str, str], targets: Mapping[str, str]) -> Pairs:
    """Returns the chosen dataset columns that differ from the model file's. Raises :class:`UsageError` if a name would need two."""
    changed = {i.name: reads[i.name] for i in definition.inputs if i.column != reads[i.name]}
    changed |= {cost.target: targets[cost.name] for cost in definition.costs if cost.target != targets[cost.name]}
    pairs = tuple(sorted(changed.items()))
    mapped = applied(definition, pairs)
    wrong = [entry.name for entry in mapped.inputs if entry.column != reads[entry.name]]
    wrong += [
        old.target for old, new in zip(definition.costs, mapped.costs, strict=True) if new.target != targets[old.name]
    ]
    if wrong:
        raise UsageError(
            f"{wrong[0]!r} is the name of an input and the target of a cost, which read different columns here: "
            "give the input another name in the model file"
        )
    return pairs


def _place(at: Position | None) -> str:
    return f"{at}: " if at is not None else ""
