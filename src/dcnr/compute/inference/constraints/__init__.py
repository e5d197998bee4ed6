"""Constrained decoding with llguidance: JSON schemas as grammars, and the token masks of a completion."""

from functools import cache
from importlib import metadata


@cache
def constraints_feature() -> str:
    """The PNode feature that stands for the installed version of llguidance. Clients ask for :data:`~dcnr.model.requests.CONSTRAINTS`."""
    return f"llguidance-{metadata.version('llguidance')}"
