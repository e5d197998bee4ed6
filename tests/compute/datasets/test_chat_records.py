"""From files to conversations: every form and way of saving gives the same examples, or a message that names the cause."""

from __future__ import annotations

import bz2
import csv
import datetime
import gzip
import io
import json
import lzma
import tracemalloc
import unicodedata
from collections.abc import Callable
from pathlib import Path
from typing import Any

import openpyxl
import pyarrow as pa
import pytest
import zstandard
from pyarrow import parquet

from dcnr.client.ports import ReadOptions
from dcnr.client.wiring import TOOLKIT
from dcnr.compute.datasets.chat import files
from dcnr.compute.datasets.chat.records import is_chat, read_conversations
from dcnr.compute.datasets.remote.splits import splits
from dcnr.compute.datasets.tables.files import read_table
from dcnr.compute.datasets.text import byte_tokenizer
from dcnr.errors import InvalidData, UsageError

PAIRS = [
    ("Where do we meet, and when?", "In room 12, on Mondays; at six, or so."),
    ("Wie groß ist der Saal?", "Er fasst 42 Gäste, für 5 €."),
    ("What is the motto?", '"Learn, then teach", we say.'),
    ("How do I loop?", "  for x in y:\n\n    print(x)"),
    ("What is the door code?", "007"),
    ("What is the fee?", "1.50"),
    ("Any news?", ""),
]
Record = dict[str, Any]


def turns(*contents: str, system: str = "") -> list[dict[str, str]]:
    said = [{"role": ("user", "assistant")[number % 2], "content": one} for number, one in enumerate(contents)]
    return [{"role": "system", "content": system}, *said] if system else said


EXPECTED = [turns(*pair) for pair in PAIRS]
FORMS: dict[str, Callable[[str, str], Record]] = {
    "table": lambda q, a: {"No.": "1", " Question ": q, "ANSWER": a},
    "prompt": lambda q, a: {"prompt": q, "completion": a},
    "alpaca": lambda q, a: {"instruction": q, "input": "", "output": a, "text": f"### {q} ### {a}"},
    "dolly": lambda q, a: {"instruction": q, "context": "", "response": a, "category": "faq"},
    "messages": lambda q, a: {"prompt": "not this one", "messages": turns(q, a), "tools": None},
    "parts": lambda q, a: {
        "Messages": [one | {"content": [{"type": "text", "text": one["content"]}]} for one in turns(q, a)]
    },
    "sharegpt": lambda q, a: {"conversations": [{"from": "Human", "value": q}, {"from": "GPT", "value": a}]},
    "trl": lambda q, a: {"prompt": turns(q, a)[:1], "completion": turns(q, a)[1:]},
}


def separated(records: list[Record], **options: Any) -> str:
    text = io.StringIO()
    rows = [[json.dumps(one) if isinstance(one, list) else one for one in record.values()] for record in records]
    csv.writer(text, **{"lineterminator": "\n", **options}).writerows([list(records[0]), *rows])
    return text.getvalue()


def lines(*records: object) -> str:
    return "".join(f"{json.dumps(record, ensure_ascii=False)}\n" for record in records)


def as_parquet(records: list[Record]) -> bytes:
    data = io.BytesIO()
    parquet.write_table(pa.Table.from_pylist(records), data, row_group_size=3)
    return data.getvalue()


KINDS: dict[str, Callable[[list[Record]], str | bytes]] = {
    "a.jsonl": lambda records: lines(*records),
    "a.json": json.dumps,
    "pretty.JSON": lambda records: json.dumps(records, indent=2),
    "objects.json": lambda records: "\n".join(json.dumps(one, indent=2) for one in records),
    "wrapped.json": lambda records: json.dumps({"version": 1, "data": records}, indent=1),
    "a.csv": separated,
    "a.tsv": lambda records: separated(records, delimiter="\t"),
    "a.parquet": as_parquet,
    "a.jsonl.zst": lambda records: zstandard.compress(lines(*records).encode()),
    "a.json.bz2": lambda records: bz2.compress(json.dumps(records).encode()),
    "a.csv.gz": lambda records: gzip.compress(separated(records).encode("cp1252")),
    "a.tsv.xz": lambda records: lzma.compress(separated(records, delimiter="\t").encode()),
}


