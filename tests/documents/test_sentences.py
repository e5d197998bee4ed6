"""Text is split where a reader sees a sentence, a list item or a row end."""

import random

import pytest

from dcnr.documents.language.sentences import sentences


@pytest.mark.parametrize(
    "marked",
    [
        'Ask Dr. J. Weiss, e.g. Monday.¦ It costs 3.50.¦ "Why?" he asked.¦ No.¦ See No. 4.',
        "Swim 200 m.¦ We close at 6 p.m.¦ The fee is 20.¦ Guests pay 8.¦ 12 came.",
        "Am 3. März kam der 2. Vorsitzende, z. B. Herr Roth.¦ Termin: 3. Okt. 2025, Hauptstr. 4.¦ Ab 1.4. Training.",
        "Gewählt: Eva Roth (1. Vorsitzende), 2. Vorsitzender ist Tom.¦ Es gilt § 4 Abs. 2.¦ Danke.",
        "Use gate B.¦ The code changes.¦ Write to a@b.example.¦ Thanks.",
        "It costs 8 euros. [1]¦ Pay cash [2].",
        "« Oui. »¦ M. Roux vient.¦ ¿Cuándo?¦ Это было в 2025 г.¦ Да.",
        "会费是多少？¦「はい。」と言った。¦好。¦ यह है।¦ متى؟¦ נכון.",
        "Boat: Heron | Note: Old. Slow.¦\nboat: Otter | Note: new",
        "Bring:¦\n- socks¦\n- a cap¦\n1. Sign in.¦ Then row.¦\n2. Wash",
        "Damage¦\nAny damage to a boat must be reported to our boatman Tom\nBrandt on the same day, who writes it in the red\nbook.¦ Thanks.",
        "Die Versammlung findet wie in jedem Jahr wieder am\n3. März statt.",
        "Chair: Helen Okafor, chair@millbrook.example¦\nSecretary: Tom Brandt, tom@millbrook.example¦\nCall before nine.",
        "Helen Okafor, chair of the club, 0151 555 0142¦\nTom Brandt, secretary of the club, 0151 555 0143",
        "Monday 18:00 ergometer class with Marco Silva¦\nTuesday 16:30 junior squad with Lena Fischer¦\nCome early.",
        "Helen Okafor¦\nTom Brandt¦\r\n\r\nsocks¦\ncap",
        "会员在使用游泳池之前必须先在前台登记并且出示有效的\n会员卡。¦谢谢。",
    ],
)
def test_text_is_split_at_the_marks(marked: str) -> None:
    text = marked.replace("¦", "")
    assert [text[start:end] for start, end in sentences(text)] == [one.strip() for one in marked.split("¦")]


def test_only_whitespace_is_left_out() -> None:
    generator = random.Random(0)
    for _ in range(1000):
        text = "".join(generator.choices([*'aB3.!。»"-:\n\r\x1c  ', " | ", "Dr"], k=generator.randrange(40)))
        parts = [text[start:end] for start, end in sentences(text)]
        assert all(part and part == part.strip() for part in parts)
        assert "".join("".join(parts).split()) == "".join(text.split())
