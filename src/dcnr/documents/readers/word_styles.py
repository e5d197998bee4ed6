"""Resolves the inherited formatting and the automatic numbers of a DOCX file (ECMA-376, part 1, 17.7 and 17.9)."""

from __future__ import annotations

import re
from collections import defaultdict

from lxml.etree import _Element as Element

from dcnr.documents.readers.lists import Nesting
from dcnr.documents.readers.office import OFF, QUOTE_STYLE, Properties, value
from dcnr.documents.readers.typography import advance, bullet, integer, numeral

_VALUE_ATTRIBUTES = {"rFonts": "ascii", "shd": "fill"}
_INDENTS = {"left": "indent", "start": "indent", "hanging": "hanging", "firstLine": "firstLine"}
_CHARACTER_TWIPS = 100
_LEVEL_TWIPS, _HANGING_TWIPS = 720, 360
"""Word's usual indentation of a list's text for each level, and the distance by which the marker stands before it."""
_NUMERALS = {
    **{"decimal": "1", "decimalFullWidth": "1", "decimalZero": "01", "decimalEnclosedCircle": "①", "none": ""},
    **{"lowerLetter": "a", "upperLetter": "A", "lowerRoman": "i", "upperRoman": "I"},
    **{"russianLower": "а", "russianUpper": "А"},
    **dict.fromkeys(
        ("chineseCounting", "chineseCountingThousand", "japaneseCounting", "taiwaneseCountingThousand"), "一"
    ),
}


def properties(element: Element, *paths: str) -> Properties:
    """Returns the values of the elements at ``paths`` by their tags."""
    elements = (one for path in paths for one in element.iterfind(path))
    settings: Properties = {}
    for setting in elements:
        settings[setting.tag] = setting.get(_VALUE_ATTRIBUTES.get(setting.tag, "val"), "on")
        if setting.tag == "ind":  # Each of its attributes is inherited on its own.
            settings |= {_INDENTS[name]: twips for name, twips in setting.items() if name in _INDENTS}
    return settings


def is_on(settings: Properties, name: str) -> bool:
    return settings.get(name, "off") not in OFF


def first_line_indent(paragraph: Properties) -> float:
    """Returns the indentation of a paragraph's first line in characters."""
    twips = integer(paragraph.get("indent")) + integer(paragraph.get("firstLine")) - integer(paragraph.get("hanging"))
    return 0 if paragraph.get("jc") in ("center", "right", "end") else twips / _CHARACTER_TWIPS


def resolved_styles(root: Element) -> dict[str, Properties]:
    """Returns the properties of each style, with those that it inherits. The default style of paragraphs has the id ''."""
    own = {}
    for style in root.iterfind("style"):
        settings = own[style.get("styleId")] = properties(style, "basedOn", "rPr/*", "pPr/*", "pPr/numPr/*")
        settings |= {part.get("type"): "on" for part in style.iterfind("tblStylePr")}  # Such as a table's "firstRow".
        if heading := re.fullmatch(r"(?i)title|heading (\d)", value(style, "name/@val")):
            settings["outlineLvl"] = str(integer(heading[1]) - 1)
        elif value(style, "name/@val").lower() == "subtitle":
            settings["outlineLvl"] = ""
        elif QUOTE_STYLE.fullmatch(value(style, "name/@val")):
            settings["quotation"] = "on"
    resolved = {}
    for name in own:
        chain = [name]
        while (parent := own[chain[-1]].get("basedOn")) in own and parent not in chain:
            chain.append(parent)
        resolved[name] = {key: setting for one in reversed(chain) for key, setting in own[one].items()}
    return resolved | {"": resolved.get(value(root, "style[@type='paragraph'][@default='1']/@styleId"), {})}


class Numbering:
    """Counts the paragraphs of lists. Lists with the same abstract definition share their counters."""

    def __init__(self, root: Element) -> None:
        self.is_exact = True
        """False once digits have stood in for an unknown format."""
        self._levels: dict[str, dict[int, Properties]] = {}
        self._restarts: dict[tuple[str, int], int] = {}
        self._counts: dict[str, dict[int, int]] = {}
        shared: dict[Element, dict[int, int]] = defaultdict(dict)
        abstracts = {one.get("abstractNumId"): one for one in root.iterfind("abstractNum")}
        by_style = {one.get("val"): one.getparent() for one in root.iterfind("abstractNum/styleLink")}
        for instance in root.iterfind("num"):
            key, abstract = instance.get("numId"), abstracts.get(value(instance, "abstractNumId/@val"), instance)
            abstract = by_style.get(value(abstract, "numStyleLink/@val"), abstract)
            self._counts[key] = shared[abstract]
            self._levels[key] = {
                integer(one.get("ilvl")): properties(one, "*", "rPr/*", "pPr/ind", "*/Fallback/*")
                for one in (*abstract.iter("lvl"), *instance.iter("lvl"))
            }
            for override in instance.iter("startOverride"):
                self._restarts[key, integer(value(override, "../@ilvl"))] = integer(override.get("val"))

    def depth(self, paragraph: Properties, own: Properties, nesting: Nesting, *, is_item: bool) -> int:
        """Returns a paragraph's depth in a list. It follows the indentation, as a nested list may be the first level of another.

        ``own`` are the properties that the paragraph does not inherit.
        """
        if not is_item:
            return nesting.paragraph(integer(paragraph.get("indent")) / _CHARACTER_TWIPS)
        levels, index = self._level(paragraph)
        settings = paragraph | levels[index] | own
        indent = integer(settings.get("indent"), _LEVEL_TWIPS * (index + 1))
        return nesting.item((indent - integer(settings.get("hanging"), _HANGING_TWIPS)) / _CHARACTER_TWIPS, str(index))

    def _level(self, paragraph: Properties) -> tuple[dict[int, Properties], int]:
        """Returns the levels of a paragraph's list, and the index of its own."""
        levels = self._levels.get(paragraph.get("numId", ""), {})
        linked = (depth for depth, level in levels.items() if level.get("pStyle", "") == paragraph.get("pStyle"))
        return levels, integer(paragraph.get("ilvl"), next(linked, 0))

    def label(self, paragraph: Properties) -> str:
        """Counts a paragraph, and returns its bullet or number, such as "§ 3" or "2.1"."""
        key = paragraph.get("numId", "")
        levels, depth = self._level(paragraph)
        if depth not in levels:
            return ""
        level, counts = levels[depth], self._counts[key]
        continued = {
            one: n for one, n in counts.items() if integer(levels.get(one, {}).get("lvlRestart"), one) <= depth < one
        }
        advance(counts, depth, integer(level.get("start")))
        counts |= continued | {depth: self._restarts.pop((key, depth), counts[depth])}
        if level.get("numFmt") == "bullet":
            character = level.get("lvlText", "").strip()
            return character and bullet(character, level.get("rFonts", ""))

        def number(placeholder: re.Match[str]) -> str:
            index = int(placeholder[1]) - 1
            named = levels.get(index, {})
            kind = "decimal" if is_on(level, "isLgl") else named.get("numFmt", "decimal")
            self.is_exact &= kind in _NUMERALS
            return numeral(counts.setdefault(index, integer(named.get("start"))), _NUMERALS.get(kind, "1"))

        return "" if is_on(level, "vanish") else re.sub(r"%(\d)", number, level.get("lvlText", ""))
