"""Converts messages to protobuf and back, by reflection over the dataclasses.

``tools/generate_stubs.py`` gives each class a proto message with the same name and fields. NewTypes are sent as their
base type, ``int`` as int64, ``float`` as double (which preserves all bits), tuples as repeated fields, and pairs as
messages with two fields. A :class:`~dcnr.protocol.machine.TensorRef` is sent as ``Tensor``, without its handle, which
is only valid in one process.
"""

from __future__ import annotations

import dataclasses
import math
import typing
from collections.abc import Callable
from enum import IntEnum, StrEnum
from functools import lru_cache, partial
from operator import attrgetter
from typing import Any

from google.protobuf.message import DecodeError
from google.protobuf.message import Message as Proto

from dcnr.errors import WireError
from dcnr.ids import Incarnation
from dcnr.protocol import messages
from dcnr.protocol.machine import Handle, TensorRef
from dcnr.protocol.messages import Message
from dcnr.runtime.transport.grpc.generated import messages_pb2
from dcnr.runtime.transport.grpc.uncoded import BEGINNINGS, received_code

_ITEM_BYTES = {"float64": 8, "float32": 4, "bfloat16": 2, "float16": 2, "int64": 8, "int32": 4, "uint8": 1, "bool": 1}
"""Bytes of one element of every dtype that may cross a link."""

MESSAGE_CLASSES: tuple[type[Message], ...] = tuple(
    value
    for value in vars(messages).values()
    if isinstance(value, type) and issubclass(value, Message) and value is not Message
)
_Convert = Callable[[Any], Any]


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class _Conversion:
    """Converter between a message dataclass and its protobuf class: each field's name, with its encode and decode function."""

    python: type[Any]
    proto: type[Proto]
    fields: tuple[tuple[str, _Convert, _Convert], ...]


def to_proto(message: Message) -> Any:
    """Convert a message dataclass to protobuf. Raises :class:`WireError` if a value does not fit its field."""
    return _encode(_CONVERSIONS[type(message)], message)


def from_proto(proto: Proto) -> Any:
    """Convert from protobuf. Raises :class:`WireError` for a missing part, an unknown enum value or a negative shape."""
    conversion = _BY_PROTO.get(proto.DESCRIPTOR.full_name)
    if conversion is None:
        raise WireError(f"{proto.DESCRIPTOR.full_name} has no message class")
    return _decode(conversion, proto)


def proto_class(message_class: type[Message]) -> type[Proto]:
    """The protobuf class of a message class."""
    return _CONVERSIONS[message_class].proto


def parse[ProtoT: Proto](proto: type[ProtoT], data: bytes) -> ProtoT:
    """Parse a protobuf message. Raises :class:`WireError` if it is malformed."""
    try:
        return proto.FromString(data)
    except DecodeError as error:
        raise WireError(f"malformed {proto.DESCRIPTOR.name}: {error}") from error


def tensor_bytes(ref: TensorRef) -> int:
    """Size of the tensor in bytes. Raises :class:`WireError` for a dtype that cannot be sent."""
    if ref.dtype not in _ITEM_BYTES:
        raise WireError(f"found dtype {ref.dtype!r}, expected one of {', '.join(_ITEM_BYTES)}")
    return math.prod(ref.shape) * _ITEM_BYTES[ref.dtype]


def _encode(conversion: _Conversion, value: Any) -> Proto:
    if type(value) is not conversion.python:
        raise WireError(f"expected {conversion.python.__name__}, found {type(value).__name__}")
    try:
        return conversion.proto(**{name: encode(getattr(value, name)) for name, encode, _ in conversion.fields})
    except (TypeError, ValueError) as error:
        raise WireError(f"{conversion.python.__name__} cannot be sent: {error}") from error


def _decode(conversion: _Conversion, proto: Proto) -> Any:
    values = {}
    for name, _, decode in conversion.fields:
        try:
            values[name] = decode(proto)
        except ValueError as error:
            raise WireError(f"{conversion.python.__name__}.{name}: {error}") from error
    return conversion.python(**values)


def _encode_tensor(ref: TensorRef) -> Proto:
    return messages_pb2.Tensor(shape=ref.shape, dtype=ref.dtype, digest=ref.digest)


