"""Renders conversations into prompts, with the model's chat template, or with a plain one if it has none."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Mapping, Sequence
from typing import Any

from dcnr.base.limits import LIMITS, Limits
from dcnr.base.platform import children, sandbox
from dcnr.compute.inference.chat.call_probe import PROBES, recognized
from dcnr.compute.inference.chat.conversation import template_inputs
from dcnr.compute.inference.chat.templates import PLAIN
from dcnr.compute.inference.chat.tools import CallFormat, reads_tools
from dcnr.errors import Unavailable, UsageError


class ChatTemplates:
    """Renders chat templates in a lazily started child process (:mod:`~.rendering`). Use it as an asynchronous context manager."""

    def __init__(self, limits: Limits = LIMITS) -> None:
        self._limits = limits
        self._process: children.AsyncChild | None = None
        self._lock = asyncio.Lock()
        self._call_formats: dict[str, CallFormat | None] = {}
        """The result of the probe for each template with tools, of which a release has at most one."""

    async def __aenter__(self) -> ChatTemplates:
        return self

    async def __aexit__(self, *_: object) -> None:
        if self._process is not None:
            children.kill_group(self._process)  # A call in progress fails, and releases the lock.
        async with self._lock:
            await self._end()

    async def render(
        self, template: str, messages: Sequence[Mapping[str, Any]], variables: Mapping[str, Any] | None = None
    ) -> str:
        """Renders a conversation. ``variables``: further inputs of the template, such as ``bos_token``.

        Raises :class:`UsageError` if the template refuses the conversation, is wrong, or takes too long.
        """
        [text] = await self.render_all(template, [{**(variables or {}), "messages": messages}])
        if isinstance(text, UsageError):
            raise text
        return text

    async def render_all(
        self, template: str, inputs: Sequence[Mapping[str, Any]], unix_s: float | None = None
    ) -> list[str | UsageError]:
        """Renders a template with each of ``inputs`` (its variables, ``messages`` among them), without waiting for one before the next is
        sent. A refusal takes the place of its text. ``unix_s``: the time that the template reads; ``None`` = the current one."""
        common = {"template": template or PLAIN, "unix_s": unix_s}
        requests = (common | {"variables": {"add_generation_prompt": True, **variables}} for variables in inputs)
        lines = "".join(f"{json.dumps(request)}\n" for request in requests).encode()
        async with self._lock:
            try:
                process = self._process = self._process or await self._start()
                # Without draining, because the child stops reading while its replies are not read.
                process.stdin.write(lines)
                replies = []
                for _ in inputs:
                    async with asyncio.timeout(self._limits.request_timeout_s):
                        replies.append(await self._reply(process))
            except BaseException as error:  # The next call would get this one's replies.
                await self._end()
                if isinstance(error, TimeoutError):
                    raise Unavailable("the model's chat template was not finished in time: try again later") from error
                raise
        return [UsageError(reply["error"], argument="") if "error" in reply else reply["text"] for reply in replies]

    async def call_format(self, template: str, named: Mapping[str, str]) -> CallFormat | None:
        """The format in which a model calls tools; ``None`` = its chat template has no tools, or another format. ``named``:
        ``bos_token`` and others."""
        if template not in self._call_formats and reads_tools(template):
            texts = await self.render_all(
                template, [template_inputs(template, None, {**named, **probe}) for probe in PROBES]
            )
            self._call_formats[template] = recognized(*(text if isinstance(text, str) else "" for text in texts))
        return self._call_formats.get(template)

    async def _reply(self, process: children.AsyncChild) -> dict[str, str]:
        if line := await process.stdout.readline():
            reply: dict[str, str] = json.loads(line)
            return reply
        code = await process.wait()
        if sandbox.timed_out(code):
            raise UsageError(f"the model's chat template computes for more than {self._limits.template_cpu_s:g} s")
        raise Unavailable(f"the process that runs chat templates has ended with {code}")

    async def _start(self) -> children.AsyncChild:
        limits = self._limits
        arguments = (limits.template_cpu_s, limits.template_memory_bytes, limits.template_characters)
        line_bytes = 12 * limits.template_characters + 1000  # JSON has up to 12 bytes for a character.
        return await children.start_async("dcnr.compute.completions.sandboxes.rendering", arguments, limit=line_bytes)

    async def _end(self) -> None:
        process, self._process = self._process, None
        if process is not None:
            await children.end_async(process)