def saved(path: Path, content: str | bytes) -> Path:
    path.write_bytes(content.encode() if isinstance(content, str) else content)
    return path


def read(path: Path, **columns: str) -> list[list[dict[str, str]]]:
    assert is_chat([path], columns)
    return [list(one.messages) for one in read_conversations([path], columns)]


@pytest.mark.parametrize("form", FORMS)
def test_each_form_is_the_same_in_each_kind_of_file(tmp_path: Path, form: str) -> None:
    records = [FORMS[form](*pair) for pair in PAIRS]
    for name, content in KINDS.items():
        assert read(saved(tmp_path / name, content(records))) == EXPECTED, name


@pytest.mark.trial
def test_each_form_gives_the_same_dataset(tmp_path: Path) -> None:
    reading = ReadOptions(name="club", tokenizer_data=byte_tokenizer().to_json(), context=512, split=0.3)
    ids = set()
    for form, name in zip(
        FORMS.values(),
        ("a.csv.gz", "a.tsv", "pretty.JSON", "a.jsonl", "a.parquet", "a.json", "a.csv", "a.jsonl.zst"),
        strict=True,
    ):
        path = saved(tmp_path / name, KINDS[name]([form(*pair) for pair in PAIRS]))
        prepared = TOOLKIT.prepare(path, reading, lambda *_: None)
        assert prepared.understood["kind"] == "chat"
        ids.add(prepared.id)
    assert len(ids) == 1


@pytest.mark.trial
@pytest.mark.parametrize("separator", ",;\t|")
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be", "cp1252"])
def test_tables_as_spreadsheets_save_them(tmp_path: Path, separator: str, encoding: str) -> None:
    records = [{"Question": question, "Answer": answer} for question, answer in PAIRS]
    table = separated(records, delimiter=separator)
    ways = {
        "plain": table,
        "no last line end": table.rstrip("\n"),
        "all quoted": separated(records, delimiter=separator, quoting=csv.QUOTE_ALL),
        "separator line": f"sep={separator}\n{table}",
        "title": f"Our FAQ, 2025; all of it\n\n{table}",
        "title row": f"Our FAQ{separator}\nExported by{separator}Ann\n{separator}\n{table}",
        "empty rows": separated([*records[:2], {"a": "", "b": " "}, *records[2:]], delimiter=separator) + "\n \n",
        "empty columns": separated([{" ": "", **one, "": "", "  ": ""} for one in records], delimiter=separator),
        "blanks": table.replace("What is the fee?", " What is the fee?  "),
        "joined files": separated([*records[:2], {n: n for n in records[0]}, *records[2:]], delimiter=separator),
    }
    if encoding != "cp1252":
        ways["decomposed accents"] = unicodedata.normalize("NFD", table)
    for way, text in ways.items():
        for end in ("\n", "\r\n", "\r"):
            assert read(saved(tmp_path / "a.csv", text.replace("\n", end).encode(encoding))) == EXPECTED, (way, end)
    assert read(saved(tmp_path / "a.txt", table.encode(encoding))) == EXPECTED


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-le"])
@pytest.mark.parametrize("end", ["\r\n", "\r", "\n\n"])
def test_json_as_editors_save_it(tmp_path: Path, encoding: str, end: str) -> None:
    records = [FORMS["prompt"](*pair) for pair in PAIRS]
    for text in (lines({}, *records, {"prompt": None, "completion": ""}), json.dumps(records, indent=1)):
        assert read(saved(tmp_path / "a.json", text.replace("\n", end).encode(encoding))) == EXPECTED


