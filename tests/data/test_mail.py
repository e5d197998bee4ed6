"""A saved e-mail gives what a mail program shows."""

from email.message import EmailMessage

import pytest

from dcnr.data.documents.reader import Reader
from dcnr.documents.content.document_date import document_date
from dcnr.errors import InvalidData
from tests.data.test_formatting import seen
from tests.data.test_lists import read

pytestmark = pytest.mark.portable

BODY = "Die Gebühr für Gäste beträgt 12 € ab 1. Mai 2026."
HEADER = "From: Jörg <board@example.org>\nDate: 2025-03-07"


def mail(**options):
    message = EmailMessage()
    message["From"], message["To"], message["Subject"] = "Jörg <board@example.org>", "ann@example.org", "Neue Gebühren"
    message["Date"] = "Fri, 07 Mar 2025 23:30:00 -0500"
    message.set_content(BODY, **options)
    return message


@pytest.mark.parametrize("name", ["a.eml", "a.txt"])
@pytest.mark.parametrize(("cte", "charset"), [("quoted-printable", "utf-8"), ("base64", "iso-8859-15")])
def test_subject_sender_date_and_body(name, cte, charset):
    document = read(name, bytes(mail(cte=cte, charset=charset)).replace(b"\n", b"\r\n"))
    assert (document.title, document_date(document)) == ("Neue Gebühren", "2025-03-07")
    assert [passage.text for passage in document.passages] == [f"{HEADER}\n\n{BODY}"]


def test_the_html_version_is_read_and_attachments_are_named():
    message = mail()
    message.add_alternative("<ul><li><s>10</s> 12 €<li>Tea</ul>", subtype="html")
    message.add_attachment("Not read", filename="fees.txt")
    assert seen("a.eml", bytes(message)) == f"{HEADER} / - 12 €\n- Tea {{attachments (add them as files), struck text}}"


@pytest.mark.parametrize(
    ("kind", "body", "expected"),
    [
        ("format=flowed", b"Row \non.\n> Old \n> text\n From me\n-- \nAnn", "Row on. / > Old text / From me\n--\nAnn"),
        ("format=flowed; delsp=yes", b"Boat \nhouse", "Boathouse"),
        ("charset=iso-8859-1", b"5 \x80", "5 €"),
        ("charset=iso-2022-jp", "会費".encode("iso-2022-jp"), "会費"),
        ("charset=unknown", "Gäste".encode(), "Gäste"),
    ],
)
def test_plain_text_is_decoded(kind, body, expected):
    assert seen("a.eml", f"Subject: A\nDate: soon\nContent-Type: text/plain; {kind}\n\n".encode() + body) == expected


def test_a_memo_is_no_mail():
    assert seen("a.txt", "From: Ann\nTo: Ben\n\nFee=20") == "From: Ann\nTo: Ben / Fee=20"


async def test_a_message_of_outlook_is_refused_with_advice():
    with pytest.raises(InvalidData, match="save the message as EML"):
        await Reader().read("a.MSG", b"")


def test_what_cannot_be_read_is_refused_with_its_cause():
    with pytest.raises(InvalidData, match="encrypted"):
        seen("a.eml", "Subject: A\nContent-Type: application/pkcs7-mime\n\nAAAA")
    with pytest.raises(InvalidData, match="no sender"):
        seen("a.eml", "Just words")
