"""Reads the arrows of a flow chart, which say what follows from what: ``Storm warning? → Yes → Stay ashore``."""

from __future__ import annotations

import math
import re
from collections.abc import Iterator
from itertools import pairwise
from typing import NamedTuple

from lxml.etree import _Element as Element

from dcnr.documents.readers.office import paragraph, value

ARROW = "<x-unread>arrows</x-unread>"
"""The translation of an arrow that is not read."""
_LEGACY_ARROW = re.compile(r"#_x0000_t(13|6[6-9]|70)")
"""The types of Word's older shapes that are arrows."""

_REACH_SHARE = 0.6
"""A loose end belongs to a box up to this distance, as a share of the box's shorter side."""
_LABEL_REACH = 2
"""A label belongs to an arrow up to this distance, as a multiple of its shorter side."""
_SAMPLED_SHARES = 0.15, 0.3, 0.5, 0.7, 0.85
_SIGNS = {(False, False): "—", (False, True): "→", (True, True): "↔"}
"""The sign of a connector by whether its start and its end have an arrowhead."""

Point = tuple[float, float]


class Node(NamedTuple):
    """A shape with text, which is a step of a chart or the label of an arrow."""

    id: str
    html: str
    x: range
    y: range
    may_be_label: bool

    def distance(self, point: Point) -> float:
        gaps = (max(side.start - at, at - side.stop, 0) for side, at in zip((self.x, self.y), point, strict=True))
        return math.hypot(*gaps)

    @property
    def shorter_side(self) -> int:
        return min(len(self.x), len(self.y))


class Connector(NamedTuple):
    """A line or an arrow. Its ends may be glued to shapes, which ``ids`` name, and have arrowheads."""

    path: list[Point]
    id: str
    """The id of its own shape, which may have text."""
    ids: tuple[str, str]
    heads: tuple[bool, bool]


class Chart(NamedTuple):
    """The HTML of the connections, and the ids of the nodes whose text is in it."""

    html: str
    ids: set[str]


def chart(nodes: list[Node], connectors: list[Connector]) -> Chart:
    """Returns a line for each connector between two nodes, and :data:`ARROW` for the other arrows."""
    links, unread = [], ""
    for connector in connectors:
        start, end = _ends(connector, nodes)
        if not (any(connector.heads) or all(connector.ids)):  # A rule.
            continue
        if start and end and start != end:
            links.append((connector, start, end))
        else:
            unread = ARROW
    ids = {node.id for _, *ends in links for node in ends}
    labels = [""] * len(links)
    for node in nodes:
        if links and node.id not in ids and node.may_be_label:
            distance, index = min((_distance(node, link[0]), index) for index, link in enumerate(links))
            if distance <= _LABEL_REACH * node.shorter_side:
                labels[index] = f"{labels[index]} {node.html}".strip()
                ids.add(node.id)
    lines = sorted(_line(*link, label) for link, label in zip(links, labels, strict=True))
    return Chart("".join(paragraph(text) for _, text in lines) + unread, ids)


def _ends(connector: Connector, nodes: list[Node]) -> Iterator[Node | None]:
    others = [node for node in nodes if node.id != connector.id]
    for glued, point in zip(connector.ids, (connector.path[0], connector.path[-1]), strict=True):
        if glued:
            yield next((node for node in nodes if node.id == glued), None)
            continue
        # The smallest of the boxes that the end touches wins, because a larger one is their frame.
        near = (node for node in others if node.distance(point) <= _REACH_SHARE * node.shorter_side)
        yield min(near, key=lambda node: (node.distance(point), len(node.x) * len(node.y)), default=None)


def _distance(label: Node, connector: Connector) -> float:
    """Returns the distance from a label to the inner part of a connector, whose ends other connectors may share."""
    return min(
        label.distance((x1 + share * (x2 - x1), y1 + share * (y2 - y1)))
        for (x1, y1), (x2, y2) in pairwise(connector.path)
        for share in _SAMPLED_SHARES
    )


def _line(connector: Connector, start: Node, end: Node, label: str) -> tuple[tuple[int, ...], str]:
    """Returns a connection's place in reading order, and its HTML."""
    heads = connector.heads
    if heads == (True, False):
        start, end, heads = end, start, (False, True)
    place = start.y.start, start.x.start, end.y.start, end.x.start
    return place, f" {_SIGNS[heads]} ".join(filter(None, (start.html, label, end.html)))


def is_arrow(element: Element) -> bool:
    """Whether the properties of an Open XML shape, or a shape or stroke in Word's older format, draw a connection."""
    heads = element.xpath("ln/headEnd/@type|ln/tailEnd/@type|@startarrow|@endarrow")
    is_glued = element.xpath("..//stCxn and ..//endCxn") and element.tag == "spPr"
    is_shaped = "arrow" in value(element, "prstGeom/@prst").lower()
    is_legacy = _LEGACY_ARROW.fullmatch(element.get("type", ""))
    return bool(set(heads) - {"none"} or is_glued or is_shaped or is_legacy)
