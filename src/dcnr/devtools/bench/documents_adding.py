"""``dcnr bench documents --only adding``: how the CPU time of ``dcnr documents add`` grows with the number of files."""

from __future__ import annotations

import asyncio
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import psutil

from dcnr.base.platform import children
from dcnr.client.evaluation.documents import Questioner
from dcnr.client.wiring import connect_async
from dcnr.community.people.examples import RatedExample
from dcnr.devtools.bench.documents_scale import zipf_texts
from dcnr.devtools.bench.harness import Figure, Testbed, figure, short_figure
from dcnr.devtools.bench.processes import cpu_seconds, peak_bytes
from dcnr.documents.content.passages import DocumentText, Passage
from dcnr.errors import Unavailable
from dcnr.protocol import messages as m
from dcnr.runtime.local.supervisor import LocalNetwork

DOCUMENTS = 5000
_SECTIONS, _SECTION_WORDS = 3, 150
_FOLDER_FILES = 50
_SERVER_MB = (1 << 30) / 1e6


def _write_files(folder: Path, count: int) -> None:
    texts = zipf_texts(_SECTION_WORDS, seed=1)
    for number in range(count):
        file = folder / str(number // _FOLDER_FILES) / f"{number}.md"
        file.parent.mkdir(parents=True, exist_ok=True)
        sections = (f"## Part {part}\n\n{next(texts)}.\n" for part in range(_SECTIONS))
        file.write_text("\n".join((f"# Document {number}\n", *sections)), encoding="utf-8", newline="\n")


async def _add_correction(address: str, author: str, reviewers: list[str]) -> None:
    """Adds a document with a correction, because corrections are compared with the documents after each addition."""
    passage = Passage(title="Fees", text="Students pay 25 euros a year.")
    prompt = ({"role": "user", "content": "What do students pay?"},)
    correction = RatedExample(prompt=prompt, chosen="25 euros.", rejected="60.", passages=(passage.id,), public=True)
    async with connect_async(address) as client:
        await client.add_document(DocumentText(name="fees.md", title="Fees", source_sha256="", passages=(passage,)))
        (id,) = (await client.document(m.SubmitExamples(key=author, examples=(correction.to_bytes(),))))["submissions"]
        for key in reviewers:
            await client.document(m.ReviewSubmission(key=key, submission=id, approve=True))


def _children_s() -> float:
    """Returns the CPU time of the child processes that have ended, with that of theirs."""
    times = psutil.Process().cpu_times()
    return float(times.children_user + times.children_system)


def _added(count: int) -> tuple[dict[str, float], float]:
    """Adds files to a new community. Returns the CPU seconds of each process, and the peak memory of the two servers in MB."""
    with Testbed() as bed:
        _write_files(files := bed.folder / "files", count)
        network = bed.network(0, community=True, gateway=("--listen", "127.0.0.1:0"))
        client, gateway = bed.client(network), network.gateways[0]
        author, *reviewers = (client.add_person(name).key for name in ("Ana", "Ben", "Cem"))
        asyncio.run(_add_correction(network.address, author, reviewers))
        questioner = Questioner(gateway.address, "", author)
        questioner.wait_for_index()

        servers = {"orchestrator": network.orchestrators[0].pid, "gateway": gateway.pid}
        before, children_s = {name: cpu_seconds([pid]) for name, pid in servers.items()}, _children_s()
        command = children.command(LocalNetwork.main, "documents", "add", files, "--network", network.address)
        environment = os.environ | {"XDG_STATE_HOME": str(bed.folder / "state")}
        subprocess.run(command, env=environment, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, check=True)
        if (indexed := questioner.wait_for_index()["documents"]) != count + 1:
            raise Unavailable(f"expected {count + 1:,} documents in the gateway's index, found {indexed:,}")
        seconds = {name: cpu_seconds([pid]) - before[name] for name, pid in servers.items()}
        return seconds | {"command": _children_s() - children_s}, sum(map(peak_bytes, servers.values())) / 1e6


def adding() -> Iterator[Figure]:
    totals = []
    for count in DOCUMENTS // 10, DOCUMENTS:
        seconds, memory_mb = _added(count)
        totals.append(sum(seconds.values()))
        for name, value in seconds.items():
            yield short_figure(f"{count:,} documents: {name}", value, "CPU s", None)
        yield short_figure(f"{count:,} documents: servers' memory", memory_mb, "MB", None, at_most=_SERVER_MB)
    against = f"{DOCUMENTS // 10:,} documents"
    yield figure("adding ten times as many", totals[1] / totals[0], "ratio", against, totals, at_most=12)
