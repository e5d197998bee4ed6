"""Reading the files of documents: formats, encodings, and the limits of the sandbox."""

import sys
from contextlib import aclosing

import docx
import psutil
import pytest
from docx.oxml import parse_xml
from docx.oxml.ns import nsdecls

from dcnr.documents.content.passages import DocumentText
from dcnr.documents.readers.extraction import extract
from dcnr.documents.readers.markup import decoded_page
from dcnr.documents.readers.reader import Reader
from dcnr.errors import InvalidData, UsageError
from tests.documents.readers.document_files import encrypted_pdf, endless_pdf, lines, pdf, saved, scan, zip_bomb

pytestmark = pytest.mark.portable

GERMAN = "Der Beitrag für Schüler beträgt 60 € im Jahr.\nDie Boote liegen hinter der „alten Mühle“.\n\nGrüße!"
RUSSIAN = "Членский взнос составляет шестьдесят рублей в год.\n\nЛодки хранятся в сарае за старой мельницей."
CHINESE = "会费为每年六十元。船只一直存放在老磨坊后面的棚子里，直到春天。每个会员都可以借用钥匙。"
JAPANESE = (
    "会費は年間六千円です。ボートは春まで古い水車小屋の裏の倉庫に保管されます。会員は誰でも鍵を借りることができます。"
)
POLISH = "Składka członkowska wynosi sześćdziesiąt złotych rocznie. Łodzie są przechowywane w szopie aż do wiosny."
UNICODE = ("utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32")


def read(name, data):
    return DocumentText.from_bytes(extract(name, data)[1])


def parts(name, data):
    return [(one.heading, one.page, one.text) for one in read(name, data).passages]


@pytest.mark.parametrize(
    ("text", "older"),
    [
        *((GERMAN, "cp1252"), ("Café: 5 €", "cp1252"), ("Größe", "cp1252"), (POLISH, "cp1250")),
        *((RUSSIAN, "cp1251"), (RUSSIAN, "koi8_r"), (CHINESE, "gbk"), (JAPANESE, "shift_jis")),
    ],
    ids=lambda value: value if value.isascii() else "",
)
def test_text_in_usual_encodings_is_read_alike(text, older):
    for encoding in (*UNICODE, older):
        if text in (CHINESE, JAPANESE) and encoding in ("utf-16-le", "utf-16-be"):  # Only a byte order mark shows it.
            with pytest.raises(InvalidData, match="save it as UTF-8"):
                extract("a.txt", text.encode(encoding))
            continue
        for ending in ("\n", "\r\n", "\r"):
            assert parts("NOTES.TXT", text.replace("\n", ending).encode(encoding)) == [("", 0, text)], encoding
    assert "guessed" in extract("a.txt", text.encode(older))[0]
    assert extract("a.txt", text.encode())[0] == ""


@pytest.mark.parametrize(
    "data",
    [bytes(range(256)) * 9, GERMAN.encode() + b"\xff", RUSSIAN.encode()[:-2], CHINESE.encode()[:-1], bytes(99)],
    ids=len,
)
def test_binary_data_and_damaged_utf8_are_not_misread(data):
    with pytest.raises(InvalidData, match="save it as UTF-8"):
        extract("a.txt", data)


def test_html_has_the_text_that_a_reader_sees():
    page = """<html><head><meta charset="windows-1251"><title>Club</title><style>p {}</style></head><body>
        <nav><a>Home</a></nav><script>alert(1)</script>Before<!-- no --> all<h2>Fe<b>es</b></h2><p hidden>no</p>
        <table><tr><th>Who</th> <th>Fee</th></tr>\n<tr><td>\n<p>Взнос</p></td><td>6&#27;0 &lt;b&gt;</td></tr></table>
        <p>One\r\nline<br>two <span style="display: none">no</span>lines<pre>a\nb</pre>"""
    document = read("a.htm", page.encode("cp1251"))
    assert document.title == "Club"
    assert [(one.heading, one.text) for one in document.passages] == [
        ("", "Before all"),
        ("Fees", "Who: Взнос | Fee: 60 <b>\n\nOne line\ntwo lines\n\na\nb"),
    ]


def test_markdown_loses_its_markup_but_no_text():
    text = "---\nlayout: page\n---\n# Rules\n\n## Fees\n\n**Ten** [euros](a.html), `<b>`\n\n```\n# no heading\n```\n\n3. Pay\n4. Row"
    assert read("a.md", text.encode()).title == "Rules"
    assert parts("a.md", text.encode()) == [("Fees", 0, "Ten euros, <b>\n\n# no heading\n\n3. Pay\n4. Row")]


