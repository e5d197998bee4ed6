"""Flags that are generated from the declarations of training and PNode options, and the grouping of a command's flags under headings."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from copy import copy
from dataclasses import fields
from functools import wraps
from typing import Annotated, Any, get_args, get_type_hints

import typer

from dcnr.client.train_options import TrainOptions
from dcnr.model.recipe.options import options_of
from dcnr.pnode.process.options import PNodeOptions

Command = Callable[..., None]
TRAINING = options_of(TrainOptions)
PNODE = {one.metadata["name"] or one.name: one for one in fields(PNodeOptions) if one.metadata}
"""The fields of a PNode's options that are flags, by the name of the flag."""


def training_flags(*names: str) -> Callable[[Command], Command]:
    """Adds the named training options to a command, which gets their values as ``**options``."""
    return adding([*map(_training_flag, names)])


def pnode_flags(
    command: str, *, remembered: bool = False, **changes: Mapping[str, Any]
) -> Callable[[Command], Command]:
    """Adds the PNode options of ``dcnr COMMAND`` to its function, which gets their unparsed values as ``**flags``.

    ``remembered``: a flag that is not given is ``None``, and switches can be negated. ``changes``: other arguments of ``typer.Option``
    for some flags, such as a help text, or ``negatable`` for a single switch.
    """
    names = (name for name, one in PNODE.items() if command in one.metadata["commands"])
    return adding([_pnode_flag(name, remembered, changes.get(name, {})) for name in names])


def pnode_keywords(flags: Mapping[str, Any]) -> dict[str, Any]:
    """Parses the values of :func:`pnode_flags` into keywords of ``run_pnode``. Raises :class:`UsageError`."""
    keywords = {}
    for name, value in flags.items():
        declared, parse = PNODE[name], PNODE[name].metadata["parse"]
        if value is None:
            keywords[declared.name] = declared.default
        else:
            keywords[declared.name] = parse(value, spelled(name)) if parse else value
    return keywords


def spelled(name: str) -> str:
    """The flag of a parameter: ``--cache-limit`` for ``cache_limit``."""
    return f"--{name.replace('_', '-')}"


def headings(table: Mapping[str, str]) -> Callable[[Command], Command]:
    """Orders a command's help by ``table``, which maps each heading to the names of its parameters, separated by spaces. Training options
    follow under their declared heading. All other parameters come last, under "Options"."""

    def decorate(command: Command) -> Command:
        rest, grouped = dict(inspect.signature(command, eval_str=True).parameters), []
        for heading, names in table.items():
            declared = [name for name, one in TRAINING.items() if one.metadata["heading"] == heading and name in rest]
            for one in map(rest.pop, (*names.split(), *declared)):
                kind, flag = get_args(one.annotation)
                flag = copy(flag)  # Other commands may share it.
                flag.rich_help_panel = heading
                grouped.append(one.replace(annotation=Annotated[kind, flag]))
        return _with_parameters(command, [*grouped, *rest.values()])

    return decorate


def _training_flag(name: str) -> inspect.Parameter:
    declared, about = TRAINING[name], TRAINING[name].metadata
    kind = {"int": int, "float": float, "str": str, "bool": bool}[str(declared.type).removesuffix(" | None")]
    shown = f" Default: {declared.default}." if about["unset"] and declared.default else ""
    flag = typer.Option(spelled(name), help=about["help"] + shown, **about["flag"])
    return parameter(name, kind, None if about["unset"] else declared.default, flag)


def _pnode_flag(name: str, remembered: bool, changes: Mapping[str, Any]) -> inspect.Parameter:
    declared, shown = PNODE[name], {**PNODE[name].metadata["flag"], **changes}
    kind = str if declared.metadata["parse"] or declared.default is None else type(declared.default)
    default = shown.pop("default", None if kind is str else declared.default)
    negation = f"/{spelled(f'no_{name}')}" if shown.pop("negatable", remembered) and kind is bool else ""
    return parameter(name, kind, None if remembered else default, typer.Option(spelled(name) + negation, **shown))


def parameter(name: str, kind: Any, default: object, flag: object) -> inspect.Parameter:
    """The parameter of a command for the ``typer.Option`` ``flag``."""
    annotation = Annotated[kind | None if default is None else kind, flag]  # type: ignore[valid-type]
    return inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=default, annotation=annotation)


def adding(generated: list[inspect.Parameter]) -> Callable[[Command], Command]:
    """Returns a decorator that replaces the ``**`` parameter of a command by ``generated``."""

    def decorate(command: Command) -> Command:
        *own, _rest = inspect.signature(command, eval_str=True).parameters.values()
        return _with_parameters(command, [*own, *generated])

    return decorate


def flag_group(name: str) -> Callable[[Command], Command]:
    """Makes a flag of each field of the dataclass that is a command's parameter ``name``, and passes an instance."""

    def decorate(command: Command) -> Command:
        own = dict(inspect.signature(command, eval_str=True).parameters)
        group = own.pop(name).annotation
        hints = get_type_hints(group, include_extras=True)
        flags = [flag.replace(annotation=hints[flag.name]) for flag in inspect.signature(group).parameters.values()]

        @wraps(command)
        def grouped(**values: Any) -> None:
            values[name] = group(**{flag.name: values.pop(flag.name) for flag in flags})
            command(**values)

        return _with_parameters(grouped, [*own.values(), *flags])

    return decorate


def _with_parameters(command: Command, parameters: list[inspect.Parameter]) -> Command:
    """Sets the signature from which Typer makes the flags."""
    command.__signature__ = inspect.Signature([one.replace(kind=one.KEYWORD_ONLY) for one in parameters])  # type: ignore[attr-defined]
    command.__annotations__ = {one.name: one.annotation for one in parameters}
    return command
