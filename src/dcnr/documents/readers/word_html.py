"""Restores the lists in the HTML of Word and Outlook, which write each item as a paragraph with a typed marker."""

from __future__ import annotations

import re

from lxml.etree import _Element as Element

from dcnr.documents.readers.typography import bullet

_LEVEL = re.compile(r"mso-list:\s*l\d+\s+level(\d)")
_MARKER = re.compile(r"mso-list:\s*Ignore")
_SYMBOL_FONT = re.compile(r"(?i)Symbol|Wingdings( \d)?")


def restore_lists(root: Element) -> None:
    """Turns the marker and the level of each such paragraph into the attributes of :mod:`~.rendering`."""
    for paragraph in root.xpath("//*[contains(@style, 'mso-list')]"):
        level = _LEVEL.search(paragraph.get("style", ""))
        markers = [span for span in paragraph.iter("span") if _MARKER.search(span.get("style", ""))]
        if not (level and markers):
            continue
        label = "".join(markers[0].itertext()).strip()
        if len(label) == 1 and not label.isdecimal():
            font = _SYMBOL_FONT.search(markers[0].getparent().get("style", ""))
            label = bullet(label, font[0] if font else "")
        markers[0].clear(keep_tail=True)
        paragraph.set("x-label", label)
        paragraph.set("x-depth", level[1])