@pytest.mark.parametrize(
    ("name", "content", "expected"),
    [
        (
            "a.csv",
            "question;answer\nOne, two, or three?;One, two, three\n",
            [turns("One, two, or three?", "One, two, three")],
        ),
        (
            "a.tsv",
            'q\ta\n"Hi" means?\tHello\nHow long?\t"5\n',
            [turns('"Hi" means?', "Hello"), turns("How long?", '"5')],
        ),
        ("a.csv", "question,answer,note\n2+2,4\n", [turns("2+2", "4")]),
        (
            "a.csv",
            "System Prompt,User,Assistant\nBe brief.,Hi,Ho\n,Ha,He\n",
            [turns("Hi", "Ho", system="Be brief."), turns("Ha", "He")],
        ),
        ("a.csv", "user,question,answer,image\nann,Hi,[1],a.png\n", [turns("Hi", "[1]")]),
        (
            "a.jsonl",
            '{"prompt": "A", "completion": 1.50}\n{"prompt": 7, "completion": NaN}',
            [turns("A", "1.50"), turns("7", "")],
        ),
        (
            "a.jsonl",
            lines({"messages": turns(" Hi\r\n", "e\u0301 "), "system": "S"}),
            [turns(" Hi\r\n", "e\u0301 ", system="S")],
        ),
        (
            "a.jsonl",
            lines({"messages": [{"role": "developer", "content": ["A", {"text": "B"}]}]}),
            [turns(system="A\nB")],
        ),
        ("a.json", json.dumps([turns("Hi", "Ho")]), [turns("Hi", "Ho")]),
        (
            "a.json",
            json.dumps(
                [{"instruction": "Add", "input": "1 2", "output": True, "system": "S", "history": [["Hi", "Ho"]]}]
            ),
            [turns("Hi", "Ho", "Add\n\n1 2", "true", system="S")],
        ),
        (
            "a.parquet",
            as_parquet([{"question": "Hi", "answer": answer} for answer in (42.0, 0.1, None, float("nan"))]),
            [turns("Hi", answer) for answer in ("42", "0.1", "", "")],
        ),
    ],
    ids=lambda value: value if isinstance(value, str) and len(value) < 10 else "",
)
def test_details_of_forms(tmp_path: Path, name: str, content: str | bytes, expected: list[object]) -> None:
    assert read(saved(tmp_path / name, content)) == expected


GOOD = {"messages": turns("Hi", "Ho")}


def with_message(**message: object) -> str:
    return lines(GOOD, {"messages": [*turns("Hi"), message]})


