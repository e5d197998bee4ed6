"""What formatting, fields and controls mean in text, Markdown, HTML, DOCX, ODT and PPTX."""

import pptx
import pytest
from pptx.chart.data import CategoryChartData
from pptx.enum.chart import XL_CHART_TYPE

from dcnr.documents.content.passages import DocumentText
from dcnr.documents.readers import archives
from dcnr.documents.readers.doubts import WHITE_TEXT
from dcnr.documents.readers.extraction import extract
from dcnr.documents.readers.row_groups import UNGROUPED
from dcnr.errors import InvalidData
from tests.documents.readers.document_files import saved
from tests.documents.readers.office_files import STRICT, line, open_document, run, text_style, word, zipped

pytestmark = pytest.mark.portable


def seen(name, data):
    """Returns a file's passages with their headings, and its note in braces. A slash ends a paragraph."""
    note, document = extract(name, data.encode() if isinstance(data, str) else data)
    passages = DocumentText.from_bytes(document).passages
    text = " / ".join(f"<{one.heading}> {one.text}".removeprefix("<> ") for one in passages).replace("\n\n", " / ")
    return f"{text} {{{note.removeprefix('left out: ')}}}" if note else text


PAGES = {
    "<p style='left:-9999px'>x<p>Court 2<i style='margin-left:8px'>30</i> m<i style='padding:0 1px'>in": "Court 2 30 min {hidden text}",
    "<p style='color:#FFF'>a": f"a {{{WHITE_TEXT}}}",
    "<body bgcolor=navy><p style='color:#FFF'>a": "a",
    "<table><tr><td>Loft<td bgcolor=red>": "Loft {the colors of empty cells}",
    "<title>T</title><main>No body</main></body></html>after": "No body / after",
    "<style>.a {display:none} #b {display:block} @media print {p {display:none}}</style><p class=a>x<p class=a id=b>y": "y {hidden text}",
    "<p style='VISIBILITY: Hidden'>x <b style='visibility:visible'>y</b>": "y {hidden text}",
    "<style>sup {vertical-align: baseline}</style>10<sup>2</sup> CO<sub>2</sub> 1<sup>st</sup> 5<sup>a</sup>": "10² CO₂ 1st 5^(a)",
    "<ol type=I start=48><li><s>x</s><li><p>a<ol type=a reversed><li>b<li>c</ol><li value=4>d": "XLIX. a\n  b. b\n  a. c\nIV. d {struck text}",
    "<input type=radio checked>a<input type=checkbox>b<input placeholder=x><input type=hidden value=x><input value=5>": "[x] a [ ] b 5",
    "<select><option>a<option selected>b</select><ruby>東<rp>(</rp><rt>とう</rt></ruby> <font face=Symbol>m</font>g": "b 東(とう) μg",
    "<math><mn>3</mn><mfrac><mn>1</mn><mn>2</mn></mfrac><msup><mi>x</mi><mn>2</mn></msup></math>": "3 1/2 x²",
    "<table><tr><td>Menu<td><h2>Fees</h2><table><tr><th>A<th>B<tr><td><s>1</s><td>2</table></table>": "Menu / <Fees> A | B\nB: 2 {struck text}",
    "<table><tr><th>A<th>B<tr hidden><td>x<tr><td>Ann<br>Ben<td><img alt=yes></table>": "A: Ann; Ben | B: yes {hidden text, pictures}",
    "<link rel=stylesheet href=a.css><div style=display:flex><i>1</i><i>2</i></div>": "1 2 {linked style sheets}",
}
TEXTS = {
    ("a.md", "---\ntitle: Board\ndate: '2025-08-19'\n---\n## Nets\nBuy"): "2025-08-19 / <Nets> Buy",
    ("a.txt", "Who\tMon\tTue\nAnnabella\t5\nBen\t\t6"): "Who: Annabella | Mon: 5\nWho: Ben | Tue: 6",
    ("a.txt", "Piłki: 5 zł".encode("cp1250")): "Piłki: 5 zł {its encoding was guessed as cp1250}",
    (
        "a.md",
        "Use <script> or </script>.\n\n<style> and <name> *stay*, `<x>` too",
    ): "Use <script> or </script>. / <style> and <name> stay, <x> too",
    ("a.md", "- [x] 40[^1]\n\n[^1]: yearly"): "[x] 40[^1] / [^1]: yearly",
    ("a.rst", "Rules\n\n.. a comment\n\na. Pay\n#. Row"): "Rules / a. Pay\nb. Row",
    ("a.txt", "Rota\n\tMon\tTue\nEarly\t\tBen\nLate\tAnn\t"): "Rota / Early | Tue: Ben\nLate | Mon: Ann",
    ("a.txt", "Date:   3 May\nPlace:  Hall"): "Date: 3 May\nPlace: Hall",
}


