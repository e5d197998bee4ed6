"""Finds tables without a full grid of rules by the alignment of their text, and tells them from lists and prose."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator
from itertools import pairwise
from statistics import median, median_high

from dcnr.documents.readers.pdf.graphics import between
from dcnr.documents.readers.pdf.layout import Line, Rule, Span, Table, by_baseline, cell, is_left_aligned
from dcnr.documents.readers.tables import Cell

_Column = tuple[float, float]
_BULLET = re.compile(r"[➢•◦▪■●○·*☐☑☒\x7f\ue000-\uf8ff]")
_ITEM = re.compile(rf"{_BULLET.pattern}|[-–—o]|[(\[]?(\d{{1,3}}|[a-zA-Z]|[ivxIVX]+)[.)\]]|\d?(\.\d)+\.?|§ ?\d+\w?")
"""The mark of a list's item, or the number of a clause."""
_HEADER_LINES = 3
"""Number of lines that may stand above the continuation of a table."""
_DOUBT = Table([], [], [], uncertain=True)
_PROSE_WORDS = 4
_PROSE_EM = 9
"""Minimum width of a line of prose."""
_PROSE_LINES = 7
_PARAGRAPH_LINES = 3
_ROW_DISTANCE_EM = 4
"""Greatest distance between the lines of a table."""
_DISTANCE_GROWTH = 1.8
"""A table ends at a distance of this many times the greatest one in it."""
_LEADING_EM = 0.85, 1.6
"""Range of the distance between a cell's lines. Closer lines belong to vertically centered cells."""
_TIGHT_SHARE = 0.9
"""Lines that are closer than this share of the usual distance between rows belong to one row."""
_INDENT_EM = 5
"""Greatest indentation of a row below the name of its group."""
_HEADING_SIZE = 1.15
_WIDE_GAP_EM = 1.5
_ALIGNMENT_POINTS = 2
_MISFIT_SHARE = 0.25
"""If a greater share of its spans fits no column, a region is not read as a table."""


def aligned_tables(lines: list[Line], rules: list[Rule], continued: list[_Column]) -> Iterator[Table]:
    """Yields tables; one without rows is a doubt. ``continued``: the columns of the table that ends the page before."""
    for flow in _flows(lines):
        rows = by_baseline(flow)
        start = done = 0
        while start < len(rows):
            if not _has_columns(rows[start]):
                start += 1
                continue
            end = _end(rows, start)
            while start > done and _is_top_of_header(rows[start - 1], rows[start]):
                start -= 1
            if start > done and _names_first_group(rows[start - 1], rows[start:end]):
                start -= 1
            if table := _table(rows[start:end], rules, continued if start <= _HEADER_LINES else []):
                yield table
            start = done = end


def _is_prose(span: Span) -> bool:
    words = len(re.findall(r"[\u2e80-\ua4cf]{3}|[^\W\d]+", span.text))
    return words >= _PROSE_WORDS and span.right - span.left > _PROSE_EM * span.size


def _flows(lines: list[Line]) -> list[list[Span]]:
    """Divides a page where its text goes on at the top of another column."""
    runs: list[list[Span]] = []
    for line in lines:
        if not runs or line[0].baseline > runs[-1][-1].baseline + _ROW_DISTANCE_EM * line[0].size:
            runs.append([])
        runs[-1] += line
    flows = runs[:1]
    for before, run in pairwise(runs):
        beside = [span for span in before if span.baseline <= run[0].baseline + span.size]
        prose_lines = max(sum(map(_is_prose, beside)), sum(map(_is_prose, run[:_PROSE_LINES])))
        if prose_lines >= _PROSE_LINES or (_is_paragraph(beside) and _is_paragraph(run)):
            flows.append(run)
        else:
            flows[-1] = flows[-1] + run
    return flows


def _is_paragraph(spans: list[Span]) -> bool:
    """Whether spans begin with several lines of prose."""
    return sum(map(_is_prose, spans[:_PARAGRAPH_LINES])) == _PARAGRAPH_LINES


def _has_columns(line: Line) -> bool:
    if len(line) < 2 or (len(line) == 2 and _ITEM.fullmatch(line[0].text)):
        return False
    gaps = [right.left - left.right for left, right in pairwise(line)]
    is_justified = len(gaps) > 1 and max(gaps) - min(gaps) < 1 and any(span.text.islower() for span in line)
    return line[0].bold or not is_justified


def _distance(above: Line, below: Line) -> float:
    return (above[-1].baseline - below[0].baseline) / min(above[-1].size, below[0].size)


def _touched(span: Span, columns: list[_Column]) -> list[int]:
    return [at for at, (left, right) in enumerate(columns) if left < span.right and span.left < right]


