"""Logging of a process: JSON lines in its home, readable lines on stderr.

Only the composition root calls :func:`configure`; all other code writes to ``logging.getLogger(__name__)``.
"""

from __future__ import annotations

import io
import logging
import logging.handlers
import re
import sys
from collections.abc import Mapping, MutableMapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from dcnr.base.platform.terminal import escape_controls
from dcnr.runtime.home.home_cleanup import LOG, ROTATED_LOGS

# structlog would load Rich and Pygments, 5 MB, for a renderer that is not used here. A module that is None cannot be imported.
_rich = sys.modules.setdefault("rich", None)  # type: ignore[arg-type]
import structlog  # noqa: E402

if _rich is None:
    del sys.modules["rich"]

_TEXT_MOST = 60
_ENTRIES_MOST = 3
_HEXADECIMAL = re.compile(r"[0-9a-f]+")
_FILE_BYTES = 16 << 20

events = structlog.stdlib.get_logger("dcnr.events")


class LogSink:
    """An :class:`~dcnr.runtime.driver.ports.EventSink` that writes events as structured log lines."""

    def emit(self, kind: str, session: str | None, data: Mapping[str, Any]) -> None:
        # Use a nested object, because an event's fields may have the same names as the log's (``event``, ``level``).
        events.info(kind, session=session, data=dict(data))


class LogFile(logging.handlers.RotatingFileHandler):
    """A rotating log file that checks its size after each entry. The base class formats every entry twice to know the size before."""

    def _open(self) -> io.TextIOWrapper:
        return open(self.baseFilename, "a", encoding="utf-8", errors="backslashreplace", newline="\n")

    def doRollover(self) -> None:
        with suppress(PermissionError):  # Windows does not rename what a reader has open. The next entry tries again.
            super().doRollover()

    def shouldRollover(self, record: logging.LogRecord) -> bool:
        return self.stream is not None and self.stream.tell() >= self.maxBytes

    def handleError(self, record: logging.LogRecord) -> None:
        """Drop an entry for which the disk has no room. The base class would print a traceback for each."""
        if not isinstance(sys.exception(), OSError):
            super().handleError(record)


def configure(home: Path, console: int) -> LogSink:
    """Log to ``home/log.jsonl`` (with two old files of 16 MiB) and, from level ``console`` on, also to stderr."""
    shared: list[Any] = [
        structlog.stdlib.add_log_level,
        structlog.stdlib.add_logger_name,
        structlog.processors.TimeStamper(fmt="iso", utc=True),
    ]
    structlog.configure(
        processors=[*shared, structlog.stdlib.ProcessorFormatter.wrap_for_formatter],
        logger_factory=structlog.stdlib.LoggerFactory(),
        wrapper_class=structlog.stdlib.BoundLogger,
        cache_logger_on_first_use=True,
    )
    file = LogFile(home / LOG, maxBytes=_FILE_BYTES, backupCount=len(ROTATED_LOGS), delay=True)
    stderr = logging.StreamHandler()
    stderr.setLevel(console)
    first = structlog.stdlib.ProcessorFormatter.remove_processors_meta, structlog.processors.format_exc_info
    for handler, render in ((file, structlog.processors.JSONRenderer(default=str)), (stderr, _line)):
        handler.setFormatter(structlog.stdlib.ProcessorFormatter(foreign_pre_chain=shared, processors=[*first, render]))
    root = logging.getLogger()
    root.handlers[:] = [file, stderr]
    root.setLevel(logging.INFO)
    return LogSink()


def in_short(data: Mapping[str, Any]) -> str:
    """Format an event's fields as one readable line. ``log.jsonl`` and ``dcnr events --json`` have all details."""
    # What happened and what to do are sentences for people, who need them to the end.
    shown = {name: value for name, value in data.items() if value != ""}
    return "  ".join(
        f"{name}={value if name in ('reason', 'next') else _short(value)}" for name, value in shown.items()
    )


def _short(value: Any) -> str:
    match value:
        case bool() | int() | None:
            return str(value)
        case float():
            return f"{value:.6g}"
        case str() if len(value) in (32, 40, 64) and _HEXADECIMAL.fullmatch(value):
            return value[:12]
        case str():
            return value if len(value) <= _TEXT_MOST else f"{value[: _TEXT_MOST - 2]}.."
        case Mapping() if len(value) > _ENTRIES_MOST:
            return f"{{{len(value)} entries}}"
        case Mapping():
            return "{" + ", ".join(f"{_short(key)}: {_short(inner)}" for key, inner in value.items()) + "}"
        case list() | tuple() if len(value) > _ENTRIES_MOST:
            return f"[{len(value)} items]"
        case list() | tuple():
            return "[" + ", ".join(map(_short, value)) + "]"
        case _:
            return _short(str(value))


def _line(_logger: Any, _method: str, entry: MutableMapping[str, Any]) -> str:
    """Format a line as ``07:54:12  warning  event  fields``, with a traceback below."""
    clock = str(entry.pop("timestamp", ""))[11:19]
    level, what = entry.pop("level", ""), entry.pop("event", "")
    exception = entry.pop("exception", None)
    entry.pop("logger", None)
    session, data = entry.pop("session", None), entry.pop("data", None)
    fields = ({"session": session} if session else {}) | dict(entry) | (data or {})
    words = [clock, *([level] if level not in ("info", "debug") else []), what, in_short(fields)]
    line = "  ".join(word for word in words if word)
    return escape_controls(f"{line}\n{exception}" if exception else line)
