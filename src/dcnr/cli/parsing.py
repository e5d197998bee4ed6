"""Parsers and validators of command-line values. All functions raise :class:`~dcnr.errors.UsageError`."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Iterable
from inspect import signature
from pathlib import Path
from typing import TYPE_CHECKING, Any

from dcnr.base.decoding import decoded
from dcnr.base.limits import GROUP_SECRET_DIGITS
from dcnr.community.membership.invite import SCHEME, Invite, is_invite, parse_invite
from dcnr.errors import UsageError
from dcnr.model.graph import Definition
from dcnr.model.recipe.recipe import OPTIMIZERS, Optimizer
from dcnr.runtime.home.addresses import hide_argument, parse_listen

if TYPE_CHECKING:
    from dcnr.model.model import Model


def typed_invite(text: str) -> Invite:
    """Parses an invite, and hides its secret key from the process list."""
    invite = parse_invite(text)
    if invite.join_key:
        hide_argument(text.partition("#")[2])
    return invite


def read_invite(text: str) -> Invite:
    """An invite that was typed, or is in a file or in the standard input (-). Raises :class:`UsageError`, ``OSError``."""
    if text == "-":
        return parse_invite(decoded(sys.stdin.buffer.read(), errors="replace")[0])
    if is_invite("".join(text.split())):
        return typed_invite(text)
    if not os.path.isfile(text):
        raise UsageError(f"an invite begins with {SCHEME}, found {text[:40]!r}, which is no file either")
    return parse_invite(decoded(Path(text).read_bytes(), errors="replace")[0])


def parse_group(code: str, lead: str | None) -> tuple[str, str]:
    """Parses ``--group`` into the secret and the leader's address, and hides the secret from the process list."""
    if lead:
        raise UsageError("a machine leads a group (--lead) or joins one (--group), not both")
    secret, _, address = code.partition("@")
    if not re.fullmatch(f"[0-9a-f]{{{GROUP_SECRET_DIGITS}}}", secret):
        raise UsageError("--group takes SECRET@HOST:PORT, as a PNode with --lead prints it")
    hide_argument(secret)
    return secret, parse_listen(address, "--group SECRET@")


def parse_columns(given: Iterable[str]) -> dict[str, str | list[str]]:
    """Parses the values of ``--column NAME=COLUMN,...``. A column without ``NAME=`` is added to the preceding name."""
    by_name: dict[str, list[str]] = {}
    for text in given:
        last = ""
        for part in map(str.strip, text.split(",")):
            name, mark, column = part.partition("=")
            if last and part and not mark:
                by_name[last].append(part)
                continue
            if not name or not column:
                raise UsageError(f"--column: found {part!r}, expected NAME=COLUMN, as in x=input_ids")
            if by_name.setdefault(name, [column]) != [column]:
                raise UsageError(f"--column: found two columns for {name!r}, {by_name[name][0]!r} and {column!r}")
            last = name
    return {name: columns[0] if len(columns) == 1 else columns for name, columns in by_name.items()}


def read_model(text: str) -> Definition | str:
    """The definition in a model file, or the same text if it is a name. Raises the errors of the file."""
    from dcnr.client.connect import is_model_file
    from dcnr.model.io.yaml_file import load_definition

    return load_definition(Path(text)) if is_model_file(Path(text)) else text


def read_model_file(file: Path) -> Model:
    """Read and analyse a model file, without rewrites."""
    from dcnr.model.io.yaml_file import load_analysed

    if not file.is_file():
        raise UsageError(f"model file not found: {file}")
    return load_analysed(file)


def make_optimizer(kind: str, **options: float | str | None) -> Optimizer:
    """Builds the optimizer from its options; ``None`` means the Python API's default. Refuses an option that would have no effect."""
    if kind not in OPTIMIZERS:
        return Optimizer(kind=kind)  # The recipe refuses it, and says which there are.
    given: dict[str, Any] = {name: value for name, value in options.items() if value not in (None, "")}
    for name, value in given.items():
        takers = [taker for taker, make in OPTIMIZERS.items() if name in signature(make).parameters]
        if kind not in takers:
            raise UsageError(
                f"--{name} {value} has no effect with --optimizer {kind}: it applies to {', '.join(takers)}"
            )
    if betas := given.get("betas"):
        try:
            first, second = map(float, betas.split(","))
        except ValueError:
            raise UsageError(f"--betas takes two numbers separated by a comma, found {betas!r}") from None
        given["betas"] = (first, second)
    return OPTIMIZERS[kind](**given)
