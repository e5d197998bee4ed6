"""Terminal interface of ``dcnr chat``: reads the user's messages and streams the responses."""

from __future__ import annotations

import sys
import time
from contextlib import AbstractContextManager, ExitStack, closing, nullcontext, suppress

from rich.console import Console

from dcnr.base.platform.loop_thread import LoopThread
from dcnr.base.platform.terminal import strip_controls
from dcnr.cli.conversation import Conversation
from dcnr.cli.show.output import warn
from dcnr.community.membership.names import Names
from dcnr.compute.completions.text_stream import TextChunk
from dcnr.errors import DCNRError
from dcnr.model.requests import LENGTH

STOPPED = "stopped"
"""Finish reason of a response that the user has interrupted, in addition to those of :mod:`dcnr.protocol.messages.inference`."""


class Terminal:
    """Chat loop that reads messages from a terminal or a pipe, and prints the responses."""

    def __init__(self, loop: LoopThread, conversation: Conversation, names: Names) -> None:
        self._loop = loop
        self._conversation, self._names = conversation, names
        self._interactive = sys.stdin.isatty()
        with suppress(ImportError):  # With it, arrow keys change the line and bring former ones back.
            import readline  # noqa: F401

    def talk(self) -> None:
        """Runs the chat: reads the user's messages and prints the responses, until the input ends or Ctrl-C is pressed twice."""
        interrupted = False
        while True:
            try:
                question = self._read()
                if question is None:
                    return
                if question.strip():
                    interrupted = False  # Also if Ctrl-C comes just after the answer.
                    interrupted = self._answer(question.strip())
            except KeyboardInterrupt:
                if not self._interactive:
                    raise
                if interrupted:
                    warn("")
                    return
                interrupted = True
                warn("\n(Ctrl-C again ends, as Ctrl-D does)")

    def _read(self) -> str | None:
        """Reads the user's next message; ``None`` at the end of the input."""
        if not self._interactive:
            return sys.stdin.readline() or None
        try:
            return input("> " if sys.stdout.isatty() else "")
        except EOFError:
            warn("")
            return None

    def _answer(self, question: str) -> bool:
        """Streams the response to a message. Returns whether the user has interrupted it."""
        forgotten, shown = self._conversation.forgotten, _StreamedResponse()
        try:
            with ExitStack() as waiting, closing(self._loop.iterate(self._conversation.ask(question))) as parts:
                waiting.enter_context(_busy())
                for part in parts:
                    if part.visible:
                        waiting.close()
                    shown.add(part)
        except KeyboardInterrupt:
            if not self._interactive:
                raise
            shown.finish = STOPPED
        except DCNRError as error:
            if not self._interactive:
                raise
            shown.end_reasoning()
            warn(f"{shown.line_end}error: {error}")
            return False
        shown.end_reasoning()
        if shown.line_end or not self._interactive:
            sys.stdout.write("\n")
            sys.stdout.flush()
        _remark(shown.summary(self._names))
        if self._conversation.forgotten > forgotten:
            _remark("the first messages are forgotten: the model cannot read more at once")
        return shown.finish == STOPPED


class _StreamedResponse:
    """A response that is being printed, with its token counts and timing."""

    def __init__(self) -> None:
        self.finish = ""
        self._text = ""
        self._written = self._reasoning_tokens = 0
        self._in_reasoning = False
        """Whether the last output is reasoning, whose line has not ended."""
        self._tokens = self._first_tokens = 0
        self._first_s = self._last_s = 0.0
        self._untrusted: frozenset[str] = frozenset()

    def add(self, part: TextChunk) -> None:
        if part.tokens:
            self._last_s = time.monotonic()
            if not self._tokens:
                self._first_s, self._first_tokens = self._last_s, part.tokens
            self._tokens += part.tokens
        self.finish = part.finish
        self._untrusted |= part.untrusted
        self._reasoning_tokens += part.reasoning_tokens
        if part.reasoning:
            _remark(strip_controls(part.reasoning), end="")
            self._in_reasoning = True
        if part.text:
            self.end_reasoning()
        self._text += strip_controls(part.text)
        # Many responses begin or end with whitespace, which only separates them from other messages in the prompt.
        visible = self._text.strip()
        if len(visible) > self._written:
            sys.stdout.write(visible[self._written :])
            sys.stdout.flush()
            self._written = len(visible)

    def end_reasoning(self) -> None:
        if self._in_reasoning:
            _remark("")
            self._in_reasoning = False

    @property
    def line_end(self) -> str:
        """Newline to print before an error message, if part of the response is on the screen."""
        return "\n" if self._written else ""

    def summary(self, names: Names) -> str:
        """Status line with the response's length and decode speed, which excludes the time to first token."""
        text = f"{self._tokens} token{'s' if self._tokens != 1 else ''}"
        if self._reasoning_tokens:
            text += f" ({self._reasoning_tokens} of reasoning)"
        if self._last_s > self._first_s:
            text += f", {(self._tokens - self._first_tokens) / (self._last_s - self._first_s):.1f} tokens/s"
        text += {STOPPED: ", stopped", LENGTH: ", truncated at the token limit"}.get(self.finish, "")
        writers = strip_controls(" and ".join(names.of(peer[:12]) for peer in sorted(self._untrusted)))
        return text + (f", written by {writers}" if writers else "")


def _busy() -> AbstractContextManager[object]:
    """Shows a spinner during the block, if standard error is a terminal."""
    if not sys.stderr.isatty():
        return nullcontext()
    return Console(stderr=True).status("")


def _remark(text: str, end: str = "\n") -> None:
    """Prints a dimmed line on standard error, to set it apart from the model's answer."""
    Console(stderr=True, highlight=False, emoji=False, markup=False, soft_wrap=True).print(text, style="dim", end=end)
