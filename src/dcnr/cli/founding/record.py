"""The record of a founding, from which ``dcnr init`` resumes. It is in the orchestrator's home, and contains no secret."""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, field
from pathlib import Path

from dcnr.base.json_documents import parsing
from dcnr.base.platform.durable import read_file, replace_durably
from dcnr.runtime.process.state import state_folder

ORCHESTRATOR_PORT = 50050
RESTORED = "restore"
"""The answer with the path of the backup, if the community was restored on this machine."""


def folder() -> Path:
    return state_folder() / "orchestrator" / "init"


def charter_file() -> Path:
    return folder() / "charter.json"


@dataclass(slots=True, kw_only=True)
class Record:
    """The founder's answers, and the steps that have succeeded."""

    answers: dict[str, str] = field(default_factory=dict)
    """The answers by the name of their option, as they would be typed."""
    done: dict[str, list[str]] = field(default_factory=dict)
    """The arguments of the command of each finished step."""
    finished: bool = False

    @staticmethod
    def load() -> Record:
        """Reads this user's record, or returns an empty one. Raises :class:`~dcnr.errors.ProtocolError` if it is damaged."""
        file = folder() / "record.json"
        if not file.exists():
            return Record()
        with parsing(str(file)):
            saved = json.loads(read_file(file))
            return Record(answers=dict(saved["answers"]), done=dict(saved["done"]), finished=saved["finished"])

    def save(self) -> None:
        if self.finished:  # No erasure reaches this file.
            self.answers.pop("founder", None)
        replace_durably(folder() / "record.json", json.dumps(asdict(self), indent=1).encode())