def test_docx_has_its_tables_and_tracked_insertions_but_not_its_deletions():
    document = docx.Document()
    document.add_heading("Rules", 0)
    document.add_heading("Fees", 1)
    paragraph = document.add_paragraph("It is <b>")._p
    paragraph.append(parse_xml(f"<w:del {nsdecls('w')}><w:r><w:delText>ten</w:delText></w:r></w:del>"))
    paragraph.append(parse_xml(f"<w:ins {nsdecls('w')}><w:r><w:t>six</w:t></w:r></w:ins>"))
    for cell, text in zip(document.add_table(1, 2).rows[0].cells, ("Pupils", "30"), strict=True):
        cell.text = text
    assert read("a.docx", saved(document)).title == "Rules"
    assert parts("a.docx", saved(document)) == [("Fees", 0, "It is <b>six\n\nPupils | 30")]


def test_a_pdf_has_headings_from_font_sizes_and_its_outline_and_no_running_footers():
    pages = [
        lines("Rules", size=20, top=810) + lines("Boats", "They are well-", "kept in the shed."),
        lines("Ten."),
        "",
    ]
    pages.append(lines("Dogs", size=14, top=810) + lines("On a leash."))
    footed = [page and page + lines(f"Page {n} of 4", top=30) for n, page in enumerate(pages, 1)]
    outline = ["<</Type/Outlines/First 5 0 R/Last 5 0 R>>", "<</Title(Boats)/Parent 4 0 R>>"]
    data = pdf(*footed, objects=outline, catalog="/Outlines 4 0 R")
    assert parts("a.pdf", data) == [
        ("Boats", 1, "They are well-kept in the shed."),
        ("Boats", 2, "Ten."),
        ("Dogs", 4, "On a leash."),
    ]
    assert extract("a.pdf", data)[0] == "1 of its 4 pages have no text"


@pytest.mark.trial
async def test_each_bad_file_is_refused_with_its_cause_and_the_next_one_is_read():
    refused = [
        ("scan.pdf", scan(), "no text, like a scan"),
        ("locked.pdf", encrypted_pdf(), "encrypted"),
        ("locked.docx", b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1" + bytes(512), "encrypted"),
        ("cut.pdf", pdf(lines("Text"))[:100], "damaged"),
        ("cut.docx", saved(docx.Document())[:1000], "damaged"),
        ("empty.md", b"", "no text"),
        ("long.pdf", pdf(*[""] * 2001), "2,001 pages"),
        ("long.txt", b"word " * 700_000, "3 MiB of text, and this one has more"),
        ("bomb.docx", zip_bomb(), "unpacks to more than 256 MiB"),
        ("book.epub", b"PK", "expected text, Markdown"),
    ]
    async with aclosing(Reader()) as reader:
        for name, data, cause in refused:
            with pytest.raises(InvalidData, match=cause):
                await reader.read(name, data)
        assert (await reader.read("a/b.txt", b"Fine."))[0].title == "b"


@pytest.mark.trial
@pytest.mark.parametrize(
    ("limit", "cause"),
    [
        ({"cpu_s": 0.3}, "in 0.3 s of CPU time"),
        ({"wall_s": 0.05}, "in 0.05 s$"),
        pytest.param(
            {"memory_bytes": 200 << 20},
            "more than 200 MiB of memory",
            marks=pytest.mark.skipif(sys.platform != "linux", reason="macOS and Wine do not limit memory"),
        ),
    ],
)
async def test_a_pdf_that_never_ends_is_refused_at_each_limit(limit, cause):
    async with aclosing(Reader(**limit)) as reader:
        with pytest.raises(InvalidData, match=cause):
            await reader.read("endless.pdf", endless_pdf())
        reader.wall_s = 120
        assert (await reader.read("a.txt", b"Fine."))[0].passages[0].text == "Fine."


@pytest.mark.trial
async def test_reading_a_table_starts_no_thread_for_each_core(monkeypatch):
    monkeypatch.setenv("OPENBLAS_NUM_THREADS", "64")
    async with aclosing(Reader()) as reader:
        await reader.read("a.txt", b"Fine.")
        process = psutil.Process(reader._process.pid)
        threads = process.num_threads()
        document, _ = await reader.read("fees.csv", b"who,fee\nadults,30\n")
        assert "30" in document.passages[0].text
        assert process.num_threads() == threads


async def test_a_missing_library_is_named(monkeypatch):
    monkeypatch.setitem(sys.modules, "pypdfium2", None)
    with pytest.raises(UsageError, match="needs pypdfium2"):
        await Reader().read("a.pdf", b"")


def test_automatic_hyphenation_is_undone():
    data = pdf(lines("The committee meets in the old boat-", "house, where the rest of the com-", "mittee waits."))
    assert (
        parts("a.pdf", data)[0][2] == "The committee meets in the old boathouse, where the rest of the committee waits."
    )


@pytest.mark.parametrize(
    "above", ['<script charset="iso-8859-1"></script>', f"<!-- {'x' * 3000} -->"], ids=["script", "late"]
)
def test_only_the_page_itself_declares_its_encoding(above):
    assert decoded_page(f'{above}<meta charset="iso-8859-2">Są'.encode("iso8859-2"))[0].endswith("Są")
