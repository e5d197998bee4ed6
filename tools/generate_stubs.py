# /// script
# requires-python = ">=3.15"
# dependencies = ["grpcio-tools==1.86.1"]
# ///
"""Write ``proto/dcnr/v1/messages.proto`` from the dataclasses of ``dcnr.protocol.messages``, and compile ``proto/``.

Usage: ``uv run tools/generate_stubs.py``. The code of the pinned ``grpcio-tools`` needs protobuf 7.35.1; a newer
generator could raise the lower bound in ``pyproject.toml``.

Fields keep the numbers and types that they have in ``proto/baseline.binpb`` and in the generated descriptor.
Only messages and descriptors are generated: ``dcnr.runtime.transport.grpc.server`` binds the services from the latter.
"""

from __future__ import annotations

import argparse
import dataclasses
import sys
import tempfile
import typing
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from enum import IntEnum
from importlib import import_module
from pathlib import Path
from typing import Any

from google.protobuf.descriptor_pb2 import DescriptorProto, FieldDescriptorProto, FileDescriptorProto, FileDescriptorSet

ROOT = Path(__file__).resolve().parent.parent
PROTO = ROOT / "proto"
BASELINE = PROTO / "baseline.binpb"
MESSAGES = PROTO / "dcnr/v1/messages.proto"
PACKAGE = "dcnr.runtime.transport.grpc.generated"

HEADER = """\
// Written by tools/generate_stubs.py. Do not edit: change the dataclass of the same name in dcnr.protocol.messages,
// which also says what each field means.
syntax = "proto3";

package dcnr.v1;
"""
SCALARS = {bool: "bool", int: "int64", float: "double", str: "string", bytes: "bytes"}

Fields = dict[str, str]
"""The protobuf type of each field of a message, with ``repeated`` or ``optional``, by the field's name."""

TENSOR: Fields = {"shape": "repeated int64", "dtype": "string", "digest": "optional string"}
"""A ``TensorRef`` without its handle."""
PAIRS = {
    "Adopted.versions": ("VNodeVersion", "vnode", "version"),
    "Adopted.open_microbatches": ("StepMicrobatch", "step", "microbatch"),
    "Adopted.scales": ("StepScale", "step", "scale"),
    "Constraint.logit_bias": ("TokenBias", "token", "bias"),
    "Work.compute": ("MicrobatchRange", "first", "last"),
    "Work.repeat": ("MicrobatchRange", "first", "last"),
    "Sum.microbatches": ("MicrobatchRange", "first", "last"),
    "Summand.microbatches": ("MicrobatchRange", "first", "last"),
}
"""The fields that are tuples of pairs, each with the names of the pair's message and of its two fields."""


class SchemaError(Exception):
    """The dataclasses cannot be sent, or peers of other versions would misunderstand them."""


class Schema:
    """The protobuf messages and enums of some dataclasses, and of all that their fields contain. It has no numbers."""

    def __init__(self, classes: Iterable[type]) -> None:
        self.messages: dict[str, Fields] = {}
        self.enums: dict[str, type[IntEnum]] = {}
        for message_class in classes:
            self._add(message_class)

    def _add(self, message_class: type) -> None:
        name = message_class.__name__
        if name not in self.messages:
            fields = self.messages[name] = {}
            hints = typing.get_type_hints(message_class)
            for field in dataclasses.fields(message_class):
                fields[field.name] = self._field_type(f"{name}.{field.name}", hints[field.name])

    def _field_type(self, path: str, hint: Any) -> str:
        match typing.get_args(hint):
            case (item, last) if last is ...:
                return f"repeated {self._item_type(path, item)}"
            case (message, last) if last is type(None) and dataclasses.is_dataclass(message):
                return self._item_type(path, message)
            case ():
                return self._item_type(path, hint)
        raise SchemaError(f"{path}: found {hint}, expected a scalar, a message, a message or None, or tuple[X, ...]")

    def _item_type(self, path: str, hint: Any) -> str:
        while isinstance(hint, typing.NewType):
            hint = hint.__supertype__
        if typing.get_origin(hint) is tuple and path in PAIRS:
            pair, *names = PAIRS[path]
            types = (self._item_type(path, part) for part in typing.get_args(hint))
            self.messages[pair] = dict(zip(names, types, strict=True))
            return pair
        if isinstance(hint, type):
            if hint.__name__ == "TensorRef":
                self.messages["Tensor"] = TENSOR
                return "Tensor"
            if dataclasses.is_dataclass(hint):
                self._add(hint)
                return hint.__name__
            if issubclass(hint, IntEnum):
                self.enums[hint.__name__] = hint
                return hint.__name__
            for python, scalar in SCALARS.items():
                if issubclass(hint, python):
                    return scalar
        raise SchemaError(f"{path}: found {hint}, expected a scalar, an enum, a message, or a pair with a row in PAIRS")


def message_classes() -> list[type]:
    """The dataclasses of the protocol. The codec's list is of no use here: it needs the generated code to be current."""
    messages = import_module("dcnr.protocol.messages")
    classes = (value for value in vars(messages).values() if isinstance(value, type))
    return [found for found in classes if issubclass(found, messages.Message) and found is not messages.Message]


