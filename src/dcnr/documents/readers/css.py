"""Computes the CSS properties that decide what an HTML element says, from the page's own style sheets and attributes."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from typing import Any

import cssselect2
import tinycss2
from lxml.etree import _Element as Element

from dcnr.documents.readers.indentation import characters

Style = dict[str, str]
"""Values by property. Those of a pseudo-element have its name as a prefix: "before:content"."""

_DEFAULTS = """
address, article, aside, blockquote, caption, center, dd, details, dialog, div, dl, dt, fieldset, figcaption, figure, footer,
form, h1, h2, h3, h4, h5, h6, header, hr, legend, main, ol, p, pre, section, summary, table, td, th, tr, ul { display: block }
li { display: list-item }  button, label { display: inline-block }  [hidden], dialog:not([open]) { display: none }
del { text-decoration: line-through !important }  s, strike { text-decoration: line-through }
sup { vertical-align: super !important }  sub { vertical-align: sub !important }
input[type=checkbox], input[type=radio] { opacity: 1 !important; left: 0 !important }  x-box { background: unknown }
b, strong { font-weight: bold }  pre, textarea { white-space: pre }  ol { list-style: decimal }  ul { list-style: disc }
q::before, q::after { content: '"' }  rt::before { content: "(" }  rt::after { content: ")" }
p[x-depth] { white-space: break-spaces }  table { text-align: left !important }
"""
"""A browser's own style sheet. A rule is important if pages reset it only to draw the same meaning in another way."""
OFFSETS = "left", "top", "text-indent"
GAPS = "margin", "margin-left", "margin-right", "padding", "padding-left", "padding-right"
_COLORS = "color", "background"
_INHERITED = {
    *_COLORS,
    "visibility",
    "font-family",
    "font-size",
    "font-weight",
    "white-space",
    "list-style",
    "text-align",
}
"""A background counts as inherited, because it shows through."""
_PROPERTIES = {
    *_INHERITED,
    *OFFSETS,
    *GAPS,
    "float",
    "display",
    "opacity",
    "text-decoration",
    "vertical-align",
    "content",
}
_SHORTHANDS = {"text-decoration-line": "text-decoration", "list-style-type": "list-style", "font": "font-size"}
_SHORTHANDS |= {"background-color": "background", "background-image": "background"}
_ATTRIBUTES = {"face": "font-family", "type": "list-style", "color": "color", "bgcolor": "background"}
_ATTRIBUTES |= {"align": "text-align"}
"""The property that an attribute sets."""
_WIDE_SCREEN = re.compile(r"(?:only|all|screen|and|\(min-width:[^)]*\)|\s)*", re.IGNORECASE)


def computed_styles(root: Element) -> dict[Element, Style]:
    """Returns the style of each element on a wide screen."""
    sheets = [
        one.text or "" for one in root.xpath("//style[not(ancestor::noscript)]") if _applies(one.get("media", ""))
    ]
    defaults, authored = _default_matcher(), _matcher(sheets)
    styles: dict[Element, Style] = {}
    for wrapper in cssselect2.ElementWrapper.from_html_root(root).iter_subtree():
        element = wrapper.etree_element
        cascade = [one for *_, declarations in defaults.match(wrapper) for one in declarations]
        cascade += [(False, _ATTRIBUTES[name], value) for name, value in element.items() if name in _ATTRIBUTES]
        cascade += [one for *_, declarations in authored.match(wrapper) for one in declarations]
        if "style" in element.attrib:
            cascade += _declarations(element.get("style"))
        style = {name: value for name, value in styles.get(element.getparent(), {}).items() if name in _INHERITED}
        if element.tag in ("html", "body"):  # Pages hide these until their scripts have run.
            cascade = [one for one in cascade if one[1] in _COLORS]
        cascade.sort(key=lambda one: one[0])
        styles[element] = style | {name: value for _, name, value in cascade if value != "inherit"}
    return styles


def own_indent(style: Style) -> float:
    """Returns by how many characters an element indents its first line. A box with equal room on both sides does not."""
    indent = characters(style.get("text-indent"))
    for name in ("margin", "padding"):
        sides = style.get(name, "").split() or [""]
        right = sides[:2][-1]
        left = sides[3] if sides[3:] else right
        indent += max(0, characters(style.get(f"{name}-left", left)) - characters(style.get(f"{name}-right", right)))
    return indent


def _applies(media: str) -> bool:
    return any(map(_WIDE_SCREEN.fullmatch, media.split(",")))


@cache
def _default_matcher() -> cssselect2.Matcher:
    return _matcher([_DEFAULTS])


def _matcher(sheets: list[str]) -> cssselect2.Matcher:
    matcher = cssselect2.Matcher()
    for rule in (rule for sheet in sheets for rule in _rules(sheet)):
        if declarations := list(_declarations(rule.content)):
            with suppress(cssselect2.SelectorError):  # Browsers also skip a rule that they do not understand.
                for selector in cssselect2.compile_selector_list(rule.prelude):
                    prefix = f"{selector.pseudo_element}:" if selector.pseudo_element else ""
                    matcher.add_selector(selector, [(rank, prefix + name, value) for rank, name, value in declarations])
    return matcher


def _rules(sheet: Any) -> Iterator[Any]:
    for rule in tinycss2.parse_stylesheet(sheet):
        if rule.type == "qualified-rule":
            yield rule
        elif rule.type == "at-rule" and rule.content:
            keyword = rule.lower_at_keyword
            if keyword == "layer" or (keyword == "media" and _applies(tinycss2.serialize(rule.prelude))):
                yield from _rules(rule.content)


def _declarations(block: Any) -> Iterator[tuple[bool, str, str]]:
    """Yields whether each declaration is important, its property and its value."""
    for one in tinycss2.parse_blocks_contents(block):
        if one.type == "declaration" and (name := _SHORTHANDS.get(one.lower_name, one.lower_name)) in _PROPERTIES:
            value = tinycss2.serialize(token for token in one.value if token.type != "comment").strip()
            yield one.important, name, value if name == "content" else value.lower()
