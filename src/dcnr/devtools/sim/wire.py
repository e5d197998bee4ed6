"""Wire sizes of messages, computed without protobuf, which would take most of the time of a simulation."""

from __future__ import annotations

from dataclasses import fields
from functools import cache, lru_cache
from typing import Any

from dcnr.protocol.messages.base import Signed

FRAMING_BYTES = 88
"""Framing overhead of every message: gRPC 5, HTTP/2 9, TLS 22, TCP and IPv4 52."""


def wire_bytes(message: Any) -> int:
    """Return the wire size of a message that is sent as a frame of a link, whose field number is above 15."""
    return 1 + _delimited(encoded_bytes(message)) + FRAMING_BYTES


def encoded_bytes(message: Any) -> int:
    """The size of a message in protobuf. Its fields have numbers up to 15, and no floats."""
    size = 0
    for name in _names(message.__class__):
        value = getattr(message, name)
        kind = type(value)
        if kind is tuple:
            size += sum([_delimited(_length(item)) for item in value])
        elif kind is int or kind is bool:
            size += 1 + _varint(value) if value else 0
        elif value or not isinstance(value, str | bytes):
            size += _delimited(_length(value))
    return size


@cache
def _names(kind: type[Any]) -> tuple[str, ...]:
    return tuple(field.name for field in fields(kind))


def _length(value: Any) -> int:
    """The size of a text, of bytes, or of a message."""
    if isinstance(value, str):
        return len(value) if value.isascii() else len(value.encode())
    if isinstance(value, bytes):
        return len(value)
    return _signed_bytes(value) if isinstance(value, Signed) else encoded_bytes(value)


@lru_cache(1 << 16)
def _signed_bytes(signed: Signed) -> int:
    """Return the encoded size of a signed record. It is cached, because records are sent repeatedly."""
    return encoded_bytes(signed)


def _delimited(size: int) -> int:
    return 2 + size if size < 128 else 1 + _varint(size) + size


def _varint(value: int) -> int:
    return (value.bit_length() + 6) // 7 or 1
