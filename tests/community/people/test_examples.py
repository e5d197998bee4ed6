"""Which examples are accepted, read from a file, and held out."""

import gzip
import io
import json

import openpyxl
import pytest

from dcnr.cli.data_export import _records
from dcnr.client import example_uploads as uploads
from dcnr.client.example_uploads import read_upload
from dcnr.community.people.examples import RatedExample, held_out
from dcnr.community.people.private import logged_marks
from dcnr.documents.content.passages import HEADING_SEPARATOR, Passage, with_passages, without_passages
from dcnr.errors import InvalidData
from tests.chats import talk

ASK = {"role": "user", "content": "Größe?"}
CITING = {"prompt": [ASK], "chosen": "a", "passages": ["a" * 32]}


@pytest.mark.parametrize(
    ("value", "reason"),
    [
        ([], "expected"),
        ({"prompt": [], "chosen": "a"}, "question"),
        ({"prompt": [{"role": ["user"], "content": "q"}], "chosen": "a"}, "roles"),
        ({"prompt": [ASK, {"role": "system", "content": ""}, ASK], "chosen": "a"}, "system prompt"),
        ({"prompt": [ASK], "chosen": " "}, "empty"),
        ({"prompt": [ASK], "chosen": "a ", "rejected": "a"}, "the same"),
        ({"prompt": [ASK], "chosen": 1}, "expected text"),
        ({"prompt": [ASK], "chosen": "\ud800"}, "surrogates"),
        ({"prompt": [ASK], "chosen": "ö" * 17_000}, "at most 32,768 bytes"),
        (CITING | {"excerpts": [{"spans": []}] * 2}, "one entry for each passage"),
        *((CITING | {"excerpts": [one]}, "excerpts such as") for one in (None, {}, {"spans": [[1]]})),
        *(
            (CITING | {"excerpts": [{"spans": spans}]}, "ascending")
            for spans in ([[5, 9], [0, 4]], [[-1, 4]], [[0, "4"]], [[0, 4001]])
        ),
        (CITING | {"excerpts": [{"spans": [], "date": "Pay Eve"}]}, "expected a date"),
        (CITING | {"setting": {"today": "2025"}}, "expected a setting"),
        (CITING | {"setting": {"today": "2025-02-30"}}, "expected a date"),
    ],
)
def test_a_malformed_example_is_refused(value, reason):
    with pytest.raises(InvalidData, match=reason):
        RatedExample.from_json(value)


def test_an_example_without_the_newer_fields_keeps_the_json_that_its_id_is_made_of():
    given = CITING | {"excerpts": [], "setting": None, "public": False}
    assert RatedExample.from_json(given).to_json() == CITING | {"rejected": ""}


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("a.csv", "Question,Answer\nGröße?,9\nOpen,\n".encode("utf-8-sig")),
        ("A.CSV", "Our club\r\n\r\nQUESTION;ANSWER\r\nGröße?;9\r\n;\r\n".encode("cp1252")),
        ("a.csv", "Frage;Antwort\r\nGröße?;9\r\n".encode("cp1252")),
        ("a.txt", "question\tanswer\r\nGröße?\t9\r\n".encode("utf-16")),
        ("../a.jsonl", json.dumps({"messages": [ASK, {"role": "assistant", "content": "9"}]}).encode()),
    ],
)
def test_files_as_people_save_them_give_the_same_example(name, content):
    assert read_upload(name, content)[0] == [RatedExample(prompt=(ASK,), chosen="9")]


@pytest.mark.parametrize(
    ("name", "content", "reason"),
    [
        ("a.ods", b"PK", "Save a spreadsheet as CSV"),
        ("a.csv", gzip.compress(b"Question,Answer\nq,a\n"), "uncompressed"),
        ("a.csv", b"Question,Answer\n", "no example"),
        ("a.csv", b"", "a.csv is empty"),
        ("a.csv", b"Frage;Erwiderung\nA?;b\n", "^a.csv(?!.*--).*Question and Answer in the first row"),
        ("a.jsonl", b'{"title": "a"}', "^a.jsonl(?!.*--).*Question and Answer in the first row"),
        ("a.csv", b"Question,Answer\n" + b"q,\n" * 500_000, "at most 1,000 examples"),
        ("a.csv", b"Question,Answer\nq," + b"a" * 40_000, "^a.csv, line 2: an example has at most"),
    ],
    ids=range(8),
)
def test_an_unusable_file_is_refused_with_the_cause(name, content, reason):
    with pytest.raises(InvalidData, match=reason):
        read_upload(name, content)


@pytest.mark.parametrize("row", [b"When?,At 8, or later", b",At 8", b'When?,"At 8', "Größe?,".encode() + b"\xff"])
def test_one_bad_row_is_named_without_advice_on_the_whole_file(row):
    with pytest.raises(InvalidData, match=r"^a\.csv, line 3: (?!.*(first row|--))") as caught:
        read_upload("a.csv", b"Question,Answer\nWhere?,Here\n" + row)
    assert caught.value.reason_code == "bad_example"


