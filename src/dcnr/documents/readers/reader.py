"""Reads files in a sandbox process (:mod:`~.extraction`), because a parser may crash, compute for ever, or fill the memory."""

from __future__ import annotations

import asyncio
import json
from asyncio.subprocess import DEVNULL
from contextlib import aclosing
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path, PurePosixPath

from dcnr.base.platform import children, sandbox
from dcnr.documents.content.passages import DOCUMENT_BYTES, DocumentText
from dcnr.documents.readers.passages import clean
from dcnr.errors import InvalidData, UsageError

_MODULE = "dcnr.documents.readers.extraction"
_LIBRARIES = "pypdfium2", "lxml", "cssselect2", "docutils", "markdown_it", "chardet", "openpyxl", "icalendar"
READER_VERSION = 4
"""Increment it when a file can give other passages or another date: ``dcnr documents add`` then reads unchanged files again."""
FILE_BYTES = 128 << 20
FORMATS = {
    **dict.fromkeys((".txt", ".text"), "text"),
    **dict.fromkeys((".md", ".markdown"), "markdown"),
    **dict.fromkeys((".html", ".htm", ".xhtml"), "html"),
    **{".pdf": "pdf", ".docx": "docx", ".odt": "odt", ".pptx": "pptx", ".rst": "rst", ".eml": "mail"},
    **{".csv": "csv", ".tsv": "csv", ".xlsx": "xlsx", ".xlsm": "xlsx", ".ods": "ods"},
}
"""The format by file extension."""
ADVICE = {
    ".msg": "Outlook's format is not read: save the message as EML or HTML",
    ".mbox": "a whole mailbox is not read: save each message as EML",
}
"""What to do with a file whose format is not read, by extension."""


@dataclass(slots=True, kw_only=True)
class Reader:
    """Reads one file after the other in one process, which is replaced if a file ends it. The limits apply to each file."""

    cpu_s: float = 30.0
    wall_s: float = 120.0
    memory_bytes: int = 1 << 30
    _process: children.AsyncChild | None = None

    async def read(self, name: str, data: bytes) -> tuple[DocumentText, str]:
        """Returns a file's document, and a note on doubts. Raises :class:`InvalidData` with the cause, but without the name."""
        if (extension := PurePosixPath(name).suffix.lower()) not in FORMATS:
            raise InvalidData(
                ADVICE.get(extension)
                or "expected text, Markdown, HTML, PDF, DOCX, ODT, PPTX, EML, CSV, XLSX or ODS, with its usual extension",
                reason_code="file_format",
            )
        if missing := [module for module in _LIBRARIES if find_spec(module) is None]:
            raise UsageError(
                f"reading documents needs {', '.join(missing)}: install DCNR with its dependencies",
                reason_code="not_installed",
            )
        process = self._process = self._process or await children.start_async(
            _MODULE, [self.cpu_s, self.memory_bytes], limit=2 * DOCUMENT_BYTES, stderr=DEVNULL
        )
        try:
            async with asyncio.timeout(self.wall_s):
                process.stdin.write(b"%b\n%b" % (json.dumps([name, len(data)]).encode(), data))
                outcome, document = await process.stdout.readline(), await process.stdout.readline()
                if not document.endswith(b"\n"):
                    if sandbox.timed_out(await process.wait()):
                        raise InvalidData(
                            f"it could not be read in {self.cpu_s:g} s of CPU time", reason_code="file_unreadable"
                        )
                    raise InvalidData(
                        f"it is damaged, or needs more than {self.memory_bytes >> 20} MiB of memory",
                        reason_code="file_unreadable",
                    )
        except BaseException as error:
            await self.aclose()
            if isinstance(error, TimeoutError):
                raise InvalidData(
                    f"it could not be read in {self.wall_s:g} s", reason_code="file_unreadable"
                ) from error
            raise
        message, reason_code = json.loads(outcome)
        if document == b"\n":
            raise InvalidData(clean(message), reason_code=reason_code or "file_unreadable")
        return await asyncio.to_thread(DocumentText.from_bytes, document), clean(message)

    async def aclose(self) -> None:
        if (process := self._process) is not None:
            self._process = None
            await children.end_async(process)


async def read_upload(name: str, data: bytes) -> tuple[DocumentText, str]:
    """Reads a file in a new process, which no other person's file has touched."""
    async with aclosing(Reader()) as reader:
        return await reader.read(clean(name), data)


def read_bytes(path: Path) -> bytes:
    """Returns a file's content. Raises :class:`InvalidData`."""
    try:
        if not path.is_file() or path.stat().st_size > FILE_BYTES:
            raise InvalidData(f"expected a file of at most {FILE_BYTES >> 20} MiB")
        return path.read_bytes()
    except OSError as error:
        raise InvalidData(f"it cannot be read: {error.strerror}") from error
