"""Makes a random document from a seed, and writes it in every format. A format that lacks a feature gets what is seen."""

import csv
import io
import random
from dataclasses import dataclass
from functools import partial

import openpyxl
import pptx
from openpyxl.cell.rich_text import CellRichText, TextBlock
from openpyxl.cell.text import InlineFont

from tests.documents.readers.document_files import pdf, saved
from tests.documents.readers.office_files import line, open_document, run, text_style, word

WORDS = "boat", "oar", "key", "guest", "shed", "river", "cup", "dock"
INVALID = "struck", "hidden"


@dataclass
class Document:
    runs: list[tuple[str, str]]
    """Formatting and text of the pieces of a sentence. All invalid texts contain "void"."""
    start: int
    items: list[str]
    caption: str
    rows: list[list[str]]
    merged: set[int]
    """The rows whose second cell also covers the third column."""

    def pieces(self, *supported):
        for kind, text in self.runs:
            if kind in supported:
                yield kind, text
            elif kind not in INVALID:
                yield "", "²" if kind == "raised" else text

    def sentence(self, plain="{}", **templates):
        return "".join(templates.get(kind, plain).format(text) for kind, text in self.pieces(*templates))

    def numbered(self):
        return [f"{number}. {item}" for number, item in enumerate(self.items, self.start)]

    def table(self, row, cell, covered=""):
        """Fills in templates. That of a cell gets its span and its text."""
        text = ""
        for number, values in enumerate(self.rows):
            cells = [cell.format(1, one) for one in values]
            if number in self.merged:
                cells[1:3] = cell.format(2, values[1]), covered
            text += row.format("".join(cells))
        return text


def random_document(seed):
    rng = random.Random(seed)
    runs = []
    for kind in rng.sample([*INVALID, "raised", "bold"], 4):
        runs.append(("", f"{rng.choice(WORDS)} {rng.randrange(10, 99)}"))
        runs += [(kind, "void40" if kind in INVALID else "2"), ("", " ")]
    rows = [["Group", *(one.title() for one in rng.sample(WORDS, rng.randint(3, 5)))]]
    for number in range(rng.choice((3, 8, 35))):
        values = [str(rng.randrange(100, 999)) for _ in rows[0][1:]]
        values[rng.randrange(len(values))] = ""
        rows.append([f"Crew{number}", *values])
    merged = {number for number, row in enumerate(rows) if number and row[1] and rng.random() < 0.2}
    for number in merged:
        rows[number][2] = rows[number][1]
    items = [f"Check the {one}." for one in rng.sample(WORDS, 3)]
    return Document([*runs, ("", "end.")], rng.randint(1, 12), items, "Fees in euros", rows, merged)


def as_text(document, sentence=None, table=None):
    table = table or ["".join(one.ljust(9) for one in row).rstrip() for row in document.rows]
    parts = sentence or document.sentence(), "\n".join(document.numbered()), document.caption, "\n".join(table)
    return "\n\n".join(parts).encode()


def as_rst(document):
    head, *body = ["".join(one.ljust(9) for one in row) for row in document.rows]
    rule = "======== " * len(document.rows[0])
    return as_text(document, document.sentence(raised=r"\ :sup:`{}`"), [rule, head, rule, *body, rule])


def as_markdown(document):
    head, *body = [f"| {' | '.join(row)} |" for row in document.rows]
    sentence = document.sentence(struck="~~{}~~", hidden="<!--{}-->", raised="<sup>{}</sup>", bold="**{}**")
    return as_text(document, sentence, [head, "|-" * len(document.rows[0]), *body])


def as_html(document):
    sentence = document.sentence(struck="<del>{}</del>", hidden="<i class=x>{}</i>", raised="<sup>{}</sup>")
    return f"""<style>p > .x {{ display: none }}</style><p>{sentence}
        <ol start={document.start}><li>{"<li>".join(document.items)}</ol>
        <table><caption>{document.caption}</caption>{document.table("<tr>{}", "<td colspan={}>{}")}</table>""".encode()


def as_docx(document):
    kinds = {"struck": "<strike/>", "hidden": "<vanish/>", "raised": '<vertAlign w:val="superscript"/>', "bold": "<b/>"}
    body = f"<p>{document.sentence(run('{}'), **{kind: run('{}', xml) for kind, xml in kinds.items()})}</p>"
    body += "".join(line(one, '<numPr><ilvl w:val="0"/><numId w:val="1"/></numPr>') for one in document.items)
    sides = "top", "left", "bottom", "right", "insideH", "insideV"
    borders = "".join(f'<{side} w:val="single" w:sz="4"/>' for side in sides)
    grid = '<gridCol w:w="1400"/>' * len(document.rows[0])
    body += f"{line(document.caption)}<tbl><tblPr><tblBorders>{borders}</tblBorders></tblPr><tblGrid>{grid}</tblGrid>"
    body += document.table("<tr>{}</tr>", '<tc><tcPr><gridSpan w:val="{}"/></tcPr>' + line("{}") + "</tc>")
    numbering = f"""<abstractNum w:abstractNumId="0"><lvl w:ilvl="0"><start w:val="{document.start}"/>
        <numFmt w:val="decimal"/><lvlText w:val="%1."/></lvl></abstractNum>
        <num w:numId="1"><abstractNumId w:val="0"/></num>"""
    return word(f"{body}</tbl><p/>", numbering=numbering)