@pytest.mark.parametrize("page", PAGES)
def test_html(page):
    assert seen("a.html", page) == PAGES[page]


@pytest.mark.parametrize("file", TEXTS)
def test_text(file):
    assert seen(*file) == TEXTS[file]


def test_rst_includes_no_other_file(tmp_path):
    (tmp_path / "other").write_text("Elsewhere")
    text = seen("a.rst", f"Rules\n\n.. include:: {tmp_path / 'other'}")
    assert "Elsewhere" not in text
    assert "read as plain text" in text


def field(code, result="", data=""):
    shown = f'<r><fldChar w:fldCharType="separate"/></r>{run(result)}' if result else ""
    begin = f'<r><fldChar w:fldCharType="begin"><ffData>{data}</ffData></fldChar></r>'
    return f'{begin}<r><instrText>{code}</instrText></r>{shown}<r><fldChar w:fldCharType="end"/></r>'


RUNS = {
    run("a", '<color w:val="FFFFFF"/>'): f"a {{{WHITE_TEXT}}}",
    '<pPr><shd w:val="clear" w:fill="000080"/></pPr>' + run("a", '<color w:val="FFFFFF"/>'): "a",
    '<r><sym w:font="Wingdings" w:char="F0FE"/></r>' + run(" o", '<rFonts w:ascii="Wingdings"/>'): "[x] [ ]",
    run("p", '<rFonts w:ascii="Wingdings 3"/>'): "\ufffd {unknown symbols}",
    field("FORMCHECKBOX", data='<checkBox><default w:val="0"/><checked/></checkBox>'): "[x]",
    field("FORMDROPDOWN", data='<ddList><result w:val="1"/><listEntry w:val="a"/><listEntry w:val="b"/></ddList>'): "b",
    field(f"IF </instrText></r>{field('REF a', 'inner')}<r><instrText> = 1", "outer"): "outer",
    run("On ") + field("DATE"): "On {fields without a saved value}",
    f"{run('Name:')}<sdt><sdtPr><showingPlcHdr/></sdtPr><sdtContent>{run('Click')}</sdtContent></sdt>": "Name:",
    f"<oMath><f><num>{run('a+b')}</num><den>{run('2')}</den></f></oMath>": "(a+b)/2",
    f"{run('Be')}<r><txbxContent>{line('Box')}</txbxContent><Fallback>{line('Box')}</Fallback></r>{run('side')}": "Beside / Box",
    f'<pPr><framePr w:dropCap="drop"/></pPr>{run("D")}</p><p>{run("rop")}': "Drop",
    f"<r><ruby><rt>{run('とう')}</rt><rubyBase>{run('東')}</rubyBase></ruby><relIds/></r>": "東(とう) {SmartArt}",
    "<r><t>Who</t><tab/><t>A</t><tab/><t>B</t><br/><t>Ann</t><tab/><tab/><t>5</t></r>": "Who | A | B\nWho: Ann | B: 5",
}