def _is_top_of_header(line: Line, below: Line) -> bool:
    is_over_value = line[0].left > below[0].right and not _is_prose(line[0]) and line[0].size == below[-1].size
    is_over_one = len(_touched(line[0], _columns([below]))) == 1
    return _distance(line, below) < _LEADING_EM[1 if is_over_value and is_over_one else 0]


def _is_indented(line: Line, other: Line) -> bool:
    return _ALIGNMENT_POINTS < line[0].left - other[0].left < _INDENT_EM * line[0].size


def _names_first_group(line: Line, table: list[Line]) -> bool:
    """Whether a line above a table stands out to the left of its rows, as the name of a later group does."""
    if len(line) > 1 or _distance(line, table[0]) > _ROW_DISTANCE_EM or not _is_indented(table[0], line):
        return False
    return any(len(row) == 1 and abs(row[0].left - line[0].left) < _ALIGNMENT_POINTS for row in table)


def _end(lines: list[Line], start: int) -> int:
    """Returns the index after the last line of the table that begins at ``start``."""
    end, widest, greatest = start + 1, lines[start], 0.0
    for index in range(start + 1, len(lines)):
        line, distance = lines[index], _distance(lines[index - 1], lines[index])
        is_far = index > start + 2 and greatest > _LEADING_EM[0] and distance > _DISTANCE_GROWTH * greatest
        if is_far or distance > _ROW_DISTANCE_EM or line[0].size > _HEADING_SIZE * widest[0].size:
            break
        is_first_column = line[0].left < widest[0].right
        is_staggered = index + 1 < len(lines) and _distance(line, lines[index + 1]) < _LEADING_EM[0]
        if len(line) > 1:
            is_header = all(span.bold and not re.search(r"\d", span.text) for span in line)
            neighbors = lines[index - 1], *lines[index + 1 : index + 2]
            names_group = all(_is_indented(neighbor, line) for neighbor in neighbors)
            if is_header and not names_group and index > start + 1 and not any(cell.bold for cell in lines[end - 1]):
                break
            end, widest = index + 1, max(line, widest, key=len)
        elif is_first_column and (
            line[0].right > widest[1].left or line[0].left < widest[0].left - _PROSE_EM * line[0].size
        ):
            break
        elif is_staggered:  # The first line of a vertically centered cell.
            end = index + 1
        elif end == index and distance < _LEADING_EM[1]:
            if not is_first_column or distance < _TIGHT_SHARE * greatest or line[0].text[:1].islower():
                end = index + 1
        elif index > end and _is_indented(line, lines[index - 1]):
            pass  # The name of an inner group, which belongs to the table if a row follows.
        elif distance >= _LEADING_EM[1] and (
            index > end or (is_first_column and 0 < greatest < _TIGHT_SHARE * distance)
        ):
            break
        greatest = max(greatest, distance)
    return end


def _columns(lines: list[Line], known: list[_Column] | None = None) -> list[_Column]:
    """Returns the extents of columns. The fullest lines come first, so that a merged cell joins no two columns."""
    columns = list(known or [])
    for line in sorted(lines, key=len, reverse=True):
        for span in line:
            touched = _touched(span, columns)
            if not touched:
                columns.append((span.left, span.right))
            elif len(touched) == 1:
                left, right = columns[touched[0]]
                columns[touched[0]] = min(left, span.left), max(right, span.right)
    return sorted(columns)


def _under_headers(columns: list[_Column], rows: list[list[Span]]) -> list[_Column]:
    """Joins a column that has only a header with a neighbor that has none, as when they are aligned differently."""
    head = {at for span in rows[0] for at in _touched(span, columns)}
    body = {min(_touched(span, columns), default=0) for row in rows[1:] for span in row}
    if len(head) != len(body):
        body.discard(0)  # The corner may be empty.
        head.discard(0)
    joined, first = [], 0
    while first < len(columns):
        pair = {first, first + 1}
        last = first + 1 if pair & (head - body) and pair & (body - head) else first
        joined.append((columns[first][0], columns[last][1]))
        first = last + 1
    return joined


def _table(lines: list[Line], rules: list[Rule], continued: list[_Column]) -> Table | None:
    """Reads lines as a table; ``None`` = they are none. ``continued``: the columns of a table that they may go on."""
    spans = [span for line in lines for span in line]
    continued = continued if _fits(lines, continued) else []
    columns = _columns(lines, continued)
    if len(columns) < 2 or (not continued and sum(len(line) > 1 for line in lines) < 2):
        return None
    records = _rows(lines, columns, rules)
    if not continued:
        columns = _under_headers(columns, records)
    members = [[span for span in spans if _touched(span, columns) == [at]] for at in range(len(columns))]
    content = [column for column in members if not all(_ITEM.fullmatch(span.text) for span in column)]
    if content and all(map(_is_running_text, content)):
        is_interleaved = len(content) == len(members) > 1 and sum(map(len, members)) == len(spans)
        return Table([[cell(column)] for column in members], spans, []) if is_interleaved else None
    if _is_misaligned(lines, members):
        is_tabular = sum(len(line) > 2 for line in lines) > 1 and _has_wide_gaps(lines)
        return _DOUBT if is_tabular else None
    if len(columns) < 2 or _is_list(members):
        return _DOUBT if len(content) > 2 or (content and members[-1] not in content) else None
    edges = [left if is_left_aligned(own) else None for (left, _), own in zip(columns, members, strict=True)]
    rows = [_cells(row, columns, edges) for row in records]
    is_unnamed = len(columns) > 2 and not continued and not all(header.text for header in rows[0][1:])
    return Table(rows, spans, columns, uncertain=is_unnamed or any(map(_has_merged_cell, rows)))