@pytest.mark.parametrize(
    ("name", "content", "said"),
    [
        (
            "a.jsonl",
            with_message(role="assistant", tool_calls=[{"id": 1}]),
            "line 2: message 2 .*expected a function with a name",
        ),
        (
            "a.jsonl",
            with_message(role="assistant", tool_calls=[{"name": "f", "arguments": "{"}]),
            "line 2: .*expected JSON",
        ),
        ("a.jsonl", with_message(role="user", tool_calls=[{"name": "f"}]), "line 2: .*tool calls with the role 'user'"),
        ("a.jsonl", with_message(role="user", content=[{"type": "tool_result"}]), "line 2: .*'tool_result'.*cannot"),
        ("a.jsonl", with_message(role="user", content=[{"type": "image_url"}]), "line 2: .*'image_url'.*images cannot"),
        ("a.jsonl", with_message(role="user", content=[{"type": "file"}]), "line 2: message 2 .*'file'.*expected text"),
        (
            "a.jsonl",
            with_message(role="critic", content="No"),
            "line 2: message 2 of 'messages': found the role 'critic'",
        ),
        ("a.jsonl", with_message(role="assistant", text="Ho"), "line 2: message 2 .*expected role and content"),
        (
            "a.jsonl",
            with_message(role="user", content=[{"type": "text", "body": "Ho"}]),
            "line 2: .*key 'text' or 'value'",
        ),
        ("a.jsonl", lines({"chosen": "Human: Hi Assistant: Ho", "rejected": "No"}), "line 1: .*'chosen' and no prompt"),
        ("a.jsonl", lines(GOOD, GOOD | {"image": "a.png"}), "line 2: found the field 'image'"),
        ("a.jsonl", lines(GOOD, {"messages": "Hi"}), "line 2: found 'Hi' in 'messages', expected a list"),
        (
            "a.jsonl",
            lines(GOOD, {"prompt": "Hi", "anwser": "Ho"}),
            r"line 2: .*'anwser'.*--column completion=NAME \(in Python, columns=\{'completion': 'NAME'\}\)$",
        ),
        ("a.jsonl", lines(GOOD, 5), "line 2: found '5', expected a JSON object"),
        ("a.jsonl", lines(GOOD) + '{"messages": [\n' + lines(GOOD), "line 2: .*expected one JSON object a line"),
        ("a.jsonl", '{"messages": [\n' + lines(GOOD, GOOD), "invalid JSON.*from line 1"),
        ("a.jsonl", lines(*turns("Hi there, you", "Ho")), "line 1: .*This is a single message"),
        (
            "a.jsonl",
            lines(GOOD, {"prompt": "Größe", "completion": "#"}).encode().replace(b"#", b"\xf6"),
            "line 2: found the byte 0xf6.*--invalid-utf8 replace",
        ),
        ("a.jsonl", lines(GOOD) + '{"prompt": "\\ud83d", "completion": ""}', "line 2: .*half of a pair of surrogates"),
        ("a.jsonl.gz", gzip.compress(lines(GOOD).encode())[:-9], "damaged or incomplete"),
        ("a.json", json.dumps([GOOD, GOOD, {"messages": [1]}]), "line 1, item 3: message 1"),
        ("a.json", json.dumps([GOOD, {"messages": [1]}], indent=0), "line 14: message 1"),
        ("a.json", json.dumps({"question": {"0": "Hi"}, "answer": {"0": "Ho"}}), r"to_json\(orient='records'\)"),
        (
            "a.csv",
            "Anliegen;Auskunft\nWo ist es?;Hier\nq;a\n",
            "line 1: .*'Anliegen', 'Auskunft'.*--column prompt=NAME --column completion=NAME",
        ),
        ("a.csv", "Where is it?,Here\nWho is it?,Me\n", "begins with a line that names its columns"),
        ("a.csv", "question,answer,response\nHi,Ho,He\n", "'answer', 'response'.*--column completion=answer"),
        ("a.csv", "question,answer,answer\nHi,Ho,He\n", "only one column with the completion. Rename"),
        (
            "a.csv",
            'question,answer\nHi,"A\nB"\nHi,Well, no\n',
            "line 4: found 3 fields.*quotation marks around a text with commas",
        ),
        ("a.csv", "question,answer,note\nHi,Ho,\nHi,Well, no,\n", "line 3: found 4 fields"),
        ("a.csv", "question,answer\nHi,First line\nsecond line\n", "line 3: found 1 field in 'second line'"),
        ("a.csv", 'question,answer\nHi,"Open\nHa,He\nHu,Ho\n', "line 2: the row cannot be read.*quotation mark"),
        ("a.csv", "question,answer\nHi,Ho\n,More\n", "line 3: 'question' is empty, but there is an answer"),
        ("a.csv", "question,answer\nПривет,".encode() + b"\xff", "line 2: found the byte 0xff"),
        ("a.csv", separated([{"messages": str(turns("Hi", "Ho"))}]), "line 2: .*json.dumps"),
        (
            "a.parquet",
            as_parquet([GOOD | {"images": []}, GOOD | {"images": [b"PNG"]}]),
            "row 2: found the field 'images'",
        ),
    ],
    ids=lambda value: value[:30] if isinstance(value, str) else "",
)
def test_a_bad_record_is_named(tmp_path: Path, name: str, content: str | bytes, said: str) -> None:
    path = saved(tmp_path / name, content)
    with pytest.raises(InvalidData, match=said) as caught:
        list(read_conversations([path], {}))
    assert str(caught.value).startswith(str(path))
    assert is_chat([path], {}) or name.endswith(".gz")


