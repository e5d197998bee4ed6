"""Rows name their headers, and each passage of a table can be understood alone."""

import random

import pytest

from dcnr.data.documents.csv_reader import read_csv
from dcnr.data.documents.passages import TOKENS_MOST, Block, cut, tokens
from dcnr.data.documents.tables import Cell, table_blocks
from dcnr.errors import InvalidData


def table(text, caption=""):
    """Rows end in ";" and cells in ",". "*" marks a header; each ">" spans one more column, and each "^" one more row."""
    rows = [
        [Cell(one.strip("*>^"), 1 + one.count("^"), 1 + one.count(">"), "*" in one) for one in row.split(",")]
        for row in text.split(";")
    ]
    return table_blocks(rows, caption)


CASES = {
    "empty corner": (",Mon,Tue;Early,,Ben;Late,Ann,", "Early | Tue: Ben;Late | Mon: Ann"),
    "corner of two columns": (",Mon;Early,Ben", "Early | Mon: Ben"),
    "merged columns": ("Who,Entry,Year,Key;Kids,free>,five", "Who: Kids | Entry: free | Year: free | Key: five"),
    "merged rows": ("Day,Time;Mon^,9:00;10:00", "Day: Mon | Time: 9:00;Day: Mon | Time: 10:00"),
    "two header rows": ("Who^,Fee>;2025,2026;Kids,5,6", "Who: Kids | Fee 2025: 5 | Fee 2026: 6"),
    "unmerged groups": (",A,,B,;Who,x,y,x,y;Kids,1,2,3,4", "Who: Kids | A x: 1 | A y: 2 | B x: 3 | B y: 4"),
    "title, unit, note": ("Fees>;Who,Fee;,(EUR);Kids,5;With tax>", "Fees;Who: Kids | Fee (EUR): 5;With tax"),
    "sections": ("Who,Fee;Gym>;Kids,5;*Pool,;Kids,6", "Gym | Who: Kids | Fee: 5;Pool | Who: Kids | Fee: 6"),
    "remark": ("At,Who;9:00,Ann;Lunch>;14:00,Ben", "At: 9:00 | Who: Ann;Lunch;At: 14:00 | Who: Ben"),
    "row without values": ("Day,Who;Mon,;Tue,Ben", "Day: Mon;Day: Tue | Who: Ben"),
    "column without values": ("Day,Who;Mon,", "Day | Who;Day: Mon"),
    "repeated header": ("Who,Fee;Kids,5;Who,Fee;Men,6", "Who: Kids | Fee: 5;Who: Men | Fee: 6"),
    "keys and words": ("Chair,Helen;Coach,Dan", "Chair | Helen;Coach | Dan"),
    "keys and numbers": ("Kids,5 €;Men,6.50 €", "Kids | 5 €;Men | 6.50 €"),
    "marked header": ("*Boat,*Rack;Heron,top", "Boat: Heron | Rack: top"),
    "no header": ("Mon,9:00,Ann;Tue,,Ben;Wed,8:00,", "Mon | 9:00 | Ann;Tue |  | Ben;Wed | 8:00"),
    "keys and mixed numbers": ("Members,250;Active,92%", "Members | 250;Active | 92%"),
    "weekdays": ("Monday,Ann,Gym;Friday,Ben,Pool", "Monday | Ann | Gym;Friday | Ben | Pool"),
    "numbered columns": ("Who,1,2,3;Ann,4,5,6", "Who: Ann | 1: 4 | 2: 5 | 3: 6"),
    "title of two cells": ("Fees,,Draft;Who,Fee,Key;Ann,4,6", "Fees | Draft;Who: Ann | Fee: 4 | Key: 6"),
    "a word for a price": ("Kids,free;Men,5;Guests,6", "Kids | free;Men | 5;Guests | 6"),
    "days and dates": (",Mon,Tue;,3 May,4 May;Early,Ann,Ben", "Early | Mon 3 May: Ann | Tue 4 May: Ben"),
    "one unmerged group": ("Who,Fee,,Key;,Year,Day,;Ann,1,2,3", "Who: Ann | Fee Year: 1 | Fee Day: 2 | Key: 3"),
    "years above amounts": (
        "Item,2024;Rent,1950;Gas,30;Tax,9",
        "Item: Rent | 2024: 1950;Item: Gas | 2024: 30;Item: Tax | 2024: 9",
    ),
    "two pairs": ("Chair,Helen;Members,200", "Chair | Helen;Members | 200"),
    "French weekdays": ("Lundi,Judo,Dojo;Mardi,Yoga,Salle", "Lundi | Judo | Dojo;Mardi | Yoga | Salle"),
    "months": ("Januar,Ott,Li;März,Alt,Öz", "Januar | Ott | Li;März | Alt | Öz"),
    "offices": ("Chair,Ann,Bath;Treasurer,Tom,Wells", "Chair | Ann | Bath;Treasurer | Tom | Wells"),
    "numbered keys": ("Court 1,Ann,clay;Court 2,Tom,grass", "Court 1 | Ann | clay;Court 2 | Tom | grass"),
    "form": ("Name,Ott,Vorname,Eva;Straße,Ring,Ort,Ulm", "Name | Ott | Vorname | Eva;Straße | Ring | Ort | Ulm"),
    "frame": ("One.;Two.", "One.;Two."),
}


