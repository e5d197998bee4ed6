"""``dcnr completion``: shell completion. On Tab, the script runs ``dcnr`` with :data:`VARIABLE` set, and Typer prints the candidates."""

from __future__ import annotations

import os
from typing import Annotated, Literal

import typer
import typer.completion

VARIABLE = "_DCNR_COMPLETE"


def completion(shell: Annotated[Literal["bash", "zsh", "fish"], typer.Argument(help="Your shell.")]) -> None:
    """Print the script that makes Tab complete commands and options.

    \b
    bash: add to ~/.bashrc:  eval "$(dcnr completion bash)"
    zsh:  add to ~/.zshrc, after compinit:  eval "$(dcnr completion zsh)"
    fish: add to ~/.config/fish/config.fish:  dcnr completion fish | source
    """
    typer.echo(typer.completion.get_completion_script(prog_name="dcnr", complete_var=VARIABLE, shell=shell))  # type: ignore[attr-defined]


def register_shells() -> None:
    """Lets Typer answer a completion script. Its own switch, ``add_completion``, would add an option that edits the user's files."""
    if VARIABLE in os.environ:
        typer.completion.completion_init()  # type: ignore[attr-defined]
