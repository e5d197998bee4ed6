"""Bytes become text in one way for all files: by a byte order mark, as UTF-8, by a label, or by the detector."""

from __future__ import annotations

import subprocess
import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dcnr.base.decoding import decoded, encoding_of
from dcnr.errors import InvalidData

pytestmark = pytest.mark.portable

TURKISH = "Aidat 200 € olup kayıt 10–12 Mart arasındadır"
POLISH = "Gdzie są łodzie? Środa, źródło"


@pytest.mark.parametrize(
    ("label", "data", "text"),
    [
        ("ISO-2022-JP", b"\x1b$B-!G/2qHq\x1b(J: \x1b(I1\x1b(B!", "①年会費: ｱ!"),
        ("euc-jp", b"\xad\xa1\xc7\xaf", "①年"),
        ("iso-8859-9", TURKISH.encode("cp1254"), TURKISH),
        ("windows-874", "ค่าสมาชิก".encode("cp874"), "ค่าสมาชิก"),
        ("tis-620", "วันจันทร์".encode("cp874"), "วันจันทร์"),
        ("iso-8859-8-i", "דמי החבר".encode("iso8859-8"), "דמי החבר"),
        ("us-ascii", b"5 \x80", "5 €"),
        ("gb2312", "5 € 镕".encode("gb18030"), "5 € 镕"),
        ("gb2312", "小时".encode("gbk"), "小时"),  # These bytes are also valid UTF-8.
        ("utf-7", b"Gr+APYA3w-e", "Größe"),
        ("iso-8859-2", "Piłki".encode(), "Piłki"),
        ("gb2312", "会费是每年六十元".encode(), "会费是每年六十元"),
        ("windows-1251", "Größe".encode("utf-16"), "Größe"),
        ("utf-16", b"Fees", "Fees"),
        ("zlib", b"Fees", "Fees"),
    ],
    ids=lambda value: value if isinstance(value, str) and value.isascii() else "",
)
def test_a_label_is_read_as_browsers_read_it_unless_the_bytes_are_unicode(label: str, data: bytes, text: str) -> None:
    assert decoded(data, label) == (text, "")


@pytest.mark.parametrize("label", ["", "utf-8", "unknown-8bit"])
def test_without_a_label_that_fits_the_encoding_is_guessed(label: str) -> None:
    assert decoded(POLISH.encode("cp1250"), label) == (POLISH, "its encoding was guessed as cp1250")


@pytest.mark.parametrize(
    ("names", "encoding"),
    [
        ("José Muñoz,Zoë Müller", "cp1252"),
        ("Iñaki Peña,Begoña Núñez", "cp1252"),
        ("João Simões,Hélène Côté", "cp1252"),
        ("Anna Kamińska,Paweł Wójcik", "cp1250"),
        ("Ana Babić,Ivan Kovačević", "cp1250"),
        ("Răzvan Roşu,Călin Sârbu", "cp1250"),
    ],
)
@pytest.mark.parametrize("rest", [";60", ";office@example.org;2026-03-17;DE89370400440532013000;active member"])
def test_a_short_list_of_names_keeps_its_letters(names: str, encoding: str, rest: str) -> None:
    text = "".join(f"{name}{rest}\r\n" for name in names.split(","))
    assert decoded(text.encode(encoding))[0] == text


def test_damaged_utf8_is_not_taken_for_an_older_encoding() -> None:
    data = "Größe\n".encode() + b"\xff"
    with pytest.raises(InvalidData, match=r"line 2: found the byte 0xff.*save it as UTF-8"):
        decoded(data)
    assert decoded(data, "utf-8") == ("Größe\n\ufffd", "some of its bytes are not UTF-8, and were replaced")


@given(st.text(st.characters(codec="utf-8", min_codepoint=9, exclude_categories=["Cc"])), st.integers(1, 9))
def test_valid_utf8_is_utf8_wherever_its_blocks_end(text: str, size: int) -> None:
    data = text.encode()
    assert encoding_of(data[start : start + size] for start in range(0, len(data), size)) == "utf-8"


def test_the_guess_considers_letters_that_are_far_apart() -> None:
    numbers = b"1,2\n" * 100_000
    assert encoding_of([numbers, b"Krak\xf3w\n", numbers, POLISH.encode("cp1250")]) == "cp1250"


def test_reading_utf8_does_not_import_the_detector() -> None:
    program = (
        "import sys, dcnr.cli.main, dcnr.base.decoding as d; d.decoded('ö'.encode()); print('chardet' in sys.modules)"
    )
    assert subprocess.check_output([sys.executable, "-c", program], text=True).strip() == "False"
