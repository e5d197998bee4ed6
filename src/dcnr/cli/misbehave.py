"""``--misbehave``: the option with which `dcnr pnode` and `dcnr join` give wrong results on purpose."""

from __future__ import annotations

import re
from typing import Annotated

import typer

from dcnr.errors import UsageError
from dcnr.pnode.audit.misbehavior_names import INFERENCE_KINDS, TEXTS

MisbehaveOption = Annotated[
    list[str] | None,
    typer.Option(
        metavar="KIND",
        help=f"Only on a test network: give wrong results on purpose. One of {', '.join(TEXTS)}. "
        "The last four take a period: stage:20 affects one response in 20. Can be repeated.",
    ),
]


def parse_misbehaviors(given: list[str] | None) -> tuple[str, ...]:
    """Returns the kinds of ``--misbehave``. Raises :class:`UsageError` for an unknown one."""
    for kind in given or ():
        name, colon, period = kind.partition(":")
        if name not in TEXTS:
            raise UsageError(f"--misbehave {kind}: expected one of {', '.join(TEXTS)}")
        if colon and not (name in INFERENCE_KINDS and re.fullmatch("[1-9][0-9]{0,8}", period)):
            raise UsageError(
                f"--misbehave {kind}: a period is a number of responses, as in stage:20, and only for {', '.join(INFERENCE_KINDS)}"
            )
    return tuple(given or ())
