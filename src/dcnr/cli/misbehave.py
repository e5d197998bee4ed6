"""``--misbehave``: the option with which `dcnr pnode` and `dcnr join` give wrong results on purpose."""

from __future__ import annotations

from typing import Annotated

import typer

from dcnr.errors import UsageError
from dcnr.pnode.audit.misbehavior_names import TEXTS

MisbehaveOption = Annotated[
    list[str] | None,
    typer.Option(
        metavar="KIND",
        help=f"Only on a test network: give wrong results on purpose. One of {', '.join(TEXTS)}. Can be repeated.",
    ),
]


def parse_misbehaviors(given: list[str] | None) -> tuple[str, ...]:
    """Returns the kinds of ``--misbehave``. Raises :class:`UsageError` for an unknown one."""
    for kind in given or ():
        if kind not in TEXTS:
            raise UsageError(f"--misbehave {kind}: expected one of {', '.join(TEXTS)}")
    return tuple(given or ())
