"""The sandbox process that turns files into passages: ``python -m dcnr.documents.readers.extraction CPU_S MEMORY_BYTES``.

A request is a line with the JSON ``[name, size]``, and the file. Its reply is a line with the JSON ``[message, reason code]``, and a line
with the document, which is empty if the message is an error. The system ends the process when it has computed for CPU_S on one file.
"""

from __future__ import annotations

import gc
import json
import os
import sys
from pathlib import PurePosixPath

from dcnr.base.platform import sandbox
from dcnr.documents.content.passages import DocumentText, check_size
from dcnr.documents.readers import mail, markup, ods, odt, pdf, slides, word
from dcnr.documents.readers.coverage import coverage_note
from dcnr.documents.readers.doubts import joined_note, lacks_text
from dcnr.documents.readers.link_secrets import without_secrets
from dcnr.documents.readers.passages import HEADING_CHARACTERS, Block, Extracted, clean, cut
from dcnr.documents.readers.quotes import with_quotes
from dcnr.documents.readers.reader import FORMATS
from dcnr.documents.readers.visible_text import VISIBLE_TEXTS
from dcnr.errors import InvalidData
from dcnr.ids import sha256_of


def _read_csv(data: bytes) -> Extracted:
    from dcnr.documents.readers.csv_reader import read_csv  # Each upload starts a process, and NumPy loads slowly.

    return read_csv(data)


def _read_xlsx(data: bytes) -> Extracted:
    from dcnr.documents.readers.xlsx import read_xlsx  # openpyxl loads slowly.

    return read_xlsx(data)


_READERS = {
    "text": markup.read_text,
    "markdown": markup.read_markdown,
    "html": markup.read_html,
    "rst": markup.read_rst,
    "mail": mail.read_mail,
    "docx": word.read_docx,
    "odt": odt.read_odt,
    "pptx": slides.read_pptx,
    "csv": _read_csv,
    "xlsx": _read_xlsx,
    "ods": ods.read_ods,
    "pdf": pdf.read_pdf,
}
"""The reader of each format in :data:`FORMATS`."""
_GC_THRESHOLD = 100_000
"""Allocations between garbage collections. At Python's default, these take a quarter of the time for a long table."""


def extract(name: str, data: bytes) -> tuple[str, bytes]:
    """Returns a note, and the serialized document. Raises :class:`InvalidData`, and whatever a library raises for a damaged file."""
    path = PurePosixPath(name)
    kind = FORMATS[path.suffix.lower()]
    if kind == "text" and mail.is_mail(data):
        kind = "mail"
    extracted = _READERS[kind](data)
    check_size(sum(len(block.text.strip()) for block in extracted.blocks))
    doubts: set[str] = set()
    blocks = [_shared(block, doubts) for block in with_quotes(extracted.blocks)]
    title, note = without_secrets(extracted.title, doubts), extracted.note
    if (first := next((one for one in blocks if clean(one.text)), None)) is None:
        raise InvalidData(f"it has no text ({note})" if note else "it has no text", reason_code="file_without_text")
    # Metadata are often left over from a template, so a first heading that stands above all others is preferred.
    top = [block for block in blocks if 0 < block.level <= first.level and block.text.strip() and not block.quote]
    if top == [first]:
        title = first.text
    title = (clean(title) or path.stem)[:HEADING_CHARACTERS]
    source = sha256_of(data)
    passages = cut(blocks, title)
    document = DocumentText(name=name, title=title, source_sha256=source, passages=passages).to_bytes()
    check_size(len(document))
    # The readers of sheets and slides only say that they left out hidden or struck text, and not which.
    if not (kind in ("xlsx", "ods", "pptx") and lacks_text([note])):
        texts = VISIBLE_TEXTS[kind](data) if kind in VISIBLE_TEXTS else [extracted.printed]
        doubts.add(coverage_note(texts, extracted, passages))
    return joined_note([note, *doubts]) if any(doubts) else note, document


def _shared(block: Block, doubts: set[str]) -> Block:
    """Returns a block as all members may read it."""
    return block._replace(text=without_secrets(block.text, doubts), caption=without_secrets(block.caption, doubts))


def main(cpu_s: float, memory_bytes: int) -> None:
    os.environ["OPENBLAS_NUM_THREADS"] = "1"  # A thread for each core would take 40 MiB of the limit each.
    sandbox.limit_memory(memory_bytes)
    gc.freeze()
    gc.set_threshold(_GC_THRESHOLD)
    while request := sys.stdin.buffer.readline():
        name, size = json.loads(request)
        data, document, reason_code = sys.stdin.buffer.read(size), b"", ""
        try:
            with sandbox.cpu_time_limit(cpu_s, system_time=True):
                message, document = extract(name, data)
        except InvalidData as error:
            message, reason_code = str(error), error.reason_code
        except MemoryError:
            message = f"it needs more than {memory_bytes >> 20} MiB of memory"
        except Exception as error:  # Parsers raise any type for a damaged file. The parent shows the message.
            message = f"it is damaged, or not what its extension says ({str(error)[:100]})"
        sys.stdout.buffer.write(b"%b\n%b\n" % (json.dumps([message, reason_code]).encode(), document))
        sys.stdout.buffer.flush()
        gc.collect()  # The next file gets all of the memory.


if __name__ == "__main__":
    main(float(sys.argv[1]), int(sys.argv[2]))
