"""The bounds of single values of a recipe. A dataclass field declares its own, and :func:`check_fields` applies them."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection
from dataclasses import fields
from typing import Any, TypeGuard

from dcnr.errors import UsageError

COUNT_MAX = 2**53
"""Largest count, such as a step or a batch size. A float represents all counts up to it exactly."""
SEED_MAX = 2**63 - 1
"""Largest seed, of either sign, that random generators accept."""

type Bound = Callable[[Any], str]
"""Returns what is wrong with a value, as the words after its name; '' = nothing."""


def check(name: str, value: object, bound: Bound) -> None:
    """Raises :class:`UsageError` if the value of the argument ``name`` is out of its bound."""
    if problem := bound(value):
        raise wrong(name, problem)


def check_fields(choices: Any) -> None:
    """Raises :class:`UsageError` for the first field of a dataclass that is out of the bound that it declares."""
    for declared in fields(choices):
        if bound := declared.metadata.get("bound"):
            check(declared.name, getattr(choices, declared.name), bound)


def wrong(argument: str, problem: str) -> UsageError:
    return UsageError(f"{argument} {problem}", argument=argument)


def must_be(expected: str, found: object) -> str:
    return f"must be {expected}, found {shown(found)}"


def shown(value: object) -> str:
    """Formats a value for a message. Long ones are shortened."""
    if type(value) is int and abs(value) > 10**40:
        return "a number of more than 40 digits"
    text = repr(value)
    return text if len(text) <= 60 else f"{text[:60]}.."


def is_finite(value: object) -> bool:
    """Whether the value is an integer or a float (no bool) that is finite as a float."""
    try:
        return isinstance(value, int | float) and not isinstance(value, bool) and math.isfinite(value)
    except OverflowError:
        return False


# Integers must have exactly the type `int`, because 2.0 and True would change the bytes of the record.


def count_from(minimum: int) -> Bound:
    def bound(value: object) -> str:
        if type(value) is not int or value < minimum:
            return must_be(f"an integer of at least {minimum}", value)
        return must_be(f"at most {COUNT_MAX}", value) if value > COUNT_MAX else ""

    return bound


def one_of(known: Collection[str | int]) -> Bound:
    def bound(value: object) -> str:
        if value in tuple(known) and (isinstance(value, str) or type(value) is int):
            return ""
        *others, last = map(str, known)
        return must_be(f"{', '.join(others)} or {last}", value)

    return bound


def random_seed(value: object) -> str:
    if type(value) is not int:
        return must_be("an integer", value)
    return must_be(f"from {-SEED_MAX} to {SEED_MAX}", value) if abs(value) > SEED_MAX else ""


def switch(value: object) -> str:
    return "" if type(value) is bool else must_be("true or false", value)


def not_negative(value: Any) -> str:
    return "" if is_finite(value) and value >= 0 else must_be("a finite number of at least 0", value)


def fraction(value: Any) -> str:
    return "" if is_finite(value) and 0 <= value <= 1 else must_be("a number from 0 to 1", value)


def two_decay_rates(value: object) -> str:
    if type(value) is not tuple or len(value) != 2:
        return must_be("two numbers", value)
    for rate in value:
        if not is_finite(rate) or not 0 <= rate < 1:
            return must_be("two numbers of at least 0 and below 1", rate)
    return ""


def name_pairs(value: object) -> str:
    """The bound of a tuple of pairs of non-empty strings, sorted by their first elements, which are unique."""
    if are_pairs(value) and all(type(name) is str and name for pair in value for name in pair):
        names = [name for name, _ in value]
        if names == sorted(set(names)):
            return ""
    return must_be("pairs of names, sorted, each once", value)


def are_pairs(value: object) -> TypeGuard[tuple[tuple[Any, Any], ...]]:
    return type(value) is tuple and all(type(pair) is tuple and len(pair) == 2 for pair in value)