def known_files() -> list[FileDescriptorProto]:
    """The descriptors of ``messages.proto``: the generated one, and that of the baseline."""
    generated = FileDescriptorProto.FromString(import_module(f"{PACKAGE}.messages_pb2").DESCRIPTOR.serialized_pb)
    baseline = FileDescriptorSet.FromString(BASELINE.read_bytes())
    return [generated, *(file for file in baseline.file if file.name == generated.name)]


def proto_text(schema: Schema, known: Sequence[FileDescriptorProto], removed: Collection[str] = ()) -> str:
    """The text of ``messages.proto``. Messages and fields keep the order that they have in ``known``; new ones follow.

    ``removed`` names the fields that may be gone, as ``MESSAGE.FIELD``. Raises :class:`SchemaError`.
    """
    versions: dict[str, list[DescriptorProto]] = {}
    for file in known:
        for message in file.message_type:
            versions.setdefault(message.name, []).append(message)
    lines = [HEADER]
    for name, enum in sorted(schema.enums.items()):
        prefix = "".join(f"_{letter}" if letter.isupper() else letter for letter in name).lstrip("_").upper()
        lines += _block(f"enum {name}", [f"{prefix}_{member.name} = {member.value};" for member in enum])
    for name in dict.fromkeys([*versions, *schema.messages]):
        if name in schema.messages:
            statements = _statements(name, schema.messages[name], versions.get(name, ()), removed)
            lines += _block(f"message {name}", list(statements))
    return "\n".join(lines)


def _block(head: str, statements: Sequence[str]) -> list[str]:
    return [f"{head} {{", *(f"  {statement}" for statement in statements), "}\n"] if statements else [f"{head} {{}}\n"]


def _statements(
    message: str, fields: Mapping[str, str], versions: Sequence[DescriptorProto], removed: Collection[str]
) -> Iterator[str]:
    """Yields the numbered fields of a message, and its reserved numbers. ``versions`` are its known descriptors."""
    spans = (span for version in versions for span in version.reserved_range)
    reserved = {number for span in spans for number in range(span.start, span.end)}
    numbers: dict[str, int] = {}
    for field in (field for version in versions for field in version.field if field.number not in reserved):
        path = f"{message}.{field.name}"
        if field.name not in fields:
            if path not in removed:
                raise SchemaError(f"{path} is gone or renamed. If no supported peer uses it, pass --remove {path}")
            reserved.add(field.number)
        elif fields[field.name] != (known_type := _type_of(field)):
            raise SchemaError(f"{path}: found {fields[field.name]}, expected {known_type}. Add a new field instead")
        elif numbers.setdefault(field.name, field.number) != field.number:
            raise SchemaError(f"{path}: found the number {numbers[field.name]}, expected {field.number}")
    for name in fields:
        numbers.setdefault(name, max([0, *numbers.values(), *reserved]) + 1)
    for name, number in numbers.items():
        yield f"{fields[name]} {name} = {number};"
    if reserved:
        yield f"reserved {', '.join(map(str, sorted(reserved)))};"


def _type_of(field: FieldDescriptorProto) -> str:
    name = field.type_name.rpartition(".")[2] or field.Type.Name(field.type).removeprefix("TYPE_").lower()
    if field.label == field.LABEL_REPEATED:
        return f"repeated {name}"
    return f"optional {name}" if field.proto3_optional else name


def compile_stubs(*, baseline: bool) -> int:
    """Write ``generated/*_pb2.py`` and ``*_pb2.pyi``, and with ``baseline`` that too. Returns protoc's exit code."""
    from grpc_tools import protoc  # The tests import this file without it.

    sources = sorted(str(path.relative_to(PROTO)) for path in PROTO.rglob("*.proto"))
    target = ROOT / "src" / PACKAGE.replace(".", "/")
    with tempfile.TemporaryDirectory() as folder:
        outputs = [f"--python_out={folder}", f"--pyi_out={folder}"]
        if baseline:
            outputs.append(f"--descriptor_set_out={BASELINE}")
        if code := protoc.main(["protoc", f"-I{PROTO}", *outputs, *sources]):
            return int(code)
        for path in sorted((Path(folder) / "dcnr/v1").iterdir()):
            text = path.read_text(encoding="utf-8").replace("from dcnr.v1 import", f"from {PACKAGE} import")
            (target / path.name).write_text(text, encoding="utf-8")
    return 0


def main() -> int | str:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--remove", nargs="+", default=(), metavar="MESSAGE.FIELD", help="reserve these fields' numbers"
    )
    parser.add_argument("--baseline", action="store_true", help="after a release: freeze the present protocol")
    options = parser.parse_args()
    sys.path.insert(0, str(ROOT / "src"))
    try:
        text = proto_text(Schema(message_classes()), known_files(), options.remove)
    except SchemaError as error:
        return str(error)
    MESSAGES.write_text(text, encoding="utf-8")
    return compile_stubs(baseline=options.baseline)


if __name__ == "__main__":
    sys.exit(main())
