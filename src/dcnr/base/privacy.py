"""The terms in which :mod:`dcnr.community.trust.readers` decides who may read what. Requests and messages carry them."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

from dcnr.base.message import Message
from dcnr.errors import UsageError


class Audience(StrEnum):
    """The machines that may read some data. Each audience includes those before it."""

    TRUSTED = "trusted"
    MEMBERS = "members"
    PUBLIC = "public"
    """Every admitted machine, also those of guests."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Reader(Message):
    """The standing of an admitted machine. One that is neither trusted nor a person's is a guest's."""

    trusted: bool = False
    person: str = ""
    """Id of the confirmed person who owns the machine; '' = nobody does."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Privacy(Message):
    """How private some data is."""

    audience: Audience
    person: str = ""
    """Id of the person whose own machines may read the data too; '' = there is none."""


def audience_named(name: object) -> Audience:
    """Returns the audience that a user has named. Raises :class:`UsageError`."""
    if not isinstance(name, str) or name not in Audience:
        raise UsageError(f"audience: expected one of {', '.join(Audience)}, found {name!r:.40}", argument="audience")
    return Audience(name)