@pytest.mark.parametrize("case", CASES)
def test_rows_name_their_headers(case):
    given, expected = CASES[case]
    assert [block.text for block in table(given)] == expected.split(";")


def test_absurd_spans_end_with_the_table():
    rows = [[Cell("Who", 0, -1), Cell("Fee", 1, 10**12)], [Cell("Kids", 10**12), Cell("5")]]
    assert [block.text for block in table_blocks(rows)] == ["Who: Kids | Fee: 5"]
    with pytest.raises(InvalidData, match="more than 2,000,000 cells"):
        table_blocks([[Cell("", columns=number), Cell("x")] for number in range(2000)])


def test_each_passage_has_whole_rows_with_the_caption_and_unit_of_their_table():
    boats, rooms = (";".join([f"{what},Fee", *(f"No. {n},{n}" for n in range(90))]) for what in ("Boat", "Room"))
    blocks = [Block("Prose. " * 300), Block("Rentals"), *table(boats), Block("In euros."), *table(rooms, "In pounds")]
    passages = [one.text for one in cut(blocks, "")]
    assert [line for text in passages for line in text.split("\n") if "|" in line] == [b.text for b in blocks if b.row]
    for text in passages:
        assert tokens(text) <= TOKENS_MOST
        assert "Boat:" not in text or ("Rentals" in text and "In euros." in text)
        assert "Room:" not in text or "In pounds" in text
    assert "euros" not in passages[-1]


def test_a_first_row_that_may_be_a_header_begins_each_passage():
    passages = cut(table(";".join(["Boat,Rack", *(f"Otter {n},shelf {n}" for n in range(90))])), "")
    assert len(passages) > 1
    assert all(one.text.startswith("Boat | Rack\n") and one.text.count("Rack") == 1 for one in passages)


def test_the_parts_of_a_wide_row_repeat_its_first_cell():
    names = [f"Week {number}" for number in range(200)]
    blocks = table(f"Who,{','.join(names)},Notes;Ann{',yes' * 200},{'She rows. ' * 300}", "Rota")
    passages = [one.text for one in cut(blocks, "")]
    assert all(text.startswith("Rota\n\nWho: Ann | ") and tokens(text) <= TOKENS_MOST for text in passages)
    assert all(f"{name}: yes" in "".join(passages) for name in names)
    assert "".join(passages).count("She rows.") == 300
    assert "Ann | Notes: She" in passages[-1]


@pytest.mark.trial
def test_no_layout_loses_a_cell():
    for seed in range(300):
        choice = random.Random(seed).choice
        rows = [
            [
                Cell(
                    choice(["", "", "x", f"w{row}{column}", f"7{row}{column}"]),
                    choice([1, 1, 1, 3]),
                    choice([1, 1, 1, 2]),
                    choice([False, True]),
                )
                for column in range(choice(range(7)))
            ]
            for row in range(choice(range(9)))
        ]
        csv = "\n".join(",".join(cell.text for cell in row) for row in rows)
        for blocks in (table_blocks(rows), read_csv(csv.encode()).blocks):
            text = " ".join(one.text for one in cut(blocks, ""))
            assert all(cell.text in text for row in rows for cell in row), seed
