"""Decorators that offer the fields of an options dataclass as the arguments of a function, for callers, type checkers and ``help``."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Coroutine
from functools import wraps
from typing import Any, Concatenate


def function_of[T, **P, Options](options: Callable[P, Options]) -> Callable[[Callable[[Options], T]], Callable[P, T]]:
    """Turns ``function(options)`` into a function that takes the fields of ``options``."""
    return lambda function: _expose(lambda *args, **kwargs: function(options(*args, **kwargs)), function, options)


def method_of[Owner, T, **P, Options](
    options: Callable[P, Options],
) -> Callable[
    [Callable[[Owner, Options], Coroutine[Any, Any, T]]], Callable[Concatenate[Owner, P], Coroutine[Any, Any, T]]
]:
    """Turns ``async def method(self, options)`` into a method that takes the fields of ``options``."""

    def decorate(method: Callable[[Owner, Options], Coroutine[Any, Any, T]]) -> Any:
        async def call(self: Owner, /, *args: P.args, **kwargs: P.kwargs) -> T:
            return await method(self, options(*args, **kwargs))

        return _expose(call, method, options)

    return decorate


def _expose(call: Any, function: Callable[..., object], options: Any) -> Any:
    """Gives ``call`` the name and the signature of ``function``, with the fields in place of the last parameter, and both docstrings."""
    signature, call = inspect.signature(function), wraps(function)(call)
    *leading, _ = signature.parameters.values()
    call.__signature__ = signature.replace(parameters=[*leading, *inspect.signature(options).parameters.values()])
    call.__doc__ = f"{inspect.getdoc(function)}\n\n{inspect.getdoc(options)}"
    options.__init__.__qualname__ = function.__qualname__  # The TypeError for a wrong argument names the function.
    return call
