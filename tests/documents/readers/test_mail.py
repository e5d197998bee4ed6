"""A saved e-mail gives what a mail program shows."""

import base64
import quopri
import random
from email.message import EmailMessage

import pytest

from dcnr.documents.content.document_date import document_date
from dcnr.documents.readers.reader import Reader
from dcnr.errors import InvalidData
from tests.documents.readers.test_formatting import seen
from tests.documents.readers.test_lists import read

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
    message.set_content("- 12 €\n- Tea")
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


def part(kind, body, *fields):
    return "\n".join((f"Content-Type: {kind}", *fields, "", body))


def multipart(kind, *parts):
    return part(f"multipart/{kind}; boundary={kind}", "".join(f"--{kind}\n{text}\n" for text in parts) + f"--{kind}--")


def body_of(content):
    return seen("a.eml", f"Subject: A\n{content}")


def invitation(*fields, method="REQUEST"):
    lines = "BEGIN:VCALENDAR", f"METHOD:{method}", "BEGIN:VEVENT", "SUMMARY:Work day", *fields, "END:VEVENT"
    return part("text/calendar", "\n".join((*lines, "END:VCALENDAR")))


GLOVES = part("text/plain", "Bring gloves.")
OLD_MAIL = "From: Tom\nDate: Sat, 9 Nov 2019 10:00 +0100\nSubject: Fee\n\nIt is 30. Pay soon."
OLD_QUOTED = "> From: Tom\n> Date: 2019-11-09\n> Subject: Fee / > It is 30.\n> Pay soon."


def test_an_invitation_gives_its_time_and_place_once():
    times = (
        f"{edge};TZID=W. Europe Standard Time:20261121T{hour}0000" for edge, hour in [("DTSTART", "09"), ("DTEND", 13)]
    )
    event = invitation(*times, "LOCATION:Boathouse\\, room 2", "DESCRIPTION:Bring gloves.")
    row = "Event: Work day | When: 2026-11-21 09:00 CET to 2026-11-21 13:00 CET | Where: Boathouse, room 2"
    assert body_of(multipart("mixed", multipart("alternative", GLOVES, event), event)) == f"Bring gloves. / {row}"


@pytest.mark.parametrize(
    ("event", "expected"),
    [
        (
            invitation("DTSTART;VALUE=DATE:20261121", "DTEND;VALUE=DATE:20261122", "DESCRIPTION:Rain", method="CANCEL"),
            "Canceled event: Work day | When: 2026-11-21 / Rain",
        ),
        (
            invitation("DTSTART:20261121T090000Z", "RRULE:FREQ=WEEKLY", "EXDATE:20261128T090000Z"),
            "Event: Work day | When: 2026-11-21 09:00 UTC | Repeats: FREQ=WEEKLY | Except: 2026-11-28 09:00 UTC",
        ),
    ],
)
def test_an_invitation_says_whether_and_how_often_it_takes_place(event, expected):
    assert body_of(event) == expected


@pytest.mark.parametrize("event", [invitation("DTSTART:soon"), part("text/calendar", "Nonsense")])
def test_a_damaged_invitation_is_named(event):
    assert body_of(multipart("alternative", GLOVES, event)) == "Bring gloves. {calendar entries}"


@pytest.mark.parametrize(
    "enclosed",
    [
        part("message/rfc822", OLD_MAIL),
        part("message/rfc822", OLD_MAIL, "Content-Disposition: attachment"),
        part("message/rfc822", base64.encodebytes(OLD_MAIL.encode()).decode(), "Content-Transfer-Encoding: base64"),
        multipart("digest", f"\n{OLD_MAIL}"),
    ],
    ids=["inline", "attached", "base64", "digest"],
)
def test_an_enclosed_mail_is_a_quotation(enclosed):
    assert body_of(multipart("mixed", GLOVES, enclosed)) == f"Bring gloves. / {OLD_QUOTED}"


