"""Documents in every form in which people save them."""

from __future__ import annotations

import bz2
import codecs
import gzip
import io
import json
import lzma
import struct
import sys
import tarfile
import tracemalloc
from collections.abc import Callable
from pathlib import Path

import pyarrow as pa
import pytest
import zstandard
from pyarrow import parquet

from dcnr.compute.datasets.text import has_text, prepare_text
from dcnr.compute.datasets.text.documents import PIECE_CHARACTERS, Corpus
from dcnr.errors import InvalidData, UsageError
from dcnr.model.recipe.dataset import Manifest

pytestmark = pytest.mark.portable


TEXT = "Der Fluß ist breit.\r\nÜber ihm steht der Mond 🌕.\n"
LONG = "".join(f"{n}: häufig {n * n % 97}\n" for n in range(20_000))


def documents(corpus: Corpus) -> list[str]:
    found, parts = [], []
    for text, last in corpus.pieces():
        assert 0 < len(text) <= PIECE_CHARACTERS
        parts.append(text)
        if last:
            found.append("".join(parts))
            parts = []
    assert not parts
    return found


def read(path: Path, **how: str) -> list[str]:
    corpus = Corpus([path], **how)
    once = documents(corpus)
    assert corpus.read_bytes == path.stat().st_size
    assert documents(corpus) == once
    return once


def write(path: Path, data: bytes) -> Path:
    path.write_bytes(data)
    return path


COMPRESSIONS: dict[str, Callable[[bytes], bytes]] = {
    "gz": gzip.compress,
    "bz2": bz2.compress,
    "xz": lzma.compress,
    "zst": lambda data: pa.Codec("zstd").compress(data, asbytes=True),
}


