"""What programs, stores and peers of the released commits rely on, as they wrote it.

Of ``d1bf0d3``, the first release:

- ``store-format-1.tar.gz``: a store with a finished and a suspended session, their dataset and network; ``store-format-1.json``: sha256
  of their weights.
- ``messages.json``: requests of its clients and of a PNode, as they are on the wire.

Of ``20ec03c``, version 0.2.0:

- ``routes.json``: the form of its gateway's responses (:mod:`.routes`).
- ``store-20ec03c.tar.gz`` and ``.json``: a store with a finished session, its promoted release, and a suspended data-parallel session
  with a delay that began with that release.

Of ``ad64d92``, version 0.3.0:

- ``routes-ad64d92.json``: the form of its gateway's responses, and the metrics of its orchestrators and PNodes.
- ``store-ad64d92.tar.gz`` and ``.json``: a store with a finished and a suspended LoRA session, adapter releases, two people, three
  submissions and an open vote. ``person.json``: the link of a third person, and the next entry of the store's directory, which adds her.
- ``volunteer.json``: the files with a volunteer's settings and totals, and with the definition of her service.

Of ``4a2353c1``, version 0.4.0:

- ``routes-4a2353c1.json``: the form of its gateway's responses, also about documents, and the metrics of its orchestrators and PNodes.
- ``store-4a2353c1.tar.gz`` and ``.json``: a store with a Qwen3.5 in Q4_K_M, a finished and a suspended LoRA session in the numeric class
  of every CPU, an adapter release, two documents and a removed one.
- ``evidence-4a2353c1.bin``: the evidence of a wrong response, with the model's weights, as its `dcnr trust check --save` wrote it.

Of ``f53f83f5``, version 0.5.0, which offers everything that the earlier ones did:

- ``surface.txt``: its public names. ``surface-node-types.txt``: the names that ``docs/guides/custom-node-types.md`` imports, or once did.
- ``routes-f53f83f5.json``: the form of its gateway's responses, also to a join and with a correction, and the metrics of all roles.
- ``store-f53f83f5.tar.gz`` and ``.json``: a store like that of 0.4.0, with a join link, an unconfirmed person, public corrections, an
  unanswered question and a document's corrected date.
- ``proto/baseline.binpb``, in the root: its messages and services.

``source*.tar.xz`` are the packages of these and of ``da49331``, to run their processes. Nothing is ever removed from these files.
"""

from __future__ import annotations

import contextlib
import json
import os
import tarfile
import tempfile
from collections.abc import Iterator
from pathlib import Path

from dcnr.protocol import messages as m
from dcnr.transport.grpc.codec import from_proto, parse, proto_class
from tests.sources import ROOT, STARTUP

FOLDER = Path(__file__).parent
SURFACE = FOLDER / "surface.txt"
STORE = FOLDER / "store-format-1.tar.gz"
SOURCES = {
    "d1bf0d3": FOLDER / "source.tar.xz",
    "da49331": FOLDER / "source-da49331.tar.xz",
    "20ec03c": FOLDER / "source-20ec03c.tar.xz",
    "ad64d92": FOLDER / "source-ad64d92.tar.xz",
    "4a2353c1": FOLDER / "source-4a2353c1.tar.xz",
    "f53f83f5": FOLDER / "source-f53f83f5.tar.xz",
}
WEIGHTS: dict[str, str] = json.loads((FOLDER / "store-format-1.json").read_text())
"""By session; the finished one first."""
CATALOGUE = "6fdd41d3f882d2112ef687ce7d5fcda6abd82096e28370d395bd7b5560f92835"
"""What its PNodes and records say of its node types, with no other package installed."""


def unpack(file: Path, folder: Path) -> None:
    with tarfile.open(file) as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # Debian 12's Python has no filters.
        archive.extractall(folder)


def python_path(release: str) -> str:
    """The ``PYTHONPATH`` of a release's processes. It is the same in all tests, which therefore share byte code and fork servers."""
    folder = ROOT / "build" / "released" / release
    if not folder.exists():
        folder.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=folder.parent) as unpacked:
            unpack(SOURCES[release], Path(unpacked))
            with contextlib.suppress(OSError):  # Another worker was faster.
                Path(unpacked, "src").rename(folder)
    return os.pathsep.join([str(folder), str(STARTUP)])


def requests() -> Iterator[m.CreateSession]:
    """Sessions that its clients ask for: of the network and the dataset that are in the store."""
    for name, message in _messages():
        if name.startswith("CreateSession"):
            yield from_proto(parse(proto_class(m.CreateSession), message))


def registration() -> m.Register:
    """What its PNodes say of themselves."""
    found: m.Register = from_proto(parse(proto_class(m.Register), dict(_messages())["Register"]))
    return found


def _messages() -> Iterator[tuple[str, bytes]]:
    for name, message in json.loads((FOLDER / "messages.json").read_text()).items():
        yield name, bytes.fromhex(message)


def records(store: str = "store-format-1") -> dict[str, bytes]:
    """The session records of a store, by session."""
    sessions = json.loads((FOLDER / f"{store}.json").read_text())
    with tarfile.open(FOLDER / f"{store}.tar.gz") as archive:
        found = {session: archive.extractfile(f"./sessions/{session}/record.json") for session in sessions}
        return {session: file.read() for session, file in found.items() if file is not None}