def as_open_document(document, kind):
    kinds = {"struck": 'style:text-line-through-style="solid"', "raised": 'style:text-position="super 58%"'}
    if kind == "text":
        kinds["hidden"] = 'text:display="none"'
    styles = "".join(text_style(*one) for one in kinds.items())
    sentence = document.sentence(**{name: f'<span text:style-name="{name}">{{}}</span>' for name in kinds})
    row, table = "<table:table-row>{}</table:table-row>", '<table:table table:name="Sheet1">{}</table:table>'
    cell = '<table:table-cell table:number-columns-spanned="{}"><p>{}</p></table:table-cell>'
    rows = document.table(row, cell, "<table:covered-table-cell/>")
    if kind == "spreadsheet":
        above = (row.format(cell.format(1, one)) for one in (sentence, *document.numbered(), "", document.caption))
        return open_document(table.format("".join(above) + rows), styles, kind)
    styles += f"""<list-style style:name="L"><list-level-style-number text:level="1" style:num-format="1"
        style:num-suffix="." text:start-value="{document.start}"/></list-style>"""
    items = "".join(f"<list-item><p>{one}</p></list-item>" for one in document.items)
    body = f'<p>{sentence}</p><list text:style-name="L">{items}</list><p>{document.caption}</p>'
    return open_document(body + table.format(rows), styles)


def as_pptx(document):
    deck = pptx.Presentation()
    shapes = deck.slides.add_slide(deck.slide_layouts[6]).shapes
    table = shapes.add_table(len(document.rows), len(document.rows[0]), 0, 2000, 9000, 9000).table
    for number, row in enumerate(document.rows):
        if number in document.merged:
            table.cell(number, 1).merge(table.cell(number, 2))
        for cell, text in zip(table.rows[number].cells, row, strict=True):
            cell.text = "void" if cell.is_spanned else text
    frame = shapes.add_textbox(0, 0, 9000, 1000).text_frame
    frame.text = "\n".join(["", *document.items, document.caption])
    kinds = {"struck": {"strike": "sngStrike"}, "raised": {"baseline": "30000"}}
    for kind, text in document.pieces(*kinds):
        piece = frame.paragraphs[0].add_run()
        piece.text = text
        piece.font._element.attrib.update(kinds.get(kind, {}))
    for item in frame.paragraphs[1:-1]:
        tag = item._pPr.tag.replace("pPr", "buAutoNum")
        item._pPr.append(item._pPr.makeelement(tag, type="arabicPeriod", startAt=str(document.start)))
    return saved(deck)


def sheet_rows(document):
    return [[document.sentence()], *([one] for one in document.numbered()), [], [document.caption], *document.rows]


def as_csv(document, delimiter):
    rows = (row + [""] * (len(document.rows[0]) - len(row)) for row in sheet_rows(document))
    csv.writer(file := io.StringIO(), delimiter=delimiter).writerows(rows)
    return file.getvalue().encode()


def as_xlsx(document):
    book, rows = openpyxl.Workbook(), sheet_rows(document)
    for row in rows:
        book.active.append([int(one) if one.isdecimal() else one for one in row])
    fonts = {"struck": InlineFont(strike=True), "raised": InlineFont(vertAlign="superscript")}
    pieces = (TextBlock(fonts[kind], text) if kind else text for kind, text in document.pieces(*fonts))
    book.active["A1"] = CellRichText(*pieces)
    for number in document.merged:
        row = 1 + len(rows) - len(document.rows) + number
        book.active.merge_cells(f"B{row}:C{row}")
    return saved(book)


def as_pdf(document):
    content = ""
    for number, row in enumerate(sheet_rows(document)):
        for column, text in enumerate(row):
            shown = text.replace("²", ") Tj /F 7 Tf 4 Ts (2) Tj /F 11 Tf 0 Ts (")
            content += f"BT /F 11 Tf {60 + 80 * column} {760 - 15 * number} Td ({shown}) Tj ET\n"
    return pdf(content)


WRITERS = {
    ".txt": as_text,
    ".rst": as_rst,
    ".md": as_markdown,
    ".html": as_html,
    ".eml": lambda document: b"Subject: Club\nContent-Type: text/html; charset=utf-8\n\n" + as_html(document),
    ".docx": as_docx,
    ".odt": partial(as_open_document, kind="text"),
    ".pptx": as_pptx,
    ".csv": partial(as_csv, delimiter=";"),
    ".tsv": partial(as_csv, delimiter="\t"),
    ".xlsx": as_xlsx,
    ".ods": partial(as_open_document, kind="spreadsheet"),
    ".pdf": as_pdf,
}