class TestText:
    @pytest.mark.parametrize("text", [TEXT, LONG, "\ufeffone", "a\0b"])
    def test_utf8_comes_as_it_is(self, tmp_path: Path, text: str) -> None:
        assert read(write(tmp_path / "a.txt", text.encode())) == [text]

    @pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be"])
    @pytest.mark.parametrize("text", [TEXT, LONG, "深度学习，机器。\n"])
    def test_other_encodings_have_a_mark(self, tmp_path: Path, encoding: str, text: str) -> None:
        marked = "\ufeff".encode(encoding) + text.encode(encoding)
        assert read(write(tmp_path / "a.txt", marked)) == [text]

    @pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be"])
    @pytest.mark.parametrize(
        "text",
        [
            *(
                "The café is open today.\r\n",
                "深度学习是机器学习的分支 2026\n它使用多层神经网络\n",
            ),
            *("Ещё ты дремлешь, друг прелестный\n", "सभी मनुष्यों को गौरव", "모든 인간은 자유로우며", "Hello 🌍🌍, ok"),
        ],
    )
    def test_utf16_without_a_mark_is_read_or_refused(self, tmp_path: Path, encoding: str, text: str) -> None:
        path = write(tmp_path / "a.txt", text.encode(encoding))
        try:
            assert read(path) == [text]
        except InvalidData:
            assert max(text) > "\u3000", "the detector knows all but the scripts of East Asia"

    @pytest.mark.parametrize(
        "text", ["Мороз\0и солнце; \x01день\x02", "a\0b\0 c\x1b[0m", "\t\n\t\n\t\n\t\n", "深\0度\0学\0习"]
    )
    def test_utf8_with_control_characters_is_not_taken_for_utf16(self, tmp_path: Path, text: str) -> None:
        assert read(write(tmp_path / "a.txt", text.encode())) == [text]

    @pytest.mark.parametrize(
        ("text", "encoding"),
        [
            ("Мороз и солнце; день чудесный!", "cp1251"),
            ("Мороз и солнце; день чудесный!", "koi8-r"),
            ("これは日本語の文章です。機械学習を学びます。", "shift_jis"),
            ("深度学习是机器学习的一个分支", "gbk"),
        ],
    )
    def test_text_in_an_older_encoding_is_the_same_dataset(self, tmp_path: Path, text: str, encoding: str) -> None:
        older, plain = (
            prepare_text(write(tmp_path / "a.txt", text.encode(codec) * 9), tokenizer="bytes")
            for codec in (encoding, "utf-8")
        )
        assert older.id == plain.id
        assert "(guessed" in older.understood["read as"]
        assert "read as" not in plain.understood

    @pytest.mark.parametrize("compression", COMPRESSIONS)
    @pytest.mark.parametrize("text", [TEXT, LONG])
    def test_compressed_files_are_the_same_dataset(self, tmp_path: Path, compression: str, text: str) -> None:
        plain = write(tmp_path / "words.txt", text.encode())
        small = write(tmp_path / f"words.txt.{compression}", COMPRESSIONS[compression](text.encode()))
        assert read(small) == [text]
        assert prepare_text(small, tokenizer="bytes").id == prepare_text(plain, tokenizer="bytes").id

    def test_zst_files_may_have_several_frames_and_frames_to_skip(self, tmp_path: Path) -> None:
        def skipped(content: bytes, number: int = 0) -> bytes:
            return struct.pack("<II", 0x184D2A50 + number, len(content)) + content

        half = len(LONG) // 2
        frames = [COMPRESSIONS["zst"](part.encode()) for part in (LONG[:half], LONG[half:], "")]
        for name, data in {
            "pzstd": b"".join(skipped(struct.pack("<I", len(frame))) + frame for frame in frames),
            "seekable": b"".join(frames) + skipped(bytes(range(200)), 14),
            "notes": skipped(b"") + skipped(bytes(1 << 20), 15) + frames[0] + skipped(b"x" * 99, 3) + frames[1],
        }.items():
            assert read(write(tmp_path / f"{name}.txt.zst", data)) == [LONG], name
        with pytest.raises(InvalidData, match=r"a\.txt\.zst: cannot be read, it may be incomplete"):
            read(write(tmp_path / "a.txt.zst", skipped(bytes(99))[:50]))

    def test_a_zst_file_that_ends_within_any_frame_is_refused(self, tmp_path: Path) -> None:
        first = zstandard.compress(TEXT.encode())
        skippable = struct.pack("<II", 0x184D2A50, 5) + b"notes"
        last = zstandard.ZstdCompressor(write_checksum=True, write_content_size=False).compress(LONG[:2000].encode())
        data = first + skippable + last
        complete = {len(first): TEXT, len(first + skippable): TEXT, len(data): TEXT + LONG[:2000]}
        for size in range(4, len(data) + 1):
            path = write(tmp_path / "a.txt.zst", data[:size])
            if size in complete:
                assert read(path) == [complete[size]]
            else:
                with pytest.raises(InvalidData, match=r"a\.txt\.zst: cannot be read, it may be incomplete: Truncated"):
                    read(path)

    def test_a_damaged_zst_file_is_refused(self, tmp_path: Path) -> None:
        data = zstandard.ZstdCompressor(write_checksum=True).compress(LONG.encode())
        for damaged in (data + b"trailing bytes", data[:-1] + bytes([data[-1] ^ 1]), data[:99] + data[199:]):
            with pytest.raises(InvalidData, match=r"a\.txt\.zst: cannot be read"):
                read(write(tmp_path / "a.txt.zst", damaged))

    def test_the_window_of_a_zst_file_may_have_128_mib(self, tmp_path: Path) -> None:
        def with_window(log: int) -> Path:
            parameters = zstandard.ZstdCompressionParameters(window_log=log)
            stream = zstandard.ZstdCompressor(compression_params=parameters).compressobj()
            data = stream.compress(LONG.encode()) + stream.flush()
            assert zstandard.get_frame_parameters(data).window_size == 1 << log
            return write(tmp_path / "a.txt.zst", data)

        assert read(with_window(27)) == [LONG]
        with pytest.raises(InvalidData, match=r"cannot be read.*too much memory"):
            read(with_window(28))

    @pytest.mark.trial
    def test_the_memory_for_a_zst_file_does_not_depend_on_its_compression_ratio(self, tmp_path: Path) -> None:
        stream = zstandard.ZstdCompressor().compressobj()
        data = b"".join(stream.compress(b"a" * (1 << 20)) for _ in range(128)) + stream.flush()
        corpus = Corpus([write(tmp_path / "a.txt.zst", data)])
        tracemalloc.start()
        try:
            assert sum(len(text) for text, _ in corpus.pieces()) == 128 << 20
            assert tracemalloc.get_traced_memory()[1] < 32 << 20
        finally:
            tracemalloc.stop()

    def test_zst_files_need_no_pyarrow(self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setitem(sys.modules, "pyarrow", None)
        small = write(tmp_path / "a.txt.zst", zstandard.compress(LONG.encode()))
        plain = write(tmp_path / "a.txt", LONG.encode())
        assert prepare_text(small, tokenizer="bytes").id == prepare_text(plain, tokenizer="bytes").id

    @pytest.mark.parametrize("compression", COMPRESSIONS)
    def test_an_incomplete_file_is_named(self, tmp_path: Path, compression: str) -> None:
        data = COMPRESSIONS[compression](LONG.encode())
        path = write(tmp_path / "a.txt", data[: len(data) // 2])
        with pytest.raises(InvalidData, match=r"a\.txt: cannot be read, it may be incomplete"):
            read(path)

    def test_no_advice_leads_to_garbage(self, tmp_path: Path) -> None:
        """Bytes that are no text are not offered to be replaced."""
        archive = io.BytesIO()
        with tarfile.open(fileobj=archive, mode="w:gz") as tar:
            tar.add(write(tmp_path / "inside.txt", TEXT.encode()), "inside.txt")
        for data, said in (
            (archive.getvalue(), "not text but a tar archive: unpack it"),
            (b"PK\x03\x04\x14\0", "not text but a zip archive"),
            (b"%PDF-1.7\n%\xe2\xe3", "not text but a PDF: export its text"),
            (bytes(range(256)) * 99, "this is another kind of file, or damaged"),
        ):
            with pytest.raises(InvalidData, match=said) as caught:
                read(write(tmp_path / "a.txt", data))
            assert "--invalid-utf8" not in str(caught.value)

    def test_the_place_of_an_error_is_counted_from_the_beginning(self, tmp_path: Path) -> None:
        data = LONG.encode()
        path = write(tmp_path / "a.txt", data + b"caf\xe9 " + data + b"\xe9")
        with pytest.raises(
            InvalidData, match=f"not valid UTF-8: 2 invalid sequences, the first at byte {len(data) + 3} "
        ):
            read(path)
        corpus = Corpus([path], invalid_utf8="replace")
        assert documents(corpus) == [LONG + "caf\ufffd " + LONG + "\ufffd"]
        assert corpus.replaced == 2


class TestRecords:
    RECORDS = ({"id": 1, "text": TEXT}, {"text": "zwei\u2028drei\x85", "id": 2}, {"text": LONG})

    def lines(self, end: str = "\n") -> str:
        return end.join(json.dumps(record) for record in self.RECORDS) + end + end

    @pytest.mark.parametrize("name", ["a.jsonl", "a.ndjson", "A.JSONL"])
    @pytest.mark.parametrize("end", ["\n", "\r\n"])
    def test_json_lines_have_a_document_each(self, tmp_path: Path, name: str, end: str) -> None:
        wanted = [record["text"] for record in self.RECORDS]
        assert read(write(tmp_path / name, self.lines(end).encode())) == wanted
        assert read(write(tmp_path / name, codecs.BOM_UTF8 + self.lines(end).encode())) == wanted
        assert read(write(tmp_path / name, self.lines(end).encode("utf-16"))) == wanted
        assert read(write(tmp_path / (name + ".gz"), gzip.compress(self.lines(end).encode()))) == wanted

    def test_parquet_with_text_is_text(self, tmp_path: Path) -> None:
        path = tmp_path / "a.parquet"
        parquet.write_table(pa.table({"label": [0, 1], "text": [TEXT, LONG], "body": ["eins", "zwei"]}), path)
        assert has_text(path)
        assert read(path) == [TEXT, LONG]
        assert read(path, text_field="body") == ["eins", "zwei"]
        parquet.write_table(pa.table({"label": [0, 1], "text": [1.0, 2.0]}), path)
        assert not has_text(path)

    def test_parquet_has_no_text_without_pyarrow(self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        parquet.write_table(pa.table({"text": [TEXT]}), path := tmp_path / "a.parquet")
        monkeypatch.setitem(sys.modules, "pyarrow", None)
        assert not has_text(path)

    def test_the_field_can_be_named(self, tmp_path: Path) -> None:
        path = write(tmp_path / "a.jsonl", b'{"body": "eins", "n": 1}\n{"body": "", "n": 2}\n{"body": "drei"}')
        assert read(path, text_field="body") == ["eins", "drei"]
        with pytest.raises(
            InvalidData,
            match=r"a\.jsonl: line 1: no field 'text', found body, n: name .* --text-field; tables are read from csv",
        ):
            read(path)
        with pytest.raises(UsageError, match=r"a\.txt: a text file has no fields, found text field 'body'"):
            Corpus([tmp_path / "a.txt"], text_field="body")

    @pytest.mark.parametrize(
        ("line", "said"),
        [
            ('{"text": 5}', "found 5 in field 'text', expected text"),
            ('{"text": null}', "field 'text' is null, expected text: remove such records"),
            ('["text"]', "expected a JSON object with a field 'text'"),
            ('{"text": "x"', "expected one JSON object a line"),
            ('{"text": "a\\ud800"}', "half of a pair of surrogates"),
            ('{"text":\u00a0"a"}', r"\xa0"),
            ("{", "`jq -c . FILE` writes each record on one line"),
        ],
    )
    def test_a_wrong_line_is_named(self, tmp_path: Path, line: str, said: str) -> None:
        path = write(tmp_path / "a.jsonl", b'{"text": "one"}\n\n' + line.encode() + b"\n")
        with pytest.raises(InvalidData, match=r"a\.jsonl: line 3: ") as caught:
            read(path)
        assert said in str(caught.value)

    @pytest.mark.parametrize(
        "record",
        [
            {"id": 7, "messages": [{"role": "user", "content": "Hello"}]},
            {"turns": [{"from": "human", "value": "Hello"}]},
            {"Question": "Who?", "Answer": "We."},
        ],
    )
    @pytest.mark.parametrize("name", ["chats.jsonl", "chats.json"])
    def test_examples_for_a_chat_model_are_not_text(self, tmp_path: Path, record: dict[str, object], name: str) -> None:
        path = write(tmp_path / name, json.dumps([record]).encode())
        with pytest.raises(
            InvalidData, match=r"`dcnr train RELEASE --data FILE`, or `dcnr data add FILE --like RELEASE`"
        ):
            read(path)

    @pytest.mark.parametrize("read_bytes", [7, 11, 1 << 18])
    @pytest.mark.parametrize("indent", [None, 2])
    def test_a_json_array_is_read_like_lines(
        self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, indent: int | None, read_bytes: int
    ) -> None:
        monkeypatch.setattr("dcnr.compute.datasets.text.documents.READ_BYTES", read_bytes)
        texts = [TEXT, "],{" * 30, *(f"🌕 {'x' * n}" for n in range(30))]
        array = json.dumps([{"n": -1.5e10, "ok": [True, None], "text": text} for text in texts], indent=indent)
        assert read(write(tmp_path / "a.jsonl", array.encode())) == texts
        assert read(write(tmp_path / "a.jsonl", f"{array}\n{array}\n".encode())) == texts * 2

    @pytest.mark.parametrize(
        ("rest", "said"),
        [
            ('{"text": "b"} {"text": "c"}]', "found '{', expected ',' or ']'"),
            ('{"text": "b"}', "found the end of the file, expected ',' or ']'"),
            ('{"text": "b', "found invalid JSON (Unterminated string"),
            ("{'text': 1}" + " " * 99 + "]", "found invalid JSON (Expecting property name"),
            ('{"body": "b"}]', "no field 'text', found body"),
            ("5]", "expected a JSON object"),
        ],
    )
    def test_a_fault_in_a_json_array_is_named_with_its_line(self, tmp_path: Path, rest: str, said: str) -> None:
        with pytest.raises(InvalidData, match=r"a\.jsonl: line 4: ") as caught:
            read(write(tmp_path / "a.jsonl", f'[{{\n"text": "a"\n}},\n{rest}'.encode()))
        assert said in str(caught.value)

    def test_the_memory_for_a_json_array_is_that_of_a_record(
        self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr("dcnr.compute.datasets.text.documents.RECORD_BYTES_MOST", 1000)
        monkeypatch.setattr("dcnr.compute.datasets.text.documents.READ_BYTES", 100)
        assert len(read(write(tmp_path / "a.jsonl", json.dumps([{"text": "one"}] * 1000).encode()))) == 1000
        with pytest.raises(InvalidData, match=r"line 1: found a record of [\d,]+ characters or more"):
            read(write(tmp_path / "a.jsonl", json.dumps([{"text": "x" * 5000}]).encode()))

    def test_the_letter_case_of_the_field_may_differ(self, tmp_path: Path) -> None:
        assert read(write(tmp_path / "a.jsonl", b'{"Text": "one"}\n{"TEXT": "no", "text": "two"}')) == ["one", "two"]
        parquet.write_table(pa.table({"BODY": ["one"]}), tmp_path / "a.parquet")
        assert read(tmp_path / "a.parquet", text_field="body") == ["one"]

    def test_half_a_pair_of_surrogates_can_be_replaced(self, tmp_path: Path) -> None:
        corpus = Corpus([write(tmp_path / "a.jsonl", b'{"text": "a\\ud800b"}')], invalid_utf8="replace")
        assert documents(corpus) == ["a\ufffdb"]
        assert corpus.replaced == 1

    def test_a_line_beyond_the_limit_is_refused(self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr("dcnr.compute.datasets.text.documents.RECORD_BYTES_MOST", 100_000)
        path = write(tmp_path / "a.jsonl", json.dumps({"text": LONG}).encode())
        with pytest.raises(InvalidData, match=r"found a line of \d+,\d+ characters or more: divide it"):
            read(path)


@pytest.mark.parametrize(
    ("content", "said"),
    [
        ('[\n  {"text": "one"}\n]', "an array of records: give the file the extension .jsonl"),
        ('{"text": "one"}\n{"text": "two"}\n', "one record on each line: give the file the extension .jsonl"),
    ],
)
def test_records_in_json_are_not_text(tmp_path: Path, content: str, said: str) -> None:
    path = write(tmp_path / "a.json", content.encode())
    with pytest.raises(InvalidData, match=said):
        read(path)
    # Among other files, and if it has no records, it is text.
    other = write(tmp_path / "b.py", b"x = 1\n")
    assert documents(Corpus([path, other])) == [content, "x = 1\n"]
    assert read(write(path, b'{"name": "dcnr"}\n')) == ['{"name": "dcnr"}\n']


TABLE = "x{0}y{0}name\n" + "".join(f"{n}{{0}}{n / 8}{{0}}no {n}\n" for n in range(9))


@pytest.mark.parametrize(
    ("content", "said"),
    [
        (TABLE.format("\t"), "a table separated by tabs"),
        (TABLE.format(";").replace(".", ","), "a table separated by semicolons"),
        (TABLE.format(","), "a table separated by commas"),
        ("x y\n" + "1.5 2\n" * 9, "a table separated by spaces"),
        ('[{"text": "one"}]', "an array of records"),
        ('{"text": "one"}\n{"text": "two"}\n', "one record on each line"),
        ('{"data": [{"text": "one"}]}', "records in JSON"),
        ('{"x": {"0": 0.5, "1": 1.5}, "y": {"0": 3, "1": 4}}', "a table in JSON"),
    ],
)
@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
def test_text_that_looks_like_data_is_reported_or_refused(
    tmp_path: Path, content: str, said: str, encoding: str
) -> None:
    for name in ("a.txt", "download"):
        prepared = prepare_text(write(tmp_path / name, content.encode(encoding)), tokenizer="bytes")
        assert prepared.understood["looks like"].startswith(f"{said}, but is read as text")
    for name in ("a.dat", "a.json"):
        with pytest.raises(InvalidData, match=rf"{name}: {said}: .*the extension \.(csv|jsonl)"):
            prepare_text(write(tmp_path / name, content.encode(encoding)), tokenizer="bytes")


@pytest.mark.parametrize(
    "content",
    [
        "Dear Ann,\nthank you, and see you,\nsoon, I hope,\nyours, Bob\n",
        "1 + 2 = 3\n4 + 5 = 9\n2 + 2 = 4\n3 + 3 = 6\n",
        "hello\tbonjour\nyes\toui\nno\tnon\nbread\tpain\n",
        "def f(a, b):\n    return {a: b}\n",
        "{ braces } in text\n",
        # These beginnings must not take time that grows with the square of their length, or faster.
        "<!-- a comment -->\n" * 60 + "text\n",
        "{}" + "\n" * 200_000 + "text\n",
    ],
)
def test_text_does_not_look_like_data(tmp_path: Path, content: str) -> None:
    assert "looks like" not in prepare_text(write(tmp_path / "a.txt", content.encode()), tokenizer="bytes").understood


def test_a_folder_of_several_kinds_needs_a_choice(tmp_path: Path) -> None:
    write(tmp_path / "a.jsonl", b'{"text": "one"}')
    write(tmp_path / "readme.txt", b"two")
    with pytest.raises(
        UsageError, match=r"JSON Lines \(.*a\.jsonl\), text \(.*readme\.txt\): add one kind .* '.*\*\.jsonl'"
    ):
        prepare_text(tmp_path)
    assert Manifest.from_bytes(prepare_text(f"{tmp_path}/*.jsonl", tokenizer="bytes").manifest).source_bytes == 3


def test_empty_documents_alone_are_no_text(tmp_path: Path) -> None:
    with pytest.raises(InvalidData, match=r"a\.jsonl: found no text: every document is empty"):
        prepare_text(write(tmp_path / "a.jsonl", b'{"text": ""}\n'))
