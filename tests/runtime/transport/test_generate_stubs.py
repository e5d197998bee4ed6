"""``messages.proto`` follows from the dataclasses, and no field's number changes or is used again."""

from dataclasses import make_dataclass
from typing import Any

import pytest
from google.protobuf.descriptor_pb2 import FieldDescriptorProto, FileDescriptorProto

from tools.generate_stubs import MESSAGES, Schema, SchemaError, known_files, message_classes, proto_text


def known(*, reserved: int = 0, **numbers: int) -> FileDescriptorProto:
    """A file with the message ``Ping``, whose fields are integers."""
    file = FileDescriptorProto()
    message = file.message_type.add(name="Ping")
    for name, number in numbers.items():
        message.field.add(name=name, number=number, type=FieldDescriptorProto.TYPE_INT64)
    if reserved:
        message.reserved_range.add(start=reserved, end=reserved + 1)
    return file


def statements(fields: dict[str, Any], *files: FileDescriptorProto, removed: tuple[str, ...] = ()) -> list[str]:
    text = proto_text(Schema([make_dataclass("Ping", fields.items())]), files, removed)
    return [line.strip() for line in text.splitlines() if line.startswith(" ")]


def test_the_committed_file_is_current() -> None:
    text = proto_text(Schema(message_classes()), known_files())
    is_current = MESSAGES.read_text(encoding="utf-8") == text  # The difference of so many lines takes long to show.
    assert is_current, "run `uv run tools/generate_stubs.py`"


def test_fields_keep_their_numbers_wherever_a_new_one_is_inserted() -> None:
    fields = {"new": tuple[float, ...], "unreleased": int, "released": int}
    assert statements(fields, known(released=3, unreleased=4), known(released=3)) == [
        "int64 released = 3;",
        "int64 unreleased = 4;",
        "repeated double new = 5;",
    ]


def test_a_removed_number_is_never_used_again() -> None:
    baseline = known(kept=1, old=2)
    expected = ["int64 kept = 1;", "string new = 3;", "reserved 2;"]
    assert statements({"kept": int, "new": str}, baseline, removed=("Ping.old",)) == expected
    assert statements({"kept": int, "new": str}, known(kept=1, reserved=2), baseline) == expected
    assert "int64 old = 3;" in statements({"kept": int, "old": int}, known(kept=1, reserved=2), baseline)


@pytest.mark.parametrize(
    ("fields", "problem"),
    [
        ({"renamed": int}, "pass --remove Ping.count"),
        ({"count": float}, "found double, expected int64"),
        ({"count": tuple[int, ...]}, "found repeated int64, expected int64"),
        ({"count": int, "new": int | None}, "Ping.new: found int . None"),
        ({"count": int, "new": dict[str, int]}, "Ping.new: found dict"),
        ({"count": int, "new": tuple[tuple[int, int], ...]}, "a row in PAIRS"),
    ],
)
def test_what_a_peer_would_misunderstand_is_refused(fields: dict[str, Any], problem: str) -> None:
    with pytest.raises(SchemaError, match=problem):
        statements(fields, known(count=1))


def test_generated_code_that_contradicts_the_baseline_is_refused() -> None:
    with pytest.raises(SchemaError, match="found the number 2, expected 1"):
        statements({"count": int}, known(count=2), known(count=1))
