"""Plays a community's week for ``dcnr bench learning``, with a real charter, gateway and session.

Every step leaves its result in the community's home folder, and is skipped or continued by a later run.
"""

from __future__ import annotations

import asyncio
import json
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from dcnr.base.platform.cores import physical_cores
from dcnr.cli.gateway import KEYS
from dcnr.cli.show.output import warn
from dcnr.client.blocking import Client
from dcnr.client.community_data import APPROVED_EXAMPLES
from dcnr.client.evaluation.documents import Questioner
from dcnr.client.wiring import connect, connect_async
from dcnr.community.people.examples import RatedExample
from dcnr.devtools.bench.harness import progress, steps_done
from dcnr.devtools.bench.versions import RunningVersion, output_of, running_up
from dcnr.model.lora import LoRA
from dcnr.protocol import messages as m
from dcnr.runtime.driver.keys import open_api_keys

BASE, ADAPTER = "base", "adapter"
"""The names of the releases."""
_SESSION, _MEMBER = "week", "Member"
_PNODE_PORTS = "50051-50150"
"""With a range of ports, the PNode listens on loopback only."""
_CHECKPOINT_EVERY = 4
"""Fewer steps than by default, because one of a large model takes minutes. It changes no bit."""


@dataclass(frozen=True, slots=True)
class Community:
    """A running community whose folder is ``home``."""

    home: Path
    version: RunningVersion
    client: Client

    def questioner(self, release: str) -> Questioner:
        keys, _ = open_api_keys(self.home / "gateway" / KEYS)
        return Questioner(self.version.gateway, release, keys[0])

    def import_base(self, model: str) -> None:
        if self.client.named_release(BASE) is None:
            self._run("model", "import-hf", model, "--name", BASE, "--yes")

    def add_documents(self, folder: Path) -> None:
        """Adds the files of ``folder``, in place of the documents with their names."""
        documents = self.home / "docs"  # A document is only replaced by a file at the same path.
        shutil.copytree(folder, documents, dirs_exist_ok=True)
        self._run("documents", "add", documents, "--yes")

    def instruct(self, instructions: str) -> None:
        """Puts instructions for the model into the charter; '' removes them."""
        if self.client.document_list().instructions != instructions:
            self._run("charter", "propose", "--instructions", instructions)

    def submit(self, week: Path) -> None:
        """Adds the week's documents, chats with the base about them, and submits the corrections and the written examples at once."""
        if any(page.examples for page in self.client.approved_examples()):
            return
        self.add_documents(week / "docs")
        questioner = self.questioner(BASE)
        questioner.prepare()
        corrections, examples = read_rows(week / "corrections.jsonl"), []
        for number in progress(len(corrections), "chat {}"):
            correction = corrections[number]
            examples.append(_example(correction, **_chat(questioner, correction["question"])))
        examples += map(_example, read_rows(week / "examples.jsonl"))
        member = self.client.add_person(_MEMBER, renew=bool(self.client.people()))
        asyncio.run(_send(self.version.network, m.SubmitExamples(key=member.key, examples=tuple(examples))))

    def train(self, steps: int | None, links: str) -> None:
        """Trains as ``dcnr train --data community --lora`` does, and releases the adapter."""
        if self.client.named_release(ADAPTER) is not None:
            return
        if self.client.sessions():
            run = self.client.session(_SESSION)
        else:
            options: dict[str, Any] = {"steps": steps, "checkpoint_every": _CHECKPOINT_EVERY, "told": warn}
            run = self.client.train(BASE, APPROVED_EXAMPLES, lora=LoRA(), links=links, name=_SESSION, **options)
        for done, _ in steps_done(run):
            warn(f"step {done.step}, loss {done.loss:.4f}")
        self.client.promote(_SESSION, ADAPTER)

    def _run(self, *arguments: object) -> None:
        output_of(self.home, *arguments, "--network", self.version.network)


@contextmanager
def running_community(home: Path, name: str) -> Iterator[Community]:
    """Starts the community in ``home`` with one PNode, and founds it if it is new. Its examples need no review."""
    charter = home / "charter.json"
    if not charter.exists():
        key = output_of(home, "identity", "show", "--home", home / "orchestrator")
        output_of(home, "charter", "new", "--name", name, "--orchestrator", key, "--approvals", 0, "--output", charter)
    options = "--charter", charter, "--pnodes", 1, "--pnode-ports", _PNODE_PORTS, "--threads", physical_cores()
    with running_up(home, None, *options, "--no-low-priority") as version, connect(version.network) as client:
        yield Community(home, version, client)


def read_rows(file: Path) -> list[dict[str, Any]]:
    return [json.loads(line) for line in file.read_text("utf-8").splitlines()]


async def _send(network: str, message: m.Message) -> None:
    async with connect_async(network) as client:
        await client.document(message)


def _chat(questioner: Questioner, question: str) -> dict[str, Any]:
    """Asks a question, and returns the fields by which the chat page's correction refers to the prompt. Training does not read the
    quotes that were corrected."""
    reply: dict[str, Any] = {}
    for chunk in questioner.chunks(question):
        reply |= chunk
    sources = reply.get("sources", [])
    return {"setting": reply.get("setting"), "passages": [source["id"] for source in sources], "excerpts": sources}


def _example(row: dict[str, Any], **references: Any) -> bytes:
    prompt = [{"role": "user", "content": row["question"]}]
    return RatedExample.from_json({"prompt": prompt, "chosen": row["answer"], **references}).to_bytes()
