"""Keeps text from models, files and peers from controlling the terminal on which it is shown."""

from __future__ import annotations

import re

_CONTROL = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f]")
"""The C0 and C1 control characters, except tab and line feed."""


def escape_controls(text: str) -> str:
    """Show control characters as ``\\u001b``. JSON stays valid and keeps its value."""
    return _CONTROL.sub(lambda match: f"\\u{ord(match[0]):04x}", text)


def strip_controls(text: str, keep: str = "") -> str:
    """Remove the control characters that are not in ``keep``, for generated text that people read."""
    return _CONTROL.sub(lambda match: match[0] if match[0] in keep else "", text)