@pytest.mark.parametrize(
    "content",
    [
        multipart("alternative", GLOVES, part("text/html", "<html><body>&nbsp;</body></html>")),
        multipart("alternative", GLOVES, multipart("related", part("text/html", ""))),
        part("multipart/mixed; boundary=lost", "Bring gloves."),
        part("multipart/mixed", "<p>Bring gloves."),
        multipart("mixed", GLOVES).replace("boundary=mixed", "boundary=other"),
        part("multipart/mixed; boundary=cut", "Bring gloves.\n--cut\n\n--cut--"),
    ],
    ids=["empty HTML", "empty related", "no boundary", "none declared", "wrong boundary", "no first boundary"],
)
def test_the_text_beside_an_empty_or_broken_part_is_read(content):
    assert body_of(content) == "Bring gloves."


@pytest.mark.parametrize("sender", [".Ann <a@x.org>", "ann@x.org (Ann Smith)", "Ann <a@", "Board: ;", '"Ann <a@x.org>'])
def test_an_odd_header_is_read_as_it_is_written(sender):
    odd = f"From: {sender}\nTo: a@[\nMessage-ID: <[x>\nDate: 9 Nov 99999999999999\nContent-Type: text/plain; a*\n\nHi"
    assert seen("a.eml", odd).startswith(f"From: {sender}\n")


CHARSETS = {
    "Gebühr „10–12“ €": "utf-8 utf-16 utf-7 windows-1252 iso-8859-1:cp1252 us-ascii:utf-8 unknown-8bit:utf-8",
    "Üyelik ağustos 10–12": "windows-1254 iso-8859-9:cp1254",
    "Składka członków": "iso-8859-2 windows-1250 latin2",
    "Членский взнос": "koi8-r windows-1251 iso-8859-5 x-mac-cyrillic:mac_cyrillic",
    "דמי חבר לשנה": "windows-1255 iso-8859-8-i:iso-8859-8",
    "Ετήσια συνδρομή": "iso-8859-7 windows-1253",
    "ค่าสมาชิกรายปี": "tis-620 windows-874:cp874",
    "年会費は五千円です": "iso-2022-jp shift_jis euc-jp x-sjis:cp932",
    "年度会费是五十元": "gb2312 gbk gb18030",
    "年度會費是五十元": "big5",
    "연회비는 오만 원입니다": "euc-kr ks_c_5601-1987:cp949",
}
"""Texts with the labels that mail programs give them. A codec follows the colon if Python has another for the label."""
TRANSFER_ENCODINGS = {"8bit": bytes, "base64": base64.encodebytes, "quoted-printable": quopri.encodestring}


@pytest.mark.parametrize("text", CHARSETS)
def test_any_charset_in_any_transfer_encoding(text):
    for seed in range(40):
        rng = random.Random(f"{text}{seed}")
        label, _, codec = rng.choice(CHARSETS[text].split()).partition(":")
        encoding = "base64" if label == "utf-16" else rng.choice(list(TRANSFER_ENCODINGS))
        kind, template = rng.choice([("plain", "{}"), ("html", "<meta charset=koi8-u><p>{}</p>")])
        body, word = " ".join([text] * rng.randint(1, 6)), text.encode(codec or label)
        subjects = [f"=?{label}?B?{base64.b64encode(word).decode()}?=".encode(), text.encode()]
        subjects += [f"=?{label}?Q?{''.join(f'={byte:02X}' for byte in word)}?=".encode()]
        subjects += [] if label in ("utf-16", "utf-7") else [word]
        fields = f"Content-Type: text/{kind}; charset={rng.choice([label, label.upper(), f'"{label}"'])}\n"
        fields += f"Content-Transfer-Encoding: {rng.choice([encoding, encoding.title(), f'{encoding} '])}\n\n"
        data = b"Subject: %b\n%b" % (rng.choice(subjects), fields.encode())
        data += TRANSFER_ENCODINGS[encoding](template.format(body).encode(codec or label))
        data = data.replace(b"\n", rng.choice([b"\n", b"\r\n"]))
        assert (read("a.eml", data).title, seen("a.eml", data)) == (text, body), data


def test_a_part_is_not_decoded_again_by_the_label_in_its_html():
    mail = "Subject: Fees\nContent-Type: text/html; charset=gb2312\n\n<meta charset=gb2312><p>It’s 60 元"
    assert seen("a.eml", mail.encode("gbk")) == "It’s 60 元"
