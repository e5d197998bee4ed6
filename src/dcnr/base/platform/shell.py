"""Commands in messages, written for the user's shell: PowerShell on Windows, a POSIX shell elsewhere."""

from __future__ import annotations

import re
import shlex
import sys


def quote_powershell(word: str) -> str:
    """Quotes an argument for PowerShell, to which commas and ``@`` are operators, and typographic apostrophes are quotes."""
    if re.fullmatch(r"[A-Za-z][\w=:./\\-]*", word):  # A word such as 1kb would be a number.
        return word
    return "'" + re.sub("(['‘’‚‛])", r"\1\1", word) + "'"


def quote(word: str) -> str:
    """Quotes an argument for this system's shell."""
    return quote_powershell(word) if sys.platform == "win32" else shlex.quote(word)


def command_line(program: str, *arguments: str) -> str:
    """Returns the line that runs a program in this system's shell. On Windows it also suits cmd, unless the program needs quotes."""
    if sys.platform != "win32":
        return shlex.join((program, *arguments))
    # cmd has only double quotes. PowerShell runs a quoted program only after an ampersand.
    words = [word if re.fullmatch(r"[\w=:./\\-]+", word) else f'"{word}"' for word in arguments]
    quoted = quote_powershell(program)
    return " ".join((program if quoted == program else f"& {quoted}", *words))