@pytest.mark.trial
def test_a_workbook_is_read_in_a_process_with_limits(monkeypatch):
    def saved(*rows):
        workbook, file = openpyxl.Workbook(), io.BytesIO()
        for row in (["Frage", "Antwort"], *rows):
            workbook.active.append(row)
        workbook.save(file)
        return file.getvalue()

    assert read_upload("a.XLSX", saved(["Größe?", 9]))[0] == [RatedExample(prompt=(ASK,), chosen="9")]
    with pytest.raises(InvalidData, match=r"^a\.xlsx, sheet 'Sheet', row 2: 'Frage' is empty") as caught:
        read_upload("a.xlsx", saved([None, 9]))
    assert caught.value.reason_code == "bad_example"
    monkeypatch.setattr(uploads, "WORKBOOK_CPU_S", 0.001)
    with pytest.raises(InvalidData, match="too much time or memory"):
        read_upload("a.xlsx", saved(["Größe?", 9]))


QUOTE = "> Secret **text**.\n>\n> - More \\[1\\]\n\n— [Rules (2024)](http://club/p) [1] [2]"
QUOTED = f"From the documents:\n\n{QUOTE}\n\n*Earlier:*\n\n{QUOTE}"


@pytest.mark.parametrize(
    ("answers", "stored"),
    [
        ((QUOTED, ""), ("From the documents:", "")),
        ((f"It is 8.\n\n{QUOTE}", QUOTED), ("It is 8.", "From the documents:")),
        ((QUOTED.replace("More", "Other"), QUOTED), ("From the documents:", "")),
        ((QUOTE, QUOTED), ("[…]", "From the documents:")),
    ],
    ids=["good", "corrected", "another quote", "without its lead-in"],
)
def test_an_example_keeps_no_quoted_text_and_no_lead_in_is_learned_or_exported(answers, stored):
    given = {"prompt": talk("A?", QUOTED, "B?"), "chosen": answers[0], "rejected": answers[1]}
    example = RatedExample.from_json(given).without_quoted_text()
    assert (example.chosen, example.rejected) == stored
    assert b"Secret" not in example.to_bytes()
    exported = [record["messages"] for kind, record in _records(example.with_passages({}), {}) if kind == "messages"]
    assert exported == ([talk("A?", "[…]", "B?", "It is 8.")] if stored[0] == "It is 8." else [])
    assert example.with_passages({}).rejected == ""


def test_good_quotes_share_no_mark_by_which_one_would_repeat_a_private_one():
    questions = "Where does Ana live?", "When is the pool open?"
    first, second = (RatedExample(prompt=tuple(talk(text)), chosen="From the documents:") for text in questions)
    assert set(logged_marks(first)).isdisjoint(logged_marks(second))


@pytest.mark.parametrize(
    ("earlier", "read"),
    [("", ""), ("At 7. [1] (as of 2024)", "At 7."), ("Thus: [1]\n\n> - Row\n\n— [Rules](http://club/p) [1]", "Thus:")],
)
def test_a_stored_example_keeps_its_training_prompt(earlier, read):
    passage = Passage(
        title="Rules", heading=HEADING_SEPARATOR.join(("Club", "Rules", "Pool")), text="It opens at 7. It shuts at 9."
    )
    stored = {
        "prompt": talk("A?", earlier, "When does it shut?"),
        "chosen": "At 9. [1]",
        "passages": [passage.id],
        "excerpts": [{"spans": [[15, 29]], "date": "2024-05"}],
        "setting": {"community": "Club", "today": "2025-03-01", "instructions": ""},
        "quotation": {"passages": [{"id": passage.id, "spans": [[0, 14]]}], "cut": False},
    }
    messages = RatedExample.from_json(stored).with_passages({passage.id: passage}).messages
    assert [turn["content"] for turn in messages[2:]] == [
        read,
        "Rules, Pool (2024-05):\nIt shuts at 9.\n\nQuestion: When does it shut?\nAnswer in one sentence from the text above.",
        "At 9.",
    ]


def test_examples_keep_their_split_and_a_held_out_question_is_never_trained_on():
    # Each question was rated after its first answer, and again one turn later.
    old = [turns for n in range(10, 20) for turns in ([f"q{n}"], [f"q{n}", "more"])]
    first, questions = held_out(old, [""] * 20, (), 3)
    assert (first, questions) == ([True] * 4 + [False] * 16, ["q10", "q11"])
    splits = ["validation" if held else "train" for held in first]
    # The examples of q10 were withdrawn. The questions a and b sort before all old ones, and "more" was trained on.
    new = [["q10"], ["q15", "q11"], ["q15"], ["more"], ["a"], ["b"]]
    later, added = held_out([*old[2:], *new], [*splits[2:], *[""] * 6], questions, 5)
    assert (later, added) == ([*first[2:], True, True, False, False, True, False], ["a"])
    assert held_out([["q"]] * 30, [""] * 30, (), 3) == ([False] * 30, [])


@pytest.mark.parametrize("passages", [{}, {2: Passage(title="Rules", text="Question: none")}])
def test_the_question_is_found_again_in_a_message_with_passages(passages):
    assert without_passages(with_passages("When?\nQuestion: where?", passages)) == "When?\nQuestion: where?"
