"""Lets tests be coroutines."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from inspect import iscoroutinefunction
from typing import Any

import pytest

LINKS = ("read ", "write ", "dial ", "handshake")
"""Begin the names of the tasks of links."""


def run(test: Coroutine[Any, Any, None]) -> None:
    """Run a test, and demand that no task of a link is left when it has ended, and that none has failed unnoticed."""
    unnoticed: list[dict[str, Any]] = []

    def notice(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        if context["message"] == "Task exception was never retrieved":
            unnoticed.append(context)
        loop.default_exception_handler(context)

    async def clean() -> None:
        asyncio.get_running_loop().set_exception_handler(notice)
        await test
        async with asyncio.timeout(20):
            while left := {task for task in asyncio.all_tasks() if task.get_name().startswith(LINKS)}:
                await asyncio.wait(left)

    asyncio.run(clean())
    assert not unnoticed


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    if not iscoroutinefunction(pyfuncitem.obj):
        return None
    run(pyfuncitem.obj(**{name: pyfuncitem.funcargs[name] for name in pyfuncitem._fixtureinfo.argnames}))
    return True