@pytest.mark.parametrize("runs", RUNS, ids=range(len(RUNS)))
def test_docx_runs(runs):
    assert seen("a.docx", word(f"<p>{runs}</p>")) == RUNS[runs]


def test_strict_docx_with_xml_comments():
    assert seen("a.docx", word(f"<!-- a -->{line('Op<!-- b -->en')}", STRICT)) == "Open"


def test_docx_inherits_formatting_and_numbers_from_styles():
    styles = """<style w:styleId="Old"><rPr><strike/></rPr></style><style w:styleId="Older"><basedOn w:val="Old"/></style>
        <style w:styleId="H"><name w:val="heading 1"/><pPr><numPr><numId w:val="1"/></numPr></pPr></style>"""
    numbering = """<abstractNum w:abstractNumId="0"><lvl w:ilvl="0"><start w:val="1"/><lvlText w:val="§ %1"/></lvl>
        <lvl w:ilvl="1"><start w:val="1"/><numFmt w:val="lowerLetter"/><lvlText w:val="%1%2)"/></lvl></abstractNum>
        <num w:numId="1"><abstractNumId w:val="0"/></num><num w:numId="2"><abstractNumId w:val="0"/>
        <lvlOverride w:ilvl="1"><startOverride w:val="5"/></lvlOverride></num>"""
    heading, item = '<pStyle w:val="H"/>', '<numPr><ilvl w:val="1"/><numId w:val="1"/></numPr>'
    body = line("Fees", heading) + line("x", f'<pStyle w:val="Older"/>{item}') + line("Pay", item)
    body += line("", heading) + line("Row", item) + line("Rest", item.replace('Id w:val="1"', 'Id w:val="2"'))
    expected = "<§ 1 Fees> 1b) Pay / <§ 2> 2a) Row\n2e) Rest {struck text}"
    assert seen("a.docx", word(body, styles=styles, numbering=numbering)) == expected


def test_docx_has_footnotes_after_their_paragraph_and_margins_once():
    section = '<sectPr><headerReference r:id="header"/><footerReference r:id="footer"/></sectPr>'
    body = f'<p><pPr>{section}</pPr>{run("40")}<r><footnoteReference w:id="7"/></r></p>{line("Next")}{section}'
    footer = f"{line('Bank')}<p>{run('Page ')}{field('PAGE', '2')}</p>"
    data = word(body, footnotes=f'<footnote w:id="7">{line("Yearly")}</footnote>', header=line("Draft"), footer=footer)
    assert seen("a.docx", data) == "Draft / 40[^1] / [^1]: Yearly / Next / Bank"


def test_docx_ignores_logos_and_the_header_that_no_section_uses():
    first = line("One", '<sectPr><footerReference r:id="footer"/><titlePg/></sectPr>')
    second = '<sectPr><headerReference w:type="first" r:id="header"/></sectPr>'
    assert seen("a.docx", word(first + second, header=line("Draft"), footer="<p><blip/></p>")) == "One"


def test_docx_cells_stay_in_their_columns():
    def cell(text, properties=""):
        return f"<tc><tcPr>{properties}</tcPr>{line(text)}</tc>"

    rows = [
        cell("Who") + cell("Day") + cell("Fee"),
        cell("Ann") + cell("Mon", '<vMerge w:val="restart"/>') + cell("1"),
        f'<trPr><gridBefore w:val="1"/></trPr>{cell("", "<vMerge/>")}<sdt><sdtContent>{cell("2")}</sdtContent></sdt>',
        f"<trPr><del/></trPr>{cell('x')}",
    ]
    data = word(f"<tbl><tr>{'</tr><tr>'.join(rows)}</tr></tbl>")
    # The file does not say whether the second fee is Ann's.
    assert seen("a.docx", data) == f"Who: Ann | Day: Mon | Fee: 1\nDay: Mon | Fee: 2 {{{UNGROUPED}}}"


