"""Recognizes the PNodes that have no torch, and the models that they therefore cannot compute."""

from __future__ import annotations

from dcnr.ids import shared as shared
from dcnr.model.int8_base import INT8_CLASS
from dcnr.model.model import Model
from dcnr.protocol.messages.registration import Capabilities


def is_light(offered: Capabilities) -> bool:
    """Whether a PNode has no torch. It then announces the numeric class of an int8 base as its own, which no PNode with torch does."""
    return offered.numeric_class == INT8_CLASS


def lacks_torch(model: Model, offered: Capabilities) -> bool:
    """Whether a PNode cannot train, evaluate or audit ``model``, because that needs torch."""
    return is_light(offered) and not model.int8_base
