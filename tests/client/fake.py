"""A network in memory: answers what a test put there, and keeps what was asked."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from dcnr.base.limits import Limits
from dcnr.client.ports import Progress, ReadOptions, Toolkit
from dcnr.errors import NotFound, NotInThisVersion, Unreachable
from dcnr.ids import DatasetId, Epoch, NetworkId, SessionId
from dcnr.model.graph import Definition
from dcnr.protocol.messages import Answered, Ask, EventRecord, FollowReplicas, GetStatus, Message, RowsRef, SessionInfo
from dcnr.protocol.session.events import SessionEvent
from dcnr.runtime.driver.keys import verify
from tests.records import RECORD

QUICK = Limits(redial_first_s=0.0, redial_most_s=0.0)

Answer = Message | Exception
Script = Sequence[Message | Exception]


def record(event: SessionEvent) -> EventRecord:
    return EventRecord(sequence=1, unix_s=0.0, kind=event.kind, session="s", data=json.dumps(event.data()))


def info(**changed: Any) -> SessionInfo:
    values: dict[str, Any] = {
        "session": SessionId("s"),
        "network": NetworkId("n" * 64),
        "network_name": "net",
        "dataset": DatasetId("d" * 64),
        "state": "running",
        "reason": "",
        "step": 0,
        "steps": 10,
        "loss": 0.0,
        "committed_step": 0,
        "epoch": Epoch(1),
        "created_unix_s": 0.0,
        "placement": (),
        "record": b"{}",
    }
    return SessionInfo(**values | changed)


def session_record(dataset: DatasetId, tokenizer: str) -> bytes:
    """The record of a session on text with that tokenizer (its sha256)."""
    return replace(RECORD, dataset=dataset, tokenizer=tokenizer, context=4, valid_targets_per_row=4).to_bytes()


class FakeNetwork:
    """``answers``: message class to a reply, an error, or a function of the message. ``streams``: one script a stream."""

    def __init__(
        self,
        answers: dict[type[Message], Answer | Callable[[Any], Answer]] | None = None,
        streams: Sequence[Script] = (),
    ) -> None:
        self.answers = answers or {}
        self.streams = list(streams)
        self.asked: list[Message] = []
        self.objects: dict[str, bytes] = {}
        self.datasets: dict[str, bytes] = {}
        self.closed = 0

    async def call(self, message: Message) -> Message:
        if isinstance(message, GetStatus) and GetStatus not in self.answers:
            raise Unreachable("this test is not about the other orchestrators")
        self.asked.append(message)
        answer = self.answers[type(message)]
        reply = answer(message) if callable(answer) else answer
        if isinstance(reply, Exception):
            raise reply
        return reply

    async def stream(self, message: Message) -> AsyncIterator[Message]:
        self.asked.append(message)
        if isinstance(message, FollowReplicas):
            raise NotInThisVersion("no PNode of this test answers by itself")
        for item in self.streams.pop(0):
            if isinstance(item, Exception):
                raise item
            yield item

    async def close(self) -> None:
        self.closed += 1

    async def create_dataset(self, manifest: bytes) -> str:
        name = f"{len(self.datasets):064d}"
        self.datasets[name] = manifest
        return name

    async def get_dataset(self, name: str) -> tuple[str, bytes]:
        named = [dataset for dataset, data in self.datasets.items() if name in (dataset, json.loads(data)["name"])]
        if not named:
            raise NotFound(f"no dataset {name}")
        return named[-1], self.datasets[named[-1]]

    async def list_datasets(self) -> list[tuple[str, bytes]]:
        return list(self.datasets.items())

    async def delete_dataset(self, name: str) -> str:
        del self.datasets[name]
        return name

    async def put_dataset_object(self, key: str, data: bytes, token: str = "") -> None:
        self.objects[key] = data[:]

    async def get_dataset_object(self, key: str, token: str = "") -> bytes:
        if key.startswith("sessions/"):
            assert token == "right"
        return self.objects[key]

    async def answer(self, addresses: Sequence[str], question: Ask) -> AsyncIterator[Answered]:
        raise NotImplementedError
        yield

    async def columns(self, ref: RowsRef) -> dict[str, Any]:
        raise NotImplementedError

    def toolkit(self) -> Toolkit:
        from dcnr.compute.datasets.tables.rows import read_rows
        from dcnr.compute.datasets.text import load_tokenizer, prepare_text
        from dcnr.model.io.yaml_file import load_definition

        def prepare(source: Any, reading: ReadOptions, progress: Progress) -> Any:
            return prepare_text(
                source,
                tokenizer=reading.tokenizer,
                name=reading.name,
                split=reading.split or 0.0,
                invalid_utf8=reading.invalid_utf8,
                skip_unreadable=reading.skip_unreadable,
                progress=progress,
            )

        def load(path: Path) -> Definition:
            return load_definition(path)

        return Toolkit(
            verify=verify,
            open_calls=lambda address: self,
            open_data=lambda address: self,
            prepare=prepare,
            read_rows=read_rows,
            load_tokenizer=load_tokenizer,
            load_definition=load,
        )
