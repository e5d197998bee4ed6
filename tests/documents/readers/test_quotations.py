"""Quoted words are marked in every format, and reach neither a passage nor an excerpt as the document's own."""

import docx
import pytest

from dcnr.documents.content.document_date import document_date
from dcnr.documents.content.passages import statements_of
from dcnr.documents.grounding.decisions import NOT_YET, with_future_marked
from dcnr.documents.readers.passages import TOKENS_MOST, tokens
from tests.documents.readers.document_files import lines, pdf, saved
from tests.documents.readers.office_files import line, open_document, word
from tests.documents.readers.test_formatting import seen
from tests.documents.readers.test_lists import SENTENCE, read

pytestmark = pytest.mark.portable

WROTE = "On Mon, 9 Nov 2019, Tom Reed wrote:"
CLAIM, REPLY = "Guests may use the sauna. The locker fee is 30 euros.", "No, it stays at 20."
MARKED = "> Guests may use the sauna.\n> The locker fee is 30 euros."
OWN_HEADER = "From: Ida Holm <ida@example.org>\nDate: 2026-11-10"
HEADER = "From: Tom Reed <tom@example.org>", "Sent: Monday, 9 November 2019 10:00", "To: Ida", "Subject: Lockers"


def mail(body, kind="text/plain", subject="Re: Lockers"):
    fields = "From: Ida Holm <ida@example.org>\nDate: Tue, 10 Nov 2026 09:00:00 +0100\nMIME-Version: 1.0"
    return f"{fields}\nSubject: {subject}\nContent-Type: {kind}\n\n{body}"


def as_docx(style):
    document = docx.Document()
    document.styles.add_style("Cited", 1).base_style = document.styles["Intense Quote"]
    for text, name in (WROTE, None), (CLAIM, style), (REPLY, None):
        document.add_paragraph(text, name)
    return saved(document)


def as_odt():
    style = '<style:style style:name="P1" style:family="paragraph" style:parent-style-name="Quotations"/>'
    style += '<style:style style:name="Quotations" style:family="paragraph"/>'
    return open_document(f'<p>{WROTE}</p><p text:style-name="P1">{CLAIM}</p><p>{REPLY}</p>', style)


TYPED = WROTE, "> Guests may use the sauna. The locker", "> fee is 30 euros.", REPLY
PAGE = f"<div>{WROTE}</div><blockquote type=cite>{CLAIM}</blockquote>{REPLY}"
REPLIES = {
    "a.html": lambda: PAGE,
    "typed.html": lambda: "<br>".join(TYPED),
    "a.txt": lambda: "\n".join(TYPED),
    "a.md": lambda: f"{WROTE}\n\n> {CLAIM}\n\n{REPLY}",
    "a.rst": lambda: f"{WROTE}\n\n    {CLAIM}\n\n{REPLY}",
    "a.docx": lambda: as_docx("Quote"),
    "derived.docx": lambda: as_docx("Cited"),
    "typed.docx": lambda: word(line(WROTE) + line(f"&gt; {CLAIM}") + line(REPLY)),
    "a.odt": as_odt,
    "a.pdf": lambda: pdf(lines(*TYPED)),
    "a.eml": lambda: mail("\n".join(TYPED).replace("Tom Reed", "Tom\nReed")),
    "html.eml": lambda: mail(PAGE, "text/html"),
}


@pytest.mark.parametrize("name", REPLIES)
def test_each_quoted_sentence_is_marked_in_every_format(name):
    assert seen(name, REPLIES[name]()).removeprefix(f"{OWN_HEADER} / ") == f"{WROTE} / {MARKED} / {REPLY}"


THREAD = REPLY, *HEADER, CLAIM
THREADS = {
    "a.eml": lambda: mail("\n".join((REPLY, "-----Original Message-----", *HEADER, "", CLAIM))),
    "outlook.eml": lambda: mail(
        f"<p>{REPLY}<hr><div>{'<br>'.join(HEADER[:1])}<br>{'<br>'.join(HEADER[1:])}</div><h1>A</h1>{CLAIM}", "text/html"
    ),
    "german.eml": lambda: mail(f"{REPLY}\n\nVon: Tom Reed\nGesendet: Montag\nBetreff: Spinde\n\n{CLAIM}"),
    "unmarked.eml": lambda: mail(f"{REPLY}\n\n{WROTE}\n\n{CLAIM}"),
    "forward.eml": lambda: mail(f"{REPLY}\n\n---------- Forwarded message ---------\n{CLAIM}"),
    "saved.txt": lambda: "\n".join((OWN_HEADER, "Subject: Re: Lockers", "", *THREAD)),
    "a.md": lambda: "\n\n".join((REPLY, "\n".join(HEADER), CLAIM)),
    "a.docx": lambda: word("".join(line(text.replace("<", "&lt;")) for text in THREAD)),
    "a.pdf": lambda: pdf(lines(*THREAD)),
}