@pytest.mark.parametrize("name", ["a.csv", "a.jsonl"])
def test_examples_in_an_older_encoding_keep_their_letters(tmp_path: Path, name: str) -> None:
    record = {"question": "Gdzie są łodzie?", "answer": "W hangarze."}
    text = separated([record]) if name == "a.csv" else lines(record)
    notes: dict[str, str] = {}
    (conversation,) = read_conversations([saved(tmp_path / name, text.encode("cp1250"))], {}, notes=notes)
    assert list(conversation.messages) == turns(*record.values())
    assert "cp1250 (guessed" in notes["read as"]


def test_a_workbook_gives_the_examples_of_its_sheets(tmp_path: Path) -> None:
    workbook = openpyxl.Workbook()
    workbook.active.append(["Read this first"])
    sheets = {name: workbook.create_sheet(name) for name in ("Fees", "Old", "Dates")}
    for row in (["Our club"], [], [None, "Frage", "Antwort"], [None, "Rabatt?", 0.1], [], [None, "Two\nlines?", 7]):
        sheets["Fees"].append(row)
        sheets["Old"].append(row)
    sheets["Fees"]["C4"].number_format, sheets["Old"].sheet_state = "0%", "hidden"
    for row in (["Answer", "Question"], [datetime.date(2026, 5, 1), "When?"]):
        sheets["Dates"].append(row)
    workbook.save(path := tmp_path / "a.xlsx")
    notes: dict[str, str] = {}
    conversations = list(read_conversations([path], {}, notes=notes))
    expected = [turns("Rabatt?", "10%"), turns("Two\nlines?", "7"), turns("When?", "2026-05-01")]
    assert [list(conversation.messages) for conversation in conversations] == expected
    assert conversations[1].where == f"{path}, sheet 'Fees', row 6"
    assert "without the sheet 'Sheet'" in notes["read as"]
    assert is_chat([path], {})
    with pytest.raises(InvalidData, match="expected 'Typo' because of --column"):
        list(read_conversations([path], {"prompt": "Typo"}))


def test_a_damaged_workbook_is_refused_with_how_to_save_it(tmp_path: Path) -> None:
    for name in ("a.xlsx", "a.csv"):
        with pytest.raises((InvalidData, UsageError), match="CSV UTF-8"):
            list(read_conversations([saved(tmp_path / name, b"PK\x03\x04")], {}))


def test_columns_can_be_named(tmp_path: Path) -> None:
    path = saved(tmp_path / "a.csv", "Titel\nNr;Frage;Lösung;Rolle;answer\n1;Wo?;Hier;Sei kurz;x\n".encode("cp1252"))
    columns = {"question": "frage", "completion": "Lösung", "system": "Rolle"}
    assert read(path, **columns) == [turns("Wo?", "Hier", system="Sei kurz")]
    for part in columns:
        with pytest.raises(InvalidData, match=r"'Frage', 'Lösung'.*expected 'Typo' because of --column"):
            read(path, **columns | {part: "Typo"})
    with pytest.raises(UsageError, match="a chat example has no 'x'"):
        list(read_conversations([path], {"x": "Frage"}))


