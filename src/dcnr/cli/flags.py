"""Flags that are generated from the declarations of training options, and the grouping of a command's flags under headings."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from copy import copy
from typing import Annotated, Any, get_args

import typer

from dcnr.client.train_options import TrainOptions
from dcnr.session.options import options_of

Command = Callable[..., None]
TRAINING = options_of(TrainOptions)


def training_flags(*names: str) -> Callable[[Command], Command]:
    """Adds the named training options to a command, which gets their values as ``**options``."""

    def decorate(command: Command) -> Command:
        *own, _options = inspect.signature(command, eval_str=True).parameters.values()
        return _with_parameters(command, [*own, *map(_flag, names)])

    return decorate


def headings(table: Mapping[str, str]) -> Callable[[Command], Command]:
    """Orders a command's help by ``table``, which maps each heading to the names of its parameters, separated by spaces. Training options
    follow under their declared heading. All other parameters come last, under "Options"."""

    def decorate(command: Command) -> Command:
        rest, grouped = dict(inspect.signature(command, eval_str=True).parameters), []
        for heading, names in table.items():
            declared = [name for name, one in TRAINING.items() if one.metadata["heading"] == heading and name in rest]
            for parameter in map(rest.pop, (*names.split(), *declared)):
                kind, flag = get_args(parameter.annotation)
                flag = copy(flag)  # Other commands may share it.
                flag.rich_help_panel = heading
                grouped.append(parameter.replace(annotation=Annotated[kind, flag]))
        return _with_parameters(command, [*grouped, *rest.values()])

    return decorate


def _flag(name: str) -> inspect.Parameter:
    declared, about = TRAINING[name], TRAINING[name].metadata
    kind: Any = {"int": int, "float": float, "str": str, "bool": bool}[str(declared.type).removesuffix(" | None")]
    default = None if about["unset"] else declared.default
    shown = f" Default: {declared.default}." if about["unset"] and declared.default else ""
    flag = typer.Option(f"--{name.replace('_', '-')}", help=about["help"] + shown, **about["flag"])
    annotation = Annotated[kind | None if default is None else kind, flag]  # type: ignore[valid-type]
    return inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=default, annotation=annotation)


def _with_parameters(command: Command, parameters: list[inspect.Parameter]) -> Command:
    """Sets the signature from which Typer makes the flags."""
    command.__signature__ = inspect.Signature([one.replace(kind=one.KEYWORD_ONLY) for one in parameters])  # type: ignore[attr-defined]
    command.__annotations__ = {one.name: one.annotation for one in parameters}
    return command