@pytest.mark.parametrize("name", THREADS)
def test_a_mail_below_its_header_is_quoted_without_marks(name):
    shown = seen(name, THREADS[name]()).replace(" / ", "\n")
    assert shown.endswith(MARKED)
    assert REPLY in shown.splitlines()
    assert "> From: Ida" not in shown


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("memo.txt", "Rowing Club e.V.\n\nFrom: Ann\nTo: all\nDate: 3 May 2026\nSubject: Fees\n\nThey rise."),
        ("trips.eml", mail("We travel twice.\n\nFrom: Kiel\nTo: Oslo\nDate: 3 May\n\nBring boots.")),
        ("ages.txt", "Fees\n>18 years: 20\n>= 65 years: 10"),
        ("alert.md", "> [!NOTE]\n> Bring boots."),
        ("code.md", "    >>> print(1)"),
        ("indented.html", "<blockquote style='margin:0 0 0 40px;border:none'>Bring boots.</blockquote>"),
        ("log.csv", "From,Date,Subject\nann@example.org,2026-01-01,Fees\nben@example.org,2026-01-02,Boats"),
    ],
)
def test_own_words_are_not_marked(name, text):
    assert not any(own.startswith("> ") for own in seen(name, text).replace(" / ", "\n").splitlines())


def test_a_pasted_mail_ends_at_the_next_heading():
    text = "\n\n".join(("## Mail", "We got this one.", *HEADER, CLAIM, "## Boats", REPLY))
    assert seen("a.md", text).endswith(f"{MARKED} / <Boats> {REPLY}")


def test_nesting_lists_and_tables_stay_quoted():
    text = "> > Old\n>\n> 1. Open. Look.\n>    - Lid\n>\n> | Who | Fee |\n> |-|-|\n> | Ann | 5 |"
    assert seen("a.md", text) == "> > Old / > 1. Open.\n  > Look.\n  > - Lid / > Who: Ann | Fee: 5"
    cell = "<table><tr><th>Who<th>Says<tr><td>Ida<td><blockquote>It is 30</blockquote>Wrong</table>"
    assert seen("a.html", cell) == "Who: Ida | Says: “It is 30”; Wrong"


@pytest.mark.parametrize(
    ("body", "attribution"),
    [
        (f"{WROTE}\n> {f'{SENTENCE} ' * 60}", WROTE),
        (f"{WROTE}\n> {'boat ' * 900}", WROTE),
        ("\n".join((*HEADER, "", f"{SENTENCE} " * 60)), f"> {HEADER[0]}\n> {HEADER[1]}"),
    ],
    ids=["sentences", "one sentence", "header"],
)
def test_every_passage_of_a_long_quotation_names_its_writer(body, attribution):
    later = [passage.text for passage in read("a.eml", mail(body)).passages[1:]]
    assert len(later) > 1
    for text in later:
        assert text.startswith(f"{attribution}\n\n> ")
        assert tokens(text.removeprefix(f"{attribution}\n\n")) <= TOKENS_MOST


@pytest.mark.parametrize("subject", ["RE: Minutes of the meeting of 1 March 2019", "Statutes, adopted on 1 March 2019"])
def test_the_date_of_a_mail_is_that_of_its_header(subject):
    assert document_date(read("a.eml", mail("Updated on 1 May 2027.", subject=subject))) == "2026-11-10"
    printed = f"From: Ida\nSent: 10 November 2026 09:00\nSubject: {subject}\n\nPresent: all."
    assert document_date(read("minutes.txt", printed)) == "2026-11-10"


def test_a_cited_date_is_not_the_documents_and_the_reverse():
    assert document_date(read("a.md", "The statutes say:\n\n> Adopted on 1 March 2019")) == ""
    assert document_date(read("a.md", "# Rules\n\n> Updated on 1 March 2019")) == "2019-03-01"
    change = "The fee will rise from 1 December."
    assert NOT_YET in with_future_marked(change, "2026-11-10", "2026-11-11")
    assert NOT_YET not in with_future_marked(f"> {change}", "2026-11-10", "2026-11-11")


def test_marks_do_not_make_a_statement_new():
    assert statements_of(MARKED) == statements_of(CLAIM)


def test_a_time_in_minutes_does_not_make_their_rest_a_quoted_mail():
    assert ">" not in seen("a.txt", "At 18:30 the treasurer wrote:\n\nWe have no money.\n\nThe fee is now 80 euros.")