def test_files_of_several_forms_are_read_in_order_with_notes(tmp_path: Path) -> None:
    paths = [
        saved(tmp_path / "README.md", "# Our examples"),
        saved(tmp_path / "a.csv", b'id;Question;Answer\n1;"Two\nlines";Ho\n2;Hi;H\xff\n'),
        saved(tmp_path / "b.jsonl", "\n" + lines(GOOD)),
    ]
    notes: dict[str, str] = {}
    conversations = list(read_conversations(paths, {}, invalid_utf8="replace", notes=notes))
    assert is_chat(paths, {})
    assert [one.where for one in conversations] == [f"{paths[1]}, line 2", f"{paths[1]}, line 4", f"{paths[2]}, line 2"]
    assert conversations[1].messages[1]["content"] == "H\ufffd"
    assert notes == {
        "read as": "prompt from 'Question', completion from 'Answer', messages from 'messages', separated by semicolons",
        "left out": "the column 'id', README.md",
        "replaced": "1 invalid sequence by U+FFFD",
    }


def test_json_files_named_like_splits_are_splits() -> None:
    found = splits("examples", ["README.md", "test.json", "train.json"])
    assert found is not None
    assert (found.train, found.validation) == (("train.json",), ("test.json",))


@pytest.mark.parametrize(
    ("name", "content", "expected"),
    [
        ("a.csv", "Nr,Anliegen,Auskunft\n1,Wo?,Hier\n2,Wer?,Ich\n", True),
        ("a.csv", "Anliegen,Auskunft,Punkte\nWo?,Gleich hier vorn,0.5\n", True),
        ("a.csv", "question,answer\n", True),
        ("a.jsonl", lines({"turns": turns("Hi", "Ho")}), True),
        ("a.csv", "input,output\n1,2\n2,4\n", False),
        ("a.csv", "messages,calls\n1,2\n2,4\n", False),
        ("a.csv", "input,volts,output\nleft,0.5,2\n", False),
        ("a.csv", 'name,ticket,fare\n"Braund, Mr. Owen Harris",A/5 21171,7.25\n', False),
        ("a.csv", "Wort,Übersetzung\nHund,dog\n", True),
        ("a.jsonl", lines({"title": "A long story", "text": "Once upon a time", "messages": 3}), False),
        ("a.jsonl", lines({"body": "Once upon a time", "n": 1}), False),
        ("a.parquet", as_parquet([{"title": "A long story", "text": "Once upon a time"}]), False),
        ("a.txt", "Who is there, he asked.\nIt is me, she said.\n", False),
        ("a.py", "question, answer\nx, y\n", False),
        ("a.parquet", "damaged", False),
    ],
    ids=lambda value: value[:20] if isinstance(value, str) else "",
)
def test_examples_are_told_from_text_and_numbers(
    tmp_path: Path, name: str, content: str | bytes, expected: bool
) -> None:
    assert is_chat([saved(tmp_path / name, content)], {}) == expected


@pytest.mark.parametrize("name", ["a.csv", "a.parquet"])
def test_the_reader_of_numbers_names_the_way_for_examples(tmp_path: Path, name: str) -> None:
    path = saved(tmp_path / name, KINDS[name]([{"Question": "Where?", "Answer": "Here"}]))
    with pytest.raises(InvalidData, match="`dcnr data add FILE --like RELEASE`"):
        read_table([path])


@pytest.mark.trial
@pytest.mark.parametrize("name", ["a.jsonl", "a.json", "a.csv"])
def test_memory_does_not_grow_with_the_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    path = saved(tmp_path / name, KINDS[name]([{"prompt": "Hi", "completion": "word " * 2000}] * 1500))
    tracemalloc.start()
    try:
        assert sum(1 for _ in read_conversations([path], {})) == 1500
        assert tracemalloc.get_traced_memory()[1] < path.stat().st_size / 2
    finally:
        tracemalloc.stop()
    monkeypatch.setattr(files, "RECORD_BYTES_MOST", 5000)
    monkeypatch.setattr(files, "READ_CHARACTERS", 100)
    with pytest.raises(InvalidData, match=r"line [12]: .* characters"):
        list(read_conversations([path], {}))