def decode_tensor(proto: Any) -> TensorRef:
    """Convert a ``Tensor`` to a reference with handle 0. Raises :class:`WireError` for a negative shape."""
    shape = tuple(proto.shape)
    if any(size < 0 for size in shape):
        raise WireError(f"invalid shape {shape} of a tensor")
    return TensorRef(
        handle=Handle(0),
        shape=shape,
        dtype=proto.dtype,
        digest=proto.digest if proto.HasField("digest") else None,
    )


def _identity(value: Any) -> Any:
    return value


def _underlying(hint: Any) -> Any:
    """The base type of a NewType."""
    while hasattr(hint, "__supertype__"):
        hint = hint.__supertype__
    return hint


def _is_scalar(hint: Any) -> bool:
    return hint in (str, int, bool, float, bytes)


def _is_enum(hint: Any) -> bool:
    return isinstance(hint, type) and issubclass(hint, IntEnum | StrEnum)


def _item(owner: type[Any], name: str, hint: Any) -> tuple[_Convert, _Convert]:
    """Functions that convert a value of type ``hint`` to and from protobuf."""
    hint = _underlying(hint)
    if _is_scalar(hint):
        return _identity, _identity
    if typing.get_origin(hint) is tuple:
        field = getattr(messages_pb2, owner.__name__).DESCRIPTOR.fields_by_name[name]
        return _pair(getattr(messages_pb2, field.message_type.name))
    if hint is TensorRef:
        return _encode_tensor, decode_tensor
    if _is_enum(hint):
        return attrgetter("value"), hint
    conversion = _conversion(hint)
    encode: _Convert = partial(_encode, conversion)
    if hint is messages.ReadRights:  # All PNodes get the same list, which may name all of them.
        encode = lru_cache(maxsize=1)(encode)
    return encode, partial(_decode, conversion)


def _pair(proto: Any) -> tuple[_Convert, _Convert]:
    first, second = (field.name for field in proto.DESCRIPTOR.fields)
    return (
        lambda value: proto(**{first: value[0], second: value[1]}),
        lambda pair: (getattr(pair, first), getattr(pair, second)),
    )


def _field(owner: type[Any], name: str, hint: Any) -> tuple[str, _Convert, _Convert]:
    value_of = attrgetter(name)
    if name == "reason_code" and owner.__name__ in BEGINNINGS:
        return name, _identity, lambda proto: received_code(proto, proto.reason)
    if typing.get_origin(hint) is tuple:
        of = typing.get_args(hint)[0]
        if _is_scalar(_underlying(of)):
            return name, _identity, lambda proto: tuple(value_of(proto))
        encode, decode = _item(owner, name, of)
        return (
            name,
            lambda values: [encode(value) for value in values],
            lambda proto: tuple([decode(value) for value in value_of(proto)]),
        )
    if type(None) in typing.get_args(hint):  # A message that may be missing.
        encode, decode = _item(owner, name, typing.get_args(hint)[0])
        return (
            name,
            lambda value: None if value is None else encode(value),
            lambda proto: decode(value_of(proto)) if proto.HasField(name) else None,
        )
    encode, decode = _item(owner, name, hint)
    if _is_scalar(_underlying(hint)):
        return name, encode, value_of
    if _is_enum(hint):
        return name, encode, lambda proto: decode(value_of(proto))

    def nested(proto: Proto) -> Any:
        if not proto.HasField(name):
            raise WireError(f"{owner.__name__} without {name}")
        return decode(value_of(proto))

    return name, encode, nested


def _conversion(python: type[Any]) -> _Conversion:
    known = _CONVERSIONS.get(python)
    if known is None:
        hints = typing.get_type_hints(python)
        known = _CONVERSIONS[python] = _Conversion(
            python=python,
            proto=getattr(messages_pb2, python.__name__),
            fields=tuple(_field(python, field.name, hints[field.name]) for field in dataclasses.fields(python)),
        )
    return known


_CONVERSIONS: dict[type[Any], _Conversion] = {}
_conversion(Incarnation)
for _class in MESSAGE_CLASSES:
    _conversion(_class)
_BY_PROTO: dict[str, _Conversion] = {
    conversion.proto.DESCRIPTOR.full_name: conversion for conversion in _CONVERSIONS.values()
}