def test_odt():
    styles = text_style("Old", 'style:text-line-through-style="solid"') + text_style("Older", parent="Old")
    styles += """<outline-style><outline-level-style text:level="1" style:num-prefix="§ " style:num-format="I"/></outline-style>
        <list-style style:name="L"><list-level-style-number text:level="1" style:num-format="a" style:num-suffix=")"/></list-style>"""
    body = """<office:forms><form:checkbox form:id="c" form:label="Paid" form:current-state="checked"/></office:forms>
        <tracked-changes><p>x</p></tracked-changes><p><draw:control draw:control="c"/></p><h text:outline-level="1">Fees</h>
        <list text:style-name="L"><list-item><p><span text:style-name="Older">40</span>55<note><note-citation>1</note-citation>
        <note-body><p>Yearly</p></note-body></note></p></list-item></list><section text:display="none"><p>x</p></section>
        <list text:style-name="L" text:continue-numbering="true"><list-item><p>Row<office:annotation><p>x</p>
        </office:annotation></p></list-item></list>"""
    master = '<style:master-page style:name="Standard"><style:footer><p>Bank</p></style:footer></style:master-page>'
    assert seen("a.odt", open_document(body, styles, master=master)) == (
        "[x] Paid / <§ I Fees> a) 55 [^1]\n  [^1]: Yearly\nb) Row / Bank {comments, hidden text, struck text}"
    )


def test_pptx_is_read_as_it_is_presented():
    deck = pptx.Presentation()
    comparison, hidden, untitled = (deck.slides.add_slide(deck.slide_layouts[one]) for one in (4, 0, 6))
    for shape, text in zip(comparison.placeholders, ("Fees", "Adults", "170", "Pupils", "60"), strict=True):
        shape.text = text
    comparison.notes_slide.notes_text_frame.text = hidden.shapes.title.text = "x"
    hidden.element.set("show", "0")
    untitled.shapes.add_group_shape().shapes.add_textbox(0, 500, 100, 100).text = "Below"
    untitled.shapes.add_textbox(0, 0, 100, 100).text = "Above"
    untitled.shapes.add_textbox(-500, 0, 100, 100).text = "x"
    chart = CategoryChartData()
    chart.categories = ["x"]
    chart.add_series("x", [1])
    untitled.shapes.add_chart(XL_CHART_TYPE.PIE, 0, 0, 9, 9, chart)
    assert seen("a.pptx", saved(deck)) == (
        "<Fees> Adults / - 170 / Pupils / - 60 / <Slide 3> Above / Below {charts, hidden slides, hidden text, speaker notes}"
    )


@pytest.mark.parametrize("name", ["a.docx", "a.odt", "a.pptx"])
def test_office_files_are_refused_with_their_cause(name, monkeypatch):
    monkeypatch.setattr(archives, "UNPACKED_BYTES", 9000)
    causes = {
        "unpacks to more": zipped({"a": bytes(9001)}),
        "encrypted": zipped({"META-INF/manifest.xml": "<manifest:encryption-data/>"}),
        "not what its extension says": open_document("", kind="spreadsheet"),
    }
    for cause, data in causes.items():
        with pytest.raises(InvalidData, match=cause):
            extract(name, data)


def test_text_boxes_in_a_grid_are_a_table():
    deck = pptx.Presentation()
    shapes = deck.slides.add_slide(deck.slide_layouts[6]).shapes
    for number, text in enumerate(["Sail", "Row", "Dive", "80", "", "120", "Welcome"]):
        shapes.add_textbox(number % 3 * 200, number // 3 * 200, 100, 100).text = text
    assert seen("a.pptx", saved(deck)) == "Sail | Row | Dive\nSail: 80 | Dive: 120 / Welcome"


def test_irregular_tabs_are_a_doubt():
    rota = line("Week,,Fri,,Sat") + line("18 September,,,Cy")
    assert "lost their empty cells" in seen("a.docx", word(rota.replace(",", "</t><tab/><t>")))
