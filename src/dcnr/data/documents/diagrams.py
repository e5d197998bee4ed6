"""Reads the arrows of a flow chart, which say what follows from what: ``Storm warning? → Yes → Stay ashore``."""

from __future__ import annotations

import re

from lxml.etree import _Element as Element

from dcnr.data.documents.office import value

ARROW = "<x-unread>arrows</x-unread>"
"""The translation of an arrow that is not read."""
_LEGACY_ARROW = re.compile(r"#_x0000_t(13|6[6-9]|70)")
"""The types of Word's older shapes that are arrows."""


def is_arrow(element: Element) -> bool:
    """Whether the properties of an Open XML shape, or a shape or stroke in Word's older format, draw a connection."""
    heads = element.xpath("ln/headEnd/@type|ln/tailEnd/@type|@startarrow|@endarrow")
    is_glued = element.xpath("..//stCxn and ..//endCxn") and element.tag == "spPr"
    is_shaped = "arrow" in value(element, "prstGeom/@prst").lower()
    is_legacy = _LEGACY_ARROW.fullmatch(element.get("type", ""))
    return bool(set(heads) - {"none"} or is_glued or is_shaped or is_legacy)
