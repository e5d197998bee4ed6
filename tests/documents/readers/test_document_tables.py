"""Rows name their headers, and each passage of a table can be understood alone."""

import random

import pytest

from dcnr.documents.readers.cell_colors import UNEXPLAINED
from dcnr.documents.readers.csv_reader import read_csv
from dcnr.documents.readers.markup import read_html, read_text
from dcnr.documents.readers.passages import TOKENS_MOST, Block, cut, tokens
from dcnr.documents.readers.row_groups import UNGROUPED
from dcnr.documents.readers.tables import UNNAMED, Cell, table_blocks
from dcnr.errors import InvalidData


def table(text, caption="", doubts=None):
    """Rows end in ";" and cells in ",". "*" marks a header; each ">" spans one more column, and each "^" one more row."""
    rows = [
        [Cell(one.strip("*>^"), 1 + one.count("^"), 1 + one.count(">"), "*" in one) for one in row.split(",")]
        for row in text.split(";")
    ]
    return table_blocks(rows, caption, doubts=doubts)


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


ROTA = ",1 May,2 May;Early,Ann,Ben;Late,Cy,Di"
FEES = "*Who,*Fee,*Key;Men,200,50;Kids,90,20"
CLUB = "*Who,*Count;*Tennis,;Men,20;Kids,9;*Hockey,;Men,15;Kids,6"
TIMES = "Day,At,Who;Mon,17:00,Kids;,19:00,Men"
LAST_LINES = {
    "dates": (f"{ROTA};,8 May,9 May;Late,Ed,Flo", "Late | 8 May: Ed | 9 May: Flo", ""),
    "keys begin again": (",Mo,Di;Früh,Ann,Ben;,Do,Fr;Früh,Cy,Ed", "Früh | Do: Cy | Fr: Ed", ""),
    "weeks": ("Week 1,Fr,Sa;Bar,Al,Bo;Week 2,Fr,Sa;Bar,Cy,Ed", "Week 2: Bar | Fr: Cy | Sa: Ed", ""),
    "bold header": (f"{FEES};*Room,*Hour,*Day;Hall,30,99", "Room: Hall | Hour: 30 | Day: 99", ""),
    "after a gap": ("Who,Fee,Key;Men,9,5;;Room,Hour,Day;Hall,3,8", "Room: Hall | Hour: 3 | Day: 8", ""),
    "years": ("*In,*2023,*2024;Fees,8,9;*Out,*2025,*2026;Rent,3,4", "Out: Rent | 2025: 3 | 2026: 4", ""),
    "rounds": ("Who,1,2,3;Ann,0,0,1;Who,4,5,6;Ann,1,1,0", "Who: Ann | 4: 1 | 5: 1 | 6: 0", ""),
    "two rows": (",1 May>;,am,pm;Bar,Al,Bo;,8 May>;,am,pm;Bar,Cy,Ed", "Bar | 8 May am: Cy | 8 May pm: Ed", ""),
    "unmarked header": (f"{FEES};Room,Hour,Day;Hall,30,99", "Hall | 30 | 99", UNNAMED),
    "bold words": ("*Role,*Name;Chair,Ann;*Boat,*Rack;Otter,Top", "Otter | Top", UNNAMED),
    "only names": ("Kitchen,Maria,Paul;Parking,Ali,Lena;Till,Jon,Eva", "Till | Jon | Eva", UNNAMED),
    "first column": ("*Course,Yoga,Judo;*Coach,Ann,Ben;*Fee,5,8", "Fee | 5 | 8", ""),
    "words for prices": (f"{FEES};Guests,ask us,-;Dogs,5,1", "Who: Dogs | Fee: 5 | Key: 1", ""),
    "one word among dates": ("Race,On,At;A,1 May,Ulm;B,Soon,Au;C,9 May,Hof", "Race: C | On: 9 May | At: Hof", ""),
    "usual word for a price": ("Item,Fee;Cap,12;Tie,On request;Mug,4", "Item: Mug | Fee: 4", ""),
    "one name among numbers": ("Item,Fee;Cap,12;Boat,Seats;Otter,4", "Otter | 4", UNNAMED),
    "bold first amounts": (
        "*Item,*Now,*Then;*Cash,*70,*60;Tax,(7),(6);Net,(3),(4)",
        "Item: Net | Now: (3) | Then: (4)",
        "",
    ),
    "price that equals a sum": ("Who,Fee;Gym>;Men,5;Kids,2;Pool>;Men,3;Kids,10", "Pool | Who: Kids | Fee: 10", ""),
    "one column": ("*Crew;Ann;Ben;Cy;Di", "Crew: Di", ""),
    "one word twice": (f"{FEES};Guests,Ask,Ask;Dogs,5,1", "Who: Dogs | Fee: 5 | Key: 1", ""),
    "bold amounts": (f"{FEES};*All,*1950,*2010;Dogs,5,1", "Who: Dogs | Fee: 5 | Key: 1", ""),
    "total": (f"{CLUB};Club,50", "Who: Club | Count: 50", ""),
    "subtotal": (f"{CLUB};*Both,*21", "Hockey | Who: Both | Count: 21", ""),
    "after a subtotal": (f"{CLUB};Total,21;Guests,4", "Who: Guests | Count: 4", ""),
    "bold row that is no sum": (f"{CLUB};*Goal,*70", "Who: Goal | Count: 70", UNGROUPED),
    "gap in a section": (f"{CLUB};;Guests,4", "Who: Guests | Count: 4", UNGROUPED),
    "day typed once": (f"{TIMES};Thu,16:00,Vets;,18:30,Women", "Day: Thu | At: 18:30 | Who: Women", ""),
    "vacancy": ("*Who,*Job;Ann,Grill;,Tent;Ben,Till;,Cakes", "Job: Cakes", UNGROUPED),
    "sum without a key": (f"{FEES};,290,70", "Fee: 290 | Key: 70", ""),
}


@pytest.mark.parametrize("case", LAST_LINES)
def test_a_row_gets_only_its_own_labels_or_a_note(case):
    given, expected, note = LAST_LINES[case]
    doubts = set()
    assert (table(given, doubts=doubts)[-1].text, "".join(doubts)) == (expected, note)


def test_a_title_belongs_to_the_header_below_it():
    blocks = table("Summer>;*Day,*From;Mon,9:00;Winter>;*Day,*From;Mon,10:00")
    assert [block.caption for block in blocks if block.row] == ["Summer", "Winter"]


def test_other_formats_name_the_doubts_of_their_tables():
    assert read_text(b"Bar\tAl\tBo\nTill\tCy\tEd").note == UNNAMED
    rows = f"{TIMES};<s>Tue</s>,20:00,Vets;Thu,16:00,Women".replace(";", "<tr><td>").replace(",", "<td>")
    assert read_html(f"<table><tr><td>{rows}</table>".encode()).note == f"{UNGROUPED}; left out: struck text"


@pytest.mark.parametrize(
    ("colors", "note"), [("ww ww wr", UNEXPLAINED), ("ww rr ww ww", UNEXPLAINED), ("ww rr ww rr", ""), ("wr wr", "")]
)
def test_colors_that_single_out_cells_are_a_doubt(colors, note):
    cells = {"w": "<td>5", "r": "<td bgcolor=red>5", " ": "<tr>"}
    assert read_html(f"<table><tr><th>A<th>B<tr>{''.join(map(cells.get, colors))}</table>".encode()).note == note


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
