"""Helpers for the JSON documents that are stored or signed. Each document defines its own format."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import contextmanager
from dataclasses import fields
from typing import Any

from dcnr.errors import ProtocolError


@contextmanager
def parsing(what: str) -> Iterator[None]:
    """Turns the errors that JSON of an unexpected structure causes into a :class:`ProtocolError` that names the document."""
    try:
        yield
    except (ValueError, TypeError, LookupError, AttributeError, OverflowError, RecursionError) as error:
        raise ProtocolError(f"malformed {what}: {error}") from error


def field_values(document: Any, *, optional: Collection[str] = ()) -> dict[str, Any]:
    """Returns the fields of a dataclass by name, without the ``optional`` ones that have their default; all empty values count as equal.

    A field that is added to a released document must be optional, or the bytes and ids of the existing documents would change.
    """
    values = ((field, getattr(document, field.name)) for field in fields(document))
    return {f.name: value for f, value in values if f.name not in optional or (value or None) != (f.default or None)}