def _fits(lines: list[Line], columns: list[_Column]) -> bool:
    """Whether each span lies in exactly one of the columns, and they use as many as the fullest line has spans."""
    places = [_touched(span, columns) for line in lines for span in line]
    return all(len(place) == 1 for place in places) and len({place[0] for place in places}) >= max(map(len, lines))


def _is_misaligned(lines: list[Line], members: list[list[Span]]) -> bool:
    """Whether too many spans align with no other one of their column. With wide gaps, a header need not align."""
    spans = sum(map(len, lines))
    return spans - sum(map(_aligned, members)) > _MISFIT_SHARE * spans + (len(lines[0]) if _has_wide_gaps(lines) else 0)


def _has_wide_gaps(lines: list[Line]) -> bool:
    gaps = ((right.left - left.right) / left.size for line in lines for left, right in pairwise(line))
    return median(gaps) > _WIDE_GAP_EM


def _is_list(members: list[list[Span]]) -> bool:
    return any(len(column) > 1 and all(_BULLET.fullmatch(span.text) for span in column) for column in members)


def _has_merged_cell(row: list[Cell]) -> bool:
    return sum(bool(entry.text) for entry in row) > 1 and any(entry.columns > 1 for entry in row)


def _is_running_text(column: list[Span]) -> bool:
    is_wrapped = any(span.text[:1].isalpha() and not span.text[0].isupper() for span in column)
    return is_wrapped and sum(map(_is_prose, column)) >= len(column) / 2


def _aligned(column: list[Span]) -> int:
    """Returns how many spans share their left edge, right edge or center with another one of their column."""
    aligned: set[int] = set()
    for edges in zip(*((span.left, span.right, span.center[0]) for span in column), strict=True):
        for first, second in pairwise(sorted(range(len(edges)), key=edges.__getitem__)):
            if edges[second] - edges[first] < _ALIGNMENT_POINTS:
                aligned |= {first, second}
    return len(aligned)


def _rows(lines: list[Line], columns: list[_Column], rules: list[Rule]) -> list[list[Span]]:
    """Joins the lines of wrapped cells."""
    bands = [lines[0]]
    for above, line in pairwise(lines):
        if _distance(above, line) < _LEADING_EM[0]:
            bands[-1] = bands[-1] + line
        else:
            bands.append(line)
    pairs = list(pairwise(bands))
    rules = [rule for rule in rules if rule.start < columns[-2][1] and rule.end > columns[-1][0]]
    ruled = [bool(between(rules, below[0].center[1], above[-1].baseline)) for above, below in pairs]
    keyed = [len(below) > 1 and min(span.left for span in below) < columns[0][1] for _, below in pairs]
    distances = [_distance(*pair) for pair in pairs]
    usual = median_high([distance for distance, key in zip(distances, keyed, strict=True) if key] or [0])
    has_ruled_rows = sum(ruled) > max(1, sum(keyed) * 2 / 3)
    rows = [list(bands[0])]
    for (above, line), has_rule, has_key, distance in zip(pairs, ruled, keyed, distances, strict=True):
        is_tight = distance < _TIGHT_SHARE * usual and not (has_key and min(len(line), len(above)) >= len(columns))
        goes_on = all(span.text[:1].islower() or span.text.startswith("(") for span in line)
        is_rest = not has_key and (goes_on or (len(line) == 1 and line[0].left > columns[0][1]))
        is_wrapped = distance < _LEADING_EM[1] and (is_tight or is_rest)
        if has_rule or not (is_wrapped or (has_ruled_rows and not has_key)):
            rows.append([])
        rows[-1] += line
    return rows


def _cells(spans: list[Span], columns: list[_Column], edges: list[float | None]) -> list[Cell]:
    starting, ends = defaultdict(list), list(range(1, len(columns) + 1))
    for span in spans:
        touched = _touched(span, columns) or [0]
        starting[touched[0]].append(span)
        ends[touched[0]] = max(ends[touched[0]], touched[-1] + 1)
    cells, start = [], 0
    while start < len(columns):
        end = ends[start]
        inside = [span for at in range(start, end) for span in starting[at]]
        cells.append(cell(inside, columns=end - start, edge=edges[start]))
        start = end
    return cells
