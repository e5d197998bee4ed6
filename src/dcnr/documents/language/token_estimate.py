"""Estimates the length of a text in tokens."""

from __future__ import annotations

import re

TOKEN_BYTES = 4
"""Assumed UTF-8 bytes per token."""
_COSTLY = re.compile(r"[0-9\u2e80-\U0010ffff]")
"""Digits and East Asian characters, which take more tokens than their bytes suggest."""
_COSTLY_EXTRA_BYTES = 2


def tokens(text: str) -> float:
    """Estimates tokens without a tokenizer, as the base model can change: from UTF-8 bytes, with more for digits and East Asian scripts."""
    return (len(text.encode()) + _COSTLY_EXTRA_BYTES * len(_COSTLY.findall(text))) / TOKEN_BYTES
